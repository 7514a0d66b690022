"""A handler's processes end with its attempt. `testing/workers/` has the whole contract, for every kind of worker."""

import os
import signal
import socket
from collections.abc import Callable, Iterator
from subprocess import Popen

import pytest

from arqonbus import BusClient, JobFailed

# Each process holds a connection to the test, which closes when the process ends.
PROGRAM = """
import multiprocessing, os, subprocess, sys
from arqonbus import BusClient, Retry

jobs, port, timeout, drain = sys.argv[1:]
CONNECT = f"exec 3<>/dev/tcp/127.0.0.1/{port}"
COMMAND = f"bash -c '{CONNECT}; read <&3; echo $REPLY >&3'; true"

def handle(bus, job):
    match job.payload["way"] if job.attempt == 1 else None:
        case "run":
            subprocess.run(f"read line; {COMMAND}", shell=True, input=b"\\n")
        case "system":
            os.system(COMMAND)
        case "fork":
            (child := multiprocessing.get_context("fork").Process(target=os.system, args=[COMMAND])).start()
            child.join()
        case "orphan" | "session" | "background" as way:
            script = f"{CONNECT}; cat <&3 >&3 & [ {way} = background ]"
            subprocess.run(["bash", "-c", script], start_new_session=way == "session")
            raise Retry(0)
        case "cached":
            handle.server = subprocess.Popen(["bash", "-c", f"{CONNECT}; echo; cat <&3 >&3"], stdout=subprocess.PIPE)
            handle.server.stdout.readline()
            subprocess.run("false")
            raise Retry(0)
    if job.is_lost:
        subprocess.run(["echo", "cleaned up"])
    job.complete({})

bus = BusClient.connect()
bus.register_operator(jobs)
bus.subscribe(jobs, handle, job_timeout=float(timeout))
bus.run_forever(drain=float(drain))
"""

Start = Callable[..., "Popen[str]"]


@pytest.fixture
def server() -> Iterator[socket.socket]:
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(60)
        yield server


@pytest.fixture
def operator(script: Start, jobs: str, server: socket.socket) -> Start:
    return lambda timeout=600, drain=600: script(PROGRAM, jobs, *map(str, (server.getsockname()[1], timeout, drain)))


def accept(server: socket.socket) -> socket.socket:
    connection, _ = server.accept()
    connection.settimeout(60)
    return connection


def test_a_cancellation_ends_only_its_own_processes_and_ctrl_c_none(
    operator: Start, server: socket.socket, bus: BusClient, jobs: str
) -> None:
    process = operator()
    other = bus.submit(jobs, {"way": "run"})
    with accept(server) as survivor:
        for way in "run", "system", "fork":
            job = bus.submit(jobs, {"way": way})
            with accept(server) as child:
                job.cancel()
                assert child.recv(1) == b""
            assert process.stdout is not None and process.stdout.readline() == "cleaned up\n"
        os.killpg(process.pid, signal.SIGINT)
        survivor.send(b"alive\n")
        assert survivor.recv(1) == b"a"
    assert other.result(60).json() == {}
    assert process.wait(60) == 0


def test_a_timeout_ends_the_process(operator: Start, server: socket.socket, bus: BusClient, jobs: str) -> None:
    operator(timeout=4)
    job = bus.submit(jobs, {"way": "run"})
    with accept(server) as child:
        assert child.recv(1) == b""
    with pytest.raises(JobFailed, match="did not end within"):
        job.result(60)


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL])
def test_a_process_ends_with_its_worker_and_gives_no_result(
    operator: Start, server: socket.socket, bus: BusClient, jobs: str, number: int
) -> None:
    process = operator(drain=0)
    job = bus.submit(jobs, {"way": "run"})
    with accept(server) as child:
        process.send_signal(number)
        assert child.recv(1) == b""
    process.wait(60)
    assert job.status().state != "done"


def test_a_retry_ends_only_the_orphans_of_failed_commands(
    operator: Start, server: socket.socket, bus: BusClient, jobs: str
) -> None:
    operator()
    bus.submit(jobs, {"way": "orphan"}).result(60)
    with accept(server) as child:
        assert child.recv(1) == b""
    for way in "session", "background", "cached":
        bus.submit(jobs, {"way": way}).result(60)
        with accept(server) as child:
            child.send(b"a")
            assert child.recv(1) == b"a"
