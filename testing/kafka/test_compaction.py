"""Compacted topics."""

import pytest
from clients import alter, refused, result, send, settings_of
from confluent_kafka import TopicPartition
from confluent_kafka.admin import ConfigResource, NewPartitions, OffsetSpec

POLICY, DELAY, LAG = "cleanup.policy", "max.compaction.lag.ms", "min.compaction.lag.ms"
LONG_MAX, DAY, WEEK = str(2**63 - 1), "86400000", "604800000"


def test_the_last_record_of_each_key_keeps_its_offset(kafka, brokers, name):
    def delete_records(offset):
        return result(kafka.admin.delete_records([TopicPartition(name, 0, offset)])).low_watermark

    kafka.create(name, config={"retention.ms": "1", "retention.bytes": "1", POLICY: "compact"})
    written = [(b"a", b"1"), (b"", b"2"), (b"b", b"3"), (b"a", b"4"), (b"b", None), (b"a", b"")]
    send(kafka.producer(), name, *({"key": key, "value": value, "timestamp": 7} for key, value in written))
    with refused("INVALID_RECORD"):
        kafka.write(name, b"no key")
    brokers.run("topic", "compact", name, "--yes")
    kept = [(it.offset(), it.key(), it.value(), it.timestamp()[1]) for it in kafka.read_all(name)]
    assert kept == [(offset, *written[offset], 7) for offset in (1, 4, 5)]
    assert kafka.read(name, 1, offset=2)[0].offset() == 4
    assert [kafka.offset(name, at) for at in (OffsetSpec.earliest(), OffsetSpec.for_timestamp(1), None)] == [0, 1, 6]

    with refused("POLICY_VIOLATION"):
        delete_records(5)
    alter(kafka, name, {POLICY: "delete, compact", "retention.ms": "-1", "retention.bytes": "-1"})
    assert delete_records(5) == 5
    assert [it.offset() for it in kafka.read_all(name)] == [5]


@pytest.mark.filterwarnings("ignore:alter_configs has been deprecated")
def test_settings_are_altered_but_compaction_and_partitions_are_fixed(kafka, name):
    def shown(*keys):
        return list(map(settings_of(kafka, name).get, keys))

    def replace(settings):
        result(kafka.admin.alter_configs([ConfigResource("topic", name, set_config=settings)]))

    kafka.create(name, config={POLICY: "compact,delete", "delete.retention.ms": "0", "min.cleanable.dirty.ratio": "0"})
    assert shown(POLICY, "retention.ms", "delete.retention.ms", DELAY) == ["compact,delete", WEEK, "0", DAY]
    alter(kafka, name, {POLICY: ("SUBTRACT", "delete"), LAG: WEEK, "delete.retention.ms": LONG_MAX})
    assert shown(POLICY, "retention.ms", "delete.retention.ms", DELAY) == ["compact", WEEK, LONG_MAX, WEEK]
    for changes in {POLICY: ("SUBTRACT", "compact")}, {POLICY: "delete"}, {DELAY: DAY}:
        with refused("INVALID_CONFIG"):
            alter(kafka, name, changes)
    alter(kafka, name, {POLICY: ("APPEND", "delete"), "retention.ms": DAY, DELAY: LONG_MAX})
    assert shown(POLICY, "retention.ms", DELAY, LAG) == ["compact,delete", DAY, LONG_MAX, WEEK]

    replace({POLICY: "compact", DELAY: "100"})
    assert shown(POLICY, "retention.ms", "delete.retention.ms", DELAY, LAG) == ["compact", WEEK, DAY, "100", "0"]
    with refused("INVALID_CONFIG", POLICY):
        replace({DELAY: DAY})
    with refused("INVALID_PARTITIONS"):
        result(kafka.admin.create_partitions([NewPartitions(name, 2)]))


def test_compaction_settings_do_not_make_a_topic_compacted(kafka, name):
    kafka.create(name, config={DELAY: "1000", LAG: "1", "delete.retention.ms": "0"})
    assert settings_of(kafka, name)[POLICY] == "delete"


def test_a_key_is_refused_outside_the_partition_of_its_native_value(kafka, brokers, name):
    brokers.run("topic", "create", name, "--compact", "--partitions", "2")
    brokers.run("publish", name, "--key", "a", "--tombstone")
    native = 0 if kafka.offset(name, None) else 1
    send(kafka.producer(), name, {"key": b"a", "value": b"1", "partition": native})
    with refused("INVALID_RECORD"):
        send(kafka.producer(), name, {"key": b"a", "value": None, "partition": 1 - native})
