"""A budget or an operator's limit that has no effect is reported once."""

import logging
from collections.abc import Iterator
from logging.handlers import QueueHandler
from queue import Queue
from uuid import uuid4

import pytest

from arqonbus import BusClient
from arqonbus.testing import LocalBus


class Warnings:
    """The warnings about limits, which reach `logging` in order from another thread."""

    def __init__(self, local_bus: LocalBus) -> None:
        self._local_bus = local_bus
        self.records: Queue[logging.LogRecord] = Queue()

    def next(self) -> str:
        while "`job.fire`" not in (message := self.records.get(timeout=60).getMessage()):
            pass
        return message

    def assert_none(self) -> None:
        """Causes a warning, which must be the next."""
        with self._local_bus.connect() as bus:
            marker = bus.create_topic(f"{uuid4().hex}.jobs").name
            bus.register_operator("marker", resource_limits={"max_runs": 1})
            with bus.worker(marker, operator_id="marker"):
                assert self.next().startswith(marker)


@pytest.fixture
def warnings(local_bus: LocalBus) -> Iterator[Warnings]:
    found = Warnings(local_bus)
    handler = QueueHandler(found.records)
    logging.getLogger("arqonbus").addHandler(handler)
    yield found
    logging.getLogger("arqonbus").removeHandler(handler)


@pytest.fixture
def rig(bus: BusClient) -> str:
    return bus.create_topic(f"{uuid4().hex}.jobs", exclusive=True).name


def test_limits_on_an_ordinary_queue(bus: BusClient, jobs: str, warnings: Warnings) -> None:
    bus.register_operator("lamp", resource_limits={"max_runs": 1, "max_energy_joules": 2})
    bus.subscribe(jobs, lambda *_: {})
    for _ in range(2):
        bus.start()
        bus.stop()
    warning = warnings.next()
    assert f"{jobs} is not an exclusive queue, so it ignores the operator's max_runs and max_energy_joules" in warning
    assert "--exclusive" in warning
    warnings.assert_none()


def test_only_a_success_without_a_pulse_is_reported(bus: BusClient, rig: str, warnings: Warnings) -> None:
    bus.register_operator("lamp", resource_limits={"max_runs": 9})
    bus.publish_many(rig, [{}] * 4)
    with bus.worker(rig, operator_id="lamp") as worker:
        jobs = iter(worker)
        next(jobs).complete({"error": "too bright"})
        with (job := next(jobs)).fire():
            pass
        job.complete({})
        warnings.assert_none()
        next(jobs).ack()
        assert "without `job.fire`, so it did not count towards the operator's max_runs" in warnings.next()
        next(jobs).complete({})
    warnings.assert_none()


def test_a_budget_that_the_handler_never_uses(bus: BusClient, rig: str, warnings: Warnings) -> None:
    bus.register_operator("lamp")
    bus.subscribe(rig, lambda *_: {})
    bus.start()
    bus.budget(rig, runs=1)
    bus.submit(rig, {}).result(60)
    assert f"{rig} succeeded without `job.fire`, so it did not count towards the queue's budget" in warnings.next()
