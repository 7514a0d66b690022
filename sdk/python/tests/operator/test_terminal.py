"""Workers that run in a terminal, and the servers that jobs start on purpose."""

import os
import select
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from arqonbus import BusClient
from arqonbus.local import LocalBus

TIMEOUT = 60
PROGRAM = """
import os, subprocess
from arqonbus import App

app = App()
os.putenv("GREETING", "hello")
subprocess.run(["bash", "-c", os.environ["AT_IMPORT"]])

@app.task(name=os.environ["TASK"])
def run(script: str) -> str:
    return subprocess.run(["bash", "-c", script], stdout=subprocess.PIPE, text=True).stdout
"""


class Worker(ExitStack):
    """Runs each job as a script. A script's connection to the test closes when its processes have ended."""

    def __init__(self, local: LocalBus, directory: Path, jobs: str) -> None:
        super().__init__()
        self._server = self.enter_context(socket.create_server(("127.0.0.1", 0)))
        self._server.settimeout(TIMEOUT)
        self._environment = local.environment | {"TASK": jobs.removesuffix(".jobs")}
        self.connect = f"exec 3<>/dev/tcp/127.0.0.1/{self._server.getsockname()[1]}"
        # An orphan that echoes, in a process group of its own.
        self.daemon = f"({self.connect}; nohup timeout 600 cat <&3 >&3 2>&3 &)"
        (directory / "scripts.py").write_text(PROGRAM)
        self._commands = {
            "task": [sys.executable, "-m", "arqonbus", "worker", str(directory / "scripts.py"), "--drain=600"],
            "work": [local.program, "work", jobs, "--group=g", "--exec", """bash -c "$(cut -d'"' -f4)" """],
        }

    def start(self, kind: str, has_terminal: bool = True, at_import: str = "") -> None:
        self.keyboard, terminal = os.openpty()
        self.callback(os.close, self.keyboard)
        self.callback(os.close, terminal)
        command = ["setsid", *(["--ctty"] if has_terminal else []), *self._commands[kind]]
        environment = self._environment | {"AT_IMPORT": at_import}
        stdin = terminal if has_terminal else subprocess.DEVNULL
        self.process = self.enter_context(subprocess.Popen(command, stdin=stdin, env=environment))
        self.callback(self.process.kill)

    def accept(self) -> socket.socket:
        connection = self.enter_context(self._server.accept()[0])
        connection.settimeout(TIMEOUT)
        assert echoes(connection)
        return connection


def echoes(connection: socket.socket) -> bool:
    connection.send(b"a")
    return connection.recv(1) == b"a"


@pytest.fixture
def worker(local_bus: LocalBus, tmp_path: Path, jobs: str) -> Iterator[Worker]:
    with Worker(local_bus, tmp_path, jobs) as worker:
        yield worker


def test_a_command_can_prompt_and_ctrl_c_requeues_its_job(worker: Worker, bus: BusClient, jobs: str) -> None:
    worker.start("task")
    os.write(worker.keyboard, b"world\n")
    prompt = bus.submit(jobs, {"script": "read -s </dev/tty; echo $GREETING $REPLY"})
    assert prompt.result(TIMEOUT).json() == "hello world\n"
    job = bus.submit(jobs, {"script": f"{worker.connect}; echo partial; cat <&3 >&3"})
    worker.accept()
    os.write(worker.keyboard, b"\x03")
    assert worker.process.wait(TIMEOUT) == 0
    assert job.status().state != "done"


@pytest.mark.parametrize("kind", ["task", "work"])
def test_orphans_on_a_terminal_end_with_their_job_or_worker(
    worker: Worker, bus: BusClient, jobs: str, kind: str
) -> None:
    worker.start(kind)
    for is_cancelled in True, False:
        job = bus.submit(jobs, {"script": f"echo >/dev/tty && {worker.daemon}; sleep 600"})
        orphan = worker.accept()
        if is_cancelled:
            job.cancel()
        else:
            worker.process.kill()
        assert orphan.recv(1) == b""


@pytest.mark.parametrize("has_terminal", [True, False])
def test_a_detached_server_outlives_its_worker(worker: Worker, bus: BusClient, jobs: str, has_terminal: bool) -> None:
    worker.start("task", has_terminal, at_import=worker.daemon)
    bus.submit(jobs, {"script": worker.daemon}).result(TIMEOUT)
    servers = [worker.accept(), worker.accept()]
    # The reapers act after the worker has exited, so the test waits for them too.
    reapers = [os.pidfd_open(pid) for pid in descendants(worker.process.pid)]
    worker.process.terminate()
    assert worker.process.wait(TIMEOUT) == 0
    for reaper in reapers:
        worker.callback(os.close, reaper)
        assert select.select([reaper], [], [], TIMEOUT)[0]
    assert all(map(echoes, servers))


def descendants(parent: int) -> list[int]:
    children = subprocess.run(["pgrep", "-P", str(parent)], capture_output=True, check=False).stdout.split()
    return [pid for child in map(int, children) for pid in (child, *descendants(child))]
