"""Operator shutdown: signals, fatal errors, and handlers that never return."""

import logging
import os
import signal
import subprocess
import threading
import time
from collections.abc import Callable
from pathlib import Path

import pytest

from arqonbus import AccessDenied, BusClient, Invalid, JobFailed, JobMessage, NotFound, TimedOut
from arqonbus.testing import LocalBus

Start = Callable[..., "subprocess.Popen[str]"]

PROGRAM = """
import ctypes, sys, time
from arqonbus import BusClient

def handle(bus, job):
    print("begun", flush=True)
    {work}
    return {{"done": True}}

bus = BusClient.connect()
bus.register_operator("test-1")
bus.subscribe({jobs!r}, handle{options})
bus.run_forever({drain})
print("ended", flush=True)
"""
HOLD_LOCK = "ctypes.PyDLL(None).sleep(60)"
"""C code that holds the GIL."""


def begin(start: Start, jobs: str, work: str, drain: str = "", options: str = "") -> "subprocess.Popen[str]":
    process = start(PROGRAM.format(jobs=jobs, work=work, drain=drain, options=options))
    assert process.stdout is not None
    assert process.stdout.readline() == "begun\n", process.communicate()
    return process


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_running_jobs_finish_after_a_signal(start: Start, bus: BusClient, jobs: str, number: signal.Signals) -> None:
    job, next_job = bus.submit(jobs, {}), None
    process = begin(start, jobs, "sys.stdin.readline()")
    process.send_signal(number)
    with bus.worker(jobs, group="generic") as other:
        # The program stops leasing jobs soon after the signal.
        while next_job is None:
            bus.submit(jobs, {})
            next_job = other.next(timeout=0.2)
        next_job.ack()
    out, errors = process.communicate("go on\n", timeout=30)
    assert (process.returncode, errors) == (0, "")
    assert out.endswith("ended\n")
    assert job.result().json() == {"done": True}


def test_jobs_that_outlast_the_drain_are_requeued(start: Start, bus: BusClient, jobs: str) -> None:
    bus.submit(jobs, {})
    process = begin(start, jobs, "time.sleep(60)", drain="drain=0.2")
    process.terminate()
    assert process.wait(30) == 0
    with bus.worker(jobs, group="generic") as other:
        job = other.next(timeout=30)
        assert job is not None
        assert job.attempt == 1, "a stop uses no attempt"
        job.ack()


def test_second_signal_exits_immediately(start: Start, bus: BusClient, jobs: str) -> None:
    bus.submit(jobs, {})
    process = begin(start, jobs, "time.sleep(60)")
    began = time.monotonic()
    process.send_signal(signal.SIGINT)
    process.send_signal(signal.SIGTERM)
    assert process.wait(30) != 0
    assert time.monotonic() - began < 15, "the process does not wait for the job"
    with bus.worker(jobs, group="generic") as other:
        assert other.next(timeout=10) is not None, "the job was requeued before its 30 s lease expired"


def test_shutdown_works_while_the_gil_is_held(start: Start, bus: BusClient, jobs: str) -> None:
    bus.submit(jobs, {})
    process = begin(start, jobs, HOLD_LOCK, drain="drain=0.2")
    process.terminate()
    assert process.wait(30) == 0
    with bus.worker(jobs, group="generic") as other:
        assert other.next(timeout=10) is not None


def test_stuck_handler_fails_its_job_and_exits_the_process(start: Start, bus: BusClient, jobs: str) -> None:
    job = bus.submit(jobs, {"job_id": "long"})
    process = begin(start, jobs, HOLD_LOCK, options=", job_timeout=0.5")
    with pytest.raises(JobFailed, match="did not end within 0.5 s") as failed:
        job.result(timeout=30)
    assert failed.value.result.json()["job_id"] == "long"
    assert process.wait(30) == 1


@pytest.mark.full
def test_a_stuck_handler_that_holds_the_gil_ends_a_background_operators_process(
    start: Start, bus: BusClient, jobs: str
) -> None:
    """Slow: Python has 20 s to show that it still runs."""
    bus.submit(jobs, {})
    program = PROGRAM.format(jobs=jobs, work=HOLD_LOCK, drain="", options=", job_timeout=0.5")
    assert start(program.replace("bus.run_forever()", "bus.start(); sys.stdin.read()")).wait(55) == 1


