"""Child processes under every start method, and exits that skip `atexit`."""

import os
import pickle
import signal
from collections import Counter
from collections.abc import Callable
from subprocess import Popen

import pytest

from arqonbus import BusClient, JobFailed, StreamChunk
from arqonbus.testing import LocalBus

Start = Callable[..., "Popen[str]"]

START_METHODS = ["fork", "forkserver", "spawn"]
IMPORTS = """
import concurrent.futures, multiprocessing, os, signal, sys, threading, time
from arqonbus import *
"""


def finish(process: "Popen[str]") -> str:
    out, errors = process.communicate(timeout=60)
    assert (process.returncode, errors) == (0, ""), errors
    return out


@pytest.mark.full
@pytest.mark.parametrize("method", START_METHODS)
def test_events_of_children_are_written(script: Start, bus: BusClient, topic: str, method: str) -> None:
    program = f"""
def send(name):
    global bus
    bus = BusClient.connect()
    for _ in range(200):
        bus.send({topic!r}, name)

def send_and_hold_the_lock(ready):
    import ctypes
    send("terminated")
    ready.send(None)
    ctypes.PyDLL(None).sleep(600)

def send_from_a_thread():
    own = BusClient.connect()
    def send():
        threading.main_thread().join()
        for _ in range(200):
            own.send({topic!r}, "thread")
    threading.Thread(target=send).start()

if __name__ == "__main__":
    context = multiprocessing.get_context({method!r})
    BusClient.connect().send({topic!r}, "parent")
    for child in context.Process(target=send, args=("process",)), context.Process(target=send_from_a_thread):
        child.start()
        child.join()
        assert child.exitcode == 0
    with concurrent.futures.ProcessPoolExecutor(1, context) as executor:
        executor.submit(send, "executor").result()
    with context.Pool(1) as pool:
        pool.apply(send, ("pool",))
    here, there = context.Pipe()
    child = context.Process(target=send_and_hold_the_lock, args=(there,))
    child.start()
    here.recv()
    child.terminate()
    child.join()
    assert child.exitcode == -signal.SIGTERM
"""
    finish(script(IMPORTS + program))
    written = Counter(event.text() for event in bus.consume(topic, stop_at_end=True))
    assert written == {"parent": 1} | dict.fromkeys(("process", "thread", "executor", "pool", "terminated"), 200)


def test_os_exit_flushes_events_and_streams(script: Start, bus: BusClient, topic: str) -> None:
    streams = topic.replace(".events", ".streams")
    bus.create_topic(streams)
    program = f"""
bus = BusClient.connect()
writer = bus.begin_stream({streams!r}, "s")
for _ in range(200):
    bus.send({topic!r}, b"")
    writer.write(b"chunk")
assert signal.getsignal(signal.SIGTERM) == signal.SIG_DFL
os._exit(7)
"""
    process = script(IMPORTS + program)
    assert (process.communicate(timeout=60), process.returncode) == (("", ""), 7)
    assert len(list(bus.consume(topic, stop_at_end=True))) == 200
    assert sum(isinstance(item, StreamChunk) for item in bus.read_streams(streams, stop_at_end=True)) == 200


def test_an_atexit_function_can_connect_and_send(script: Start, bus: BusClient, topic: str) -> None:
    program = f"import atexit; atexit.register(lambda: BusClient.connect().send({topic!r}, 'bye'))"
    finish(script(IMPORTS + program))
    assert [event.text() for event in bus.consume(topic, stop_at_end=True)] == ["bye"]


def test_events_that_cannot_be_flushed_are_reported(script: Start, tmp_path: os.PathLike[str]) -> None:
    program = """
bus = BusClient.connect(sys.argv[1], token=sys.argv[2], timeout=4)
bus.create_topic("lost.events")
bus.publish("lost.events", b"")
print("connected")
input()
for _ in range(3):
    bus.send("lost.events", b"")
os._exit(0)
"""
    with LocalBus(os.path.join(tmp_path, "node")) as node:
        process = script(IMPORTS + program, node.url, node.token)
        assert process.stdout is not None
        assert process.stdout.readline() == "connected\n"
        node.kill()
        assert "3 events that were sent may not be written" in process.communicate("\n", timeout=60)[1]


