"""Spreading the keys of a queue that has grown."""

import pytest

from arqonbus import BusClient, BusError
from arqonbus.testing import LocalBus


def test_keys_are_not_spread_while_a_job_is_scheduled(local_bus: LocalBus, bus: BusClient) -> None:
    bus.create_topic("grown.jobs", partitions=1)
    bus.submit("grown.jobs", "later", key="f", delay=3_600)
    local_bus.run("topic", "alter", "grown.jobs", "--partitions=2", timeout=120)
    with pytest.raises(BusError, match=r"partition 0 has scheduled jobs \(1\)"):
        local_bus.run("topic", "alter", "grown.jobs", "--spread-keys", "--yes", timeout=120)
