"""Compacted topics: tombstones, and reading over gaps."""

import pickle

import pytest

from arqonbus import BusClient, BusError, Invalid, LocalBus, new_event


def test_tombstones_survive_compaction_and_forwarding(local_bus: LocalBus, bus: BusClient, topic: str) -> None:
    with pytest.raises(BusError, match="not compacted"):
        bus.create_topic(topic, compact=True)
    table = bus.create_topic(f"table-{topic}", compact=True).name
    sent = [bus.send(table, "old", key=key) for key in "ab"]
    with pytest.raises(Invalid, match="key"):
        bus.send(table, "keyless")
    bus.publish_many(table, [new_event(key="a"), new_event(key="b", tombstone=True)])
    assert [delivery.wait().offset for delivery in sent] == [0, 1]
    local_bus.run("topic", "compact", table, "--yes")

    for event in pickle.loads(pickle.dumps(list(bus.consume(table, stop_at_end=True)))):
        bus.publish(topic, event.payload, key=event.key, headers=event.headers)
    assert [(it.key, it.is_tombstone) for it in bus.consume(topic, stop_at_end=True)] == [(b"a", False), (b"b", True)]


def test_a_reader_that_a_pass_overtakes_misses_no_key(local_bus: LocalBus, bus: BusClient, topic: str) -> None:
    table = bus.create_topic(f"table-{topic}", compact=True).name
    # The consumer cannot prefetch all of these, so the old value of `last` is gone before it gets there.
    bus.publish_many(table, [new_event(bytes(600_000), key=str(number)) for number in range(8)])
    bus.publish(table, "old", key="last")
    with bus.consume(table, stop_at_end=True) as events:
        bus.publish(table, "new", key="last")
        local_bus.run("topic", "compact", table, "--yes")
        assert [event.offset for event in events] == [*range(8), 9]


def test_only_the_exact_form_is_a_tombstone(bus: BusClient, jobs: str) -> None:
    bus.configure_queue(jobs, large_payloads=True)
    sent = [(b"value", "true"), (b"", "false"), (b"", ""), (bytes(1_100_000), "true")]
    for payload, value in sent:
        bus.publish(jobs, payload, key="a", headers={"arqonbus-tombstone": value})
    events = list(bus.consume(jobs, stop_at_end=True))
    assert [(event.payload, event.headers["arqonbus-tombstone"]) for event in events] == sent
    assert not any(event.is_tombstone for event in bus.consume(jobs, stop_at_end=True, payload_references=True))
