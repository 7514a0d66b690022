"""Deleting keys that Kafka producers have placed."""

import subprocess

import pytest
from arqonbus import Invalid
from clients import latest, refused, send
from cluster import TIMEOUT


def delete(brokers, topic, key, token=None):
    """Returns the warnings."""
    command = [brokers.program, "publish", topic, "--key", key, "--tombstone"]
    environment = brokers.environment | {"ARQON_TOKEN": token or brokers.token}
    return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=TIMEOUT, check=True).stderr


def test_a_key_is_deleted_in_exactly_the_partitions_that_have_it(kafka, brokers, bus, name):
    kafka.create(name, 3, {"cleanup.policy": "compact"})
    # With murmur2, "a" belongs in partition 1.
    placed = [(b"a", 0), (b"a", 2), (b"b", 0), (b"b", 1), (b"kept", 0)]
    send(kafka.producer(), name, *({"key": key, "value": b"1", "partition": at} for key, at in placed))
    assert delete(brokers, name, "a") == ""
    assert [receipt.partition for receipt in bus.delete_key(name, "b")] == [0, 1]
    records = kafka.read_all(name)
    assert latest(records) == {"kept": "1"}
    assert sorted((it.key(), it.partition()) for it in records if it.value() is None) == placed[:4]

    assert len(bus.delete_key(name, "absent")) == 1
    with pytest.raises(subprocess.CalledProcessError) as denied:
        delete(brokers, name, "kept", brokers.issue(f"publish:{name}"))
    assert f"read:{name}" in denied.value.stderr
    assert "a tombstone must find its key" in denied.value.stderr


def test_a_plain_tombstone_deletes_a_key_that_another_hash_has_placed(kafka, bus, name):
    kafka.create(name, 3, {"cleanup.policy": "compact"})
    # The second round is found by the producer that has read the first. With murmur2, "a" belongs in partition 1.
    for partition in 0, 2:
        send(kafka.producer(), name, *({"key": key, "value": b"1", "partition": partition} for key in (b"a", b"kept")))
        assert bus.publish(name, key="a", tombstone=True).partition == 1
    records = kafka.read_all(name)
    assert sorted((it.key(), it.partition()) for it in records if it.value() is None) == [
        (b"a", partition) for partition in (0, 1, 1, 2)
    ]


def test_a_tombstone_on_a_plain_topic_says_that_it_erases_nothing(kafka, brokers, bus, topic):
    assert "erases nothing" in delete(brokers, topic, "a")
    assert kafka.read(topic, 1)[0].value() is None
    with pytest.raises(Invalid, match="not compacted"):
        bus.delete_key(topic, "a")


def test_a_native_tombstone_deletes_every_key_that_a_default_topic_has_accepted(kafka, bus, name):
    assert bus.create_topic(name, partitions=3, compact=True).partitioner == "murmur2"
    keys = [f"key-{number}" for number in range(20)]
    send(kafka.producer(), name, *({"key": key, "value": b"1"} for key in keys))
    # With murmur2, "a" belongs in partition 1.
    with refused("INVALID_RECORD"):
        send(kafka.producer(), name, {"key": b"a", "value": b"1", "partition": 0})
    for key in keys:
        bus.publish(name, key=key, tombstone=True)
    records = kafka.read_all(name)
    assert len({(it.key(), it.partition()) for it in records}) == len(keys)
    assert latest(records) == {}