def test_handler_that_returns_late_does_not_exit_the_process(bus: BusClient, jobs: str, local_bus: LocalBus) -> None:
    answered = threading.Event()

    def handle(_: BusClient, job: JobMessage) -> dict[str, bool]:
        if job.payload["late"]:
            answered.wait(30)
        return {"done": True}

    with local_bus.connect() as own:
        own.register_operator("test-1")
        # The timeout is also the grace period, in which this thread must see the result and release the handler.
        own.subscribe(jobs, handle, job_timeout=5)
        own.start()
        with pytest.raises(JobFailed):
            bus.submit(jobs, {"late": True}).result(timeout=30)
        answered.set()
        assert bus.submit(jobs, {"late": False}).result(timeout=30).json() == {"done": True}
        own.stop()


def test_restarted_operator_replaces_the_previous_one(
    bus: BusClient, jobs: str, local_bus: LocalBus, caplog: pytest.LogCaptureFixture
) -> None:
    begun, go = threading.Event(), threading.Event()

    def slow(_: BusClient, __: JobMessage) -> dict[str, str]:
        begun.set()
        go.wait(30)
        return {"by": "first"}

    with local_bus.connect() as first, local_bus.connect() as second:
        for own, handler in ((first, slow), (second, lambda _, job: {"by": "second"})):
            own.register_operator("test-1")
            own.subscribe(jobs, handler)
        first.start()
        in_work = bus.submit(jobs, {})
        assert begun.wait(30)
        second.start()
        assert f"test-1 was started again for {jobs}; the previous one stops leasing jobs" in caplog.text
        points = bus.map(jobs, [{"number": number} for number in range(40)])
        assert {point.json()["by"] for point in points} == {"second"}
        go.set()
        assert in_work.result(timeout=30).json() == {"by": "first"}
        first.stop()
        # The first operator can replace the second in the same way.
        first.subscribe(jobs, lambda _, job: {"by": "first again"})
        first.start()
        second.stop()
        assert bus.submit(jobs, {}).result(timeout=30).json() == {"by": "first again"}


def test_operators_with_different_ids_do_not_replace_each_other(
    bus: BusClient, jobs: str, local_bus: LocalBus, caplog: pytest.LogCaptureFixture
) -> None:
    with local_bus.connect() as first, local_bus.connect() as second:
        for own, name in ((first, "test-1"), (second, "test-2")):
            own.register_operator(name)
            own.subscribe(jobs, lambda _, job: {"by": job.payload["to"]})
            own.start()
        second.stop()
        assert bus.submit(jobs, {"to": "first"}).result(timeout=30).json() == {"by": "first"}
    assert not caplog.records


def test_subscribing_again_replaces_the_handler(
    bus: BusClient, jobs: str, local_bus: LocalBus, caplog: pytest.LogCaptureFixture
) -> None:
    with local_bus.connect() as own:
        own.register_operator("test-1")
        own.subscribe(jobs, lambda _, job: {"version": 1})
        own.start()
        assert bus.submit(jobs, {}).result(timeout=30).json() == {"version": 1}
        own.subscribe(jobs, lambda _, job: {"version": 2})
        assert bus.submit(jobs, {}).result(timeout=30).json() == {"version": 2}
        with pytest.raises(Invalid, match="^start: .* already running"):
            own.start()
        assert caplog.messages == [
            f"subscribe: this replaces the earlier handler of {jobs}; to keep both, give each its own schema="
        ]
        own.subscribe(jobs, lambda _, job: {"version": 3}, group="another")
        assert "take effect after `stop`" in caplog.text
        assert bus.submit(jobs, {}).result(timeout=30).json() == {"version": 3}


def arqon(node: LocalBus, *arguments: str) -> str:
    """Runs the CLI and returns its output."""
    environment = os.environ | {"ARQON_SERVER": node.url, "ARQON_TOKEN": node.token}
    command = [node.program, *arguments]
    return subprocess.run(command, env=environment, check=True, stdout=subprocess.PIPE, text=True).stdout.strip()


