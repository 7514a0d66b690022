"""Every group of a queue gets every job, so a second group must not be created unnoticed."""

from collections.abc import Callable
from subprocess import Popen

import pytest

from arqonbus import BusClient

PROGRAM = """
import sys
from arqonbus import BusClient

jobs, kind, *group = sys.argv[1:]
options = {"group": group[0]} if group else {}
bus = BusClient.connect()
if kind == "worker":
    bus.worker(jobs, **options).next().ack()
else:
    bus.register_operator("test-1")
    bus.subscribe(jobs, lambda bus, job: bus.stop() or {}, **options)
    bus.run_forever()
"""


@pytest.mark.parametrize("arguments", [["worker"], ["operator"], ["worker", "default"], ["operator", "generic"]])
def test_only_an_unnamed_second_group_is_warned_about(
    start: Callable[..., "Popen[str]"], bus: BusClient, jobs: str, arguments: list[str]
) -> None:
    """The program configures no logging, and ends right after its first job."""
    bus.submit(jobs, {})
    with bus.worker(jobs, group="first") as first:
        next(iter(first)).ack()
    process = start(PROGRAM, jobs, *arguments)
    _, errors = process.communicate(timeout=60)
    assert process.returncode == 0, errors
    assert errors.count(f"every job of {jobs} will run twice") == (len(arguments) == 1), errors


def test_the_exit_waits_for_a_warning(start: Callable[..., "Popen[str]"], bus: BusClient, jobs: str) -> None:
    slow_log = """
import logging, threading, time
def is_logged(record):
    threading.main_thread().join()
    time.sleep(0.5)
    return True
logging.getLogger("arqonbus").addFilter(is_logged)
"""
    bus.submit(jobs, {})
    with bus.worker(jobs, group="first") as first:
        next(iter(first)).ack()
    _, errors = start(slow_log + PROGRAM, jobs, "worker").communicate(timeout=60)
    assert "will run twice" in errors
