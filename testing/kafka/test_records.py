"""Producing and fetching."""

import pytest
from clients import receive, refused, result, send, stored, values
from cluster import TIMEOUT, wait_until
from confluent_kafka import TIMESTAMP_CREATE_TIME, Producer, TopicPartition
from confluent_kafka.admin import OffsetSpec


@pytest.mark.parametrize("codec", ["gzip", "snappy", "lz4", "zstd"])
def test_an_idempotent_producer_keeps_its_order(kafka, bus, topic, codec):
    sent = [b"record %d " % number * 20 for number in range(500)]
    producer = kafka.producer(enable_idempotence=True, compression_type=codec, batch_num_messages=50)
    reports = send(producer, topic, *({"value": value} for value in sent))
    assert [report.offset() for report in reports] == list(range(500))
    assert values(kafka.read(topic, 500)) == sent
    assert [event.payload for event in stored(bus, topic)] == sent


@pytest.mark.parametrize("acks", [0, 1])
def test_weaker_acknowledgements_are_accepted(kafka, topic, acks):
    send(kafka.producer(acks=acks), topic, {"value": b"one"})
    assert values(kafka.read(topic, 1)) == [b"one"]


def test_null_and_empty_keys_and_values_stay_distinct(kafka, bus, topic):
    pairs = [(key, value) for key in (None, b"", b"\xff") for value in (None, b"", b"\0")]
    send(kafka.producer(), topic, *({"key": key, "value": value} for key, value in pairs))
    assert [(it.key(), it.value()) for it in kafka.read(topic, 9)] == pairs
    assert [(it.key, it.payload) for it in stored(bus, topic)] == [(key or b"", value or b"") for key, value in pairs]


def test_headers_keep_their_bytes_and_order(kafka, bus, topic):
    headers = [("z", b"1"), ("binary", b"\xff\0"), ("z", b"2"), ("null", None), ("empty", b""), ("a", b"arqonbus:null")]
    kafka.write(topic, b"", headers=headers)
    assert kafka.read(topic, 1)[0].headers() == headers
    [event] = stored(bus, topic)
    assert (event.headers["binary"], event.headers["null"]) == ("arqonbus:base64:/wA=", "arqonbus:null")


def test_timestamps_survive(kafka, topic):
    times = [1_700_000_000_000, 1, 1_750_000_000_000]
    send(kafka.producer(), topic, *({"timestamp": time} for time in times))
    assert [it.timestamp() for it in kafka.read(topic, 3)] == [(TIMESTAMP_CREATE_TIME, time) for time in times]


def test_each_protocol_reads_what_the_other_wrote(kafka, bus, topic):
    bus.publish(topic, b"value", key="key", headers={"a": "b"}, schema="order.v1")
    [record] = kafka.read(topic, 1)
    assert dict(record.headers()).items() >= {"a": b"b", "arqonbus-schema": b"order.v1"}.items()
    kafka.write(topic, record.value(), key=record.key(), headers=record.headers())
    original, copy = stored(bus, topic)
    assert record.timestamp()[1] == original.time_ms
    assert (copy.key, copy.payload, copy.schema, copy.headers) == (b"key", b"value", "order.v1", original.headers)


def test_both_protocols_put_a_key_into_the_same_partition(kafka, bus, name):
    kafka.create(name, 3)
    for report in send(kafka.producer(), name, *({"key": f"key-{number}"} for number in range(12))):
        assert bus.publish(name, key=report.key()).partition == report.partition()


def test_offsets_are_found_by_position_and_time(kafka, topic):
    kafka.write(topic, b"a", b"b", b"c", timestamp=5)
    last_ms = kafka.write(topic, b"d")[0].timestamp()[1]
    specs = OffsetSpec.earliest(), OffsetSpec.latest(), *map(OffsetSpec.for_timestamp, (1, last_ms, last_ms + 1))
    assert [kafka.offset(topic, spec) for spec in specs] == [0, 4, 0, 3, -1]
    assert values(kafka.read(topic, 3, offset=1)) == [b"b", b"c", b"d"]

    assert result(kafka.admin.delete_records([TopicPartition(topic, 0, 3)])).low_watermark == 3
    assert kafka.offset(topic, OffsetSpec.earliest()) == 3
    for offset in 0, 99:
        with refused("_AUTO_OFFSET_RESET", "out of range"):
            kafka.read(topic, 1, offset, auto_offset_reset="error")


def test_a_record_above_the_fetch_limit_is_still_delivered(kafka, topic):
    kafka.write(topic, b"x" * 100_000, b"y")
    assert values(kafka.read(topic, 2, max_partition_fetch_bytes=1_000)) == [b"x" * 100_000, b"y"]


def test_a_producer_continues_after_an_oversized_record(kafka, topic):
    producer = kafka.producer(enable_idempotence=True, message_max_bytes=3_000_000)
    with refused("MSG_SIZE_TOO_LARGE"):
        send(producer, topic, {"value": bytes(2_000_000)})
    assert send(producer, topic, {"value": b"small"})[0].offset() == 0


def test_a_transactional_producer_fails_instead_of_timing_out(kafka):
    with refused("TRANSACTIONAL_ID_AUTHORIZATION_FAILED"):
        Producer(kafka.config(transactional_id="transfers")).init_transactions(TIMEOUT)


@pytest.mark.full
def test_records_are_fetched_from_the_archive(own_brokers, connect, tmp_path):
    def is_remote():
        topics = brokers.arqon("archive", "status")[1]["topics"]
        return any(it["topic"] == "old" and it["remote_events"] == 100 for it in topics)

    brokers = own_brokers(archive={"url": tmp_path / "archive", "backup_interval_ms": 1_000, "local_retention_ms": 1})
    # With this quota, the active segment leaves the disk too.
    brokers.run("quota", "set", "--stored-bytes", "1GB")
    kafka, sent = connect(brokers), [b"%d" % number for number in range(100)]
    kafka.create("old")
    kafka.write("old", *sent)
    wait_until(is_remote, "the records to leave the disks")
    kafka.write("old", b"new")
    assert values(kafka.read("old", 101)) == [*sent, b"new"]


def test_a_fetch_below_its_minimum_size_ends_with_more_records_or_at_its_timeout(kafka, topic):
    kafka.write(topic, b"small")
    waiting = kafka.consumer(fetch_min_bytes=1_000, fetch_wait_max_ms=30_000)
    waiting.assign([TopicPartition(topic, 0, 0)])
    assert values(kafka.read(topic, 1, fetch_min_bytes=1_000)) == [b"small"]
    kafka.write(topic, bytes(1_000))
    assert values(receive(waiting, 2)) == [b"small", bytes(1_000)]