def run(bus: BusClient) -> None:
    """Like `run_forever`, but stops after 30 s."""
    limit = threading.Timer(30, bus.stop)
    limit.start()
    try:
        bus.run_forever()
    finally:
        limit.cancel()


def test_stuck_handler_ends_the_run(bus: BusClient, jobs: str) -> None:
    go = threading.Event()
    bus.register_operator("test-1")
    bus.subscribe(jobs, lambda _, job: go.wait(60), job_timeout=0.2)
    bus.submit(jobs, {})
    with pytest.raises(TimedOut, match="job_timeout"):
        run(bus)
    go.set()


@pytest.mark.parametrize("slot_count", [2, 1])
def test_background_operator_continues_after_a_stuck_handler(
    bus: BusClient, jobs: str, local_bus: LocalBus, monkeypatch: pytest.MonkeyPatch, slot_count: int
) -> None:
    go, has_logged = threading.Event(), threading.Event()

    def on_record(record: logging.LogRecord) -> bool:
        if "after its job_timeout" in record.getMessage() or "slots left: 1" in record.getMessage():
            has_logged.set()
        return True

    monkeypatch.setattr(logging.getLogger("arqonbus"), "filters", [on_record])

    def handle(_: BusClient, job: JobMessage) -> dict[str, bool]:
        if job.payload["hangs"]:
            go.wait(60)
        return {"done": True}

    with local_bus.connect() as own:
        own.register_operator("test-1", resource_limits={"max_parallel_jobs": slot_count})
        own.subscribe(jobs, handle, schema="hanging.job.v1", job_timeout=0.2)
        own.subscribe(jobs, handle, job_timeout=60)
        own.start()
        with pytest.raises(JobFailed, match="did not end"):
            bus.submit(jobs, {"hangs": True}, schema="hanging.job.v1").result(timeout=30)
        assert has_logged.wait(30)
        if slot_count == 1:
            go.set()
        for _ in range(3):
            assert bus.submit(jobs, {"hangs": False}).result(timeout=30).json() == {"done": True}
        go.set()
        own.stop()


def test_missing_permission_ends_the_run(node: LocalBus, data: Path) -> None:
    with node.connect() as bus:
        bus.create_topic("denied.jobs")
    names = ["--tenant", "local", "--subject", "test", "--permission", "execute:generic"]
    token = arqon(node, "token", "--key", str(data / "token.pem"), *names)
    with BusClient.connect(node.url, token=token) as own:
        own.register_operator("test-1")
        own.subscribe("denied.jobs", lambda _, job: {})
        with pytest.raises(AccessDenied, match="subscribe:denied.jobs"):
            run(own)


def test_a_sweep_that_may_not_read_results_says_that_its_jobs_may_run(node: LocalBus, data: Path) -> None:
    with node.connect() as bus:
        bus.create_topic("unread.jobs")
    names = ["--tenant", "local", "--subject", "test", "--permission", "publish:unread.jobs"]
    token = arqon(node, "token", "--key", str(data / "token.pem"), *names)
    with BusClient.connect(node.url, token=token) as own, pytest.raises(AccessDenied, match="may still run"):
        own.map("unread.jobs", [{}]).rows()


def test_a_missing_topic_ends_the_run(node: LocalBus) -> None:
    with node.connect() as bus:
        bus.register_operator("test-1")
        bus.subscribe("missing.jobs", lambda _, job: {})
        with pytest.raises(NotFound, match="missing"):
            run(bus)


def test_a_deleted_topic_ends_the_run(node: LocalBus) -> None:
    def delete() -> None:
        assert bus.submit("deleted.jobs", {}).result(timeout=30).json() == {}
        arqon(node, "topic", "delete", "deleted.jobs", "--all", "--yes")

    with node.connect() as bus:
        bus.create_topic("deleted.jobs")
        bus.register_operator("test-1")
        bus.subscribe("deleted.jobs", lambda _, job: {})
        deleting = threading.Thread(target=delete)
        deleting.start()
        with pytest.raises(NotFound, match="deleted"):
            run(bus)
        deleting.join()
