"""Every group gets every job, so a new group name must neither add a second group nor repeat finished jobs."""

from collections.abc import Callable
from subprocess import Popen

from arqonbus import BusClient
from arqonbus.testing import LocalBus

PROGRAM = """
import sys
from arqonbus import BusClient

bus = BusClient.connect()
bus.register_operator("test-1")
bus.subscribe(sys.argv[1], lambda bus, job: bus.stop() or {})
bus.run_forever()
"""


def test_a_new_group_skips_finished_jobs(bus: BusClient, jobs: str) -> None:
    bus.submit(jobs, "finished")
    with bus.worker(jobs, group="old") as old:
        next(iter(old)).ack()
    bus.submit(jobs, "open")
    with bus.worker(jobs, group="new") as new:
        assert next(iter(new)).event.offset == 1


def test_a_second_group_waits_until_the_command_that_it_names_creates_it(
    start: Callable[..., "Popen[str]"], bus: BusClient, local_bus: LocalBus, jobs: str
) -> None:
    """The program configures no logging."""
    job = bus.submit(jobs, {})
    with bus.worker(jobs, group="first") as first:
        running = next(iter(first))
        process = start(PROGRAM, jobs)
        assert process.stderr
        assert f"`arqon group create {jobs} generic`" in process.stderr.readline()
        local_bus.run("group", "create", jobs, "generic")
        assert job.result(timeout=60).json() == {}
        running.ack()
    assert process.wait(timeout=60) == 0


def test_the_exit_waits_for_a_warning(start: Callable[..., "Popen[str]"], bus: BusClient, jobs: str) -> None:
    slow_log = """
import logging, sys, threading, time
from arqonbus import BusClient

has_warned = threading.Event()
def is_logged(record):
    has_warned.set()
    threading.main_thread().join()
    time.sleep(0.5)
    return True
logging.getLogger("arqonbus").addFilter(is_logged)
worker = BusClient.connect().worker(sys.argv[1])
while not has_warned.is_set():
    worker.next(timeout=0.1)
"""
    bus.submit(jobs, {})
    with bus.worker(jobs, group="first") as first:
        running = next(iter(first))
        _, errors = start(slow_log, jobs).communicate(timeout=60)
        running.ack()
    assert "arqon group create" in errors