def test_exiting_child_requeues_its_jobs(script: Start, bus: BusClient, jobs: str) -> None:
    bus.submit(jobs, b"")
    program = f"""
def take():
    global bus, worker, job
    bus = BusClient.connect()
    worker = bus.worker({jobs!r}, lease=600)
    job = worker.next()

child = multiprocessing.get_context("fork").Process(target=take)
child.start()
child.join()
"""
    finish(script(IMPORTS + program))
    with bus.worker(jobs) as worker:
        job = worker.next(timeout=30)
        assert job is not None
        # The child has not closed its worker, so the job may have caused its exit.
        assert job.attempt == 2


def test_a_forked_child_has_no_connection_or_lock_of_its_parent(script: Start, topic: str) -> None:
    program = f"""
import socket

def connections():
    found = []
    for descriptor in map(int, os.listdir("/proc/self/fd")):
        try:
            with socket.socket(fileno=os.dup(descriptor)) as one:
                found += [descriptor] if one.family == socket.AF_INET else []
        except OSError:
            pass
    return set(found)

bus = BusClient.connect()
events = bus.consume({topic!r})
reader = threading.Thread(target=lambda: print(events.next().text()))
reader.start()
own = socket.socket()
assert connections() > {{own.fileno()}}
if os.fork() == 0:
    assert connections() == {{own.fileno()}}
    with events:
        try:
            events.next()
        except Forked:
            sys.exit(3)
assert os.waitstatus_to_exitcode(os.wait()[1]) == 3
bus.publish({topic!r}, "the parent is still connected")
reader.join()
"""
    assert finish(script(IMPORTS + program)) == "the parent is still connected\n"


@pytest.mark.full
@pytest.mark.parametrize("method", START_METHODS)
def test_a_handler_can_use_process_pools(script: Start, bus: BusClient, jobs: str, method: str) -> None:
    program = f"""
def inspect(_):
    return [
        signal.getsignal(signal.SIGTERM) == signal.SIG_DFL,
        signal.getsignal(signal.SIGINT) == signal.default_int_handler,
        signal.set_wakeup_fd(-1) == -1,
        not signal.pthread_sigmask(signal.SIG_BLOCK, []),
    ]

def handle(bus, job):
    context = multiprocessing.get_context({method!r})
    match job.payload["does"]:
        case "pool":
            with context.Pool(2) as pool:
                return pool.apply(inspect, (None,))
        case "terminate":
            children = [context.Process(target=time.sleep, args=(600,)) for _ in range(5)]
            for child in children:
                child.start()
                child.terminate()
                child.join()
            return [child.exitcode for child in children]
        case "crash":
            with concurrent.futures.ProcessPoolExecutor(1, context) as executor:
                executor.submit(signal.raise_signal, signal.SIGTERM).result()
        case "fork":
            if (child := os.fork()) == 0:
                sys.exit(3)
            return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])

if __name__ == "__main__":
    bus = BusClient.connect()
    bus.register_operator("test-1")
    bus.subscribe({jobs!r}, handle)
    bus.run_forever()
    print("stopped")
"""
    process = script(IMPORTS + program)

    def result(does: str) -> object:
        return bus.submit(jobs, {"does": does}).result(timeout=60).json()

    assert result("terminate") == [-signal.SIGTERM] * 5
    with pytest.raises(JobFailed, match="^BrokenProcessPool"):
        result("crash")
    assert result("fork") == 3
    assert result("pool") == [True] * 4
    assert process.poll() is None
    process.terminate()
    assert (process.communicate(timeout=60)[0], process.returncode) == ("stopped\n", 0)


def test_what_a_pool_task_returns_or_raises_can_be_pickled(bus: BusClient, jobs: str) -> None:
    job = bus.submit(jobs, b"", key="ada")
    with bus.worker(jobs) as worker:
        next(iter(worker)).complete({"error": "no ink"}, headers={"a": "b"})
    with pytest.raises(JobFailed) as failed:
        job.result(timeout=30)
    receipt, error = pickle.loads(pickle.dumps((job.receipt, failed.value)))
    assert repr(receipt) == repr(job.receipt)
    assert (str(error), error.code, error.outcome) == ("no ink", "JOB_FAILED", "failed")
    for name in ("id", "topic", "payload", "headers", "cause", "event_type", "time_ms"):
        assert getattr(error.result, name) == getattr(failed.value.result, name)
    with pytest.raises(TypeError, match=r"call connect\(\) in that process"):
        pickle.dumps(bus)
