"""Look-ups by time, and the settings `message.timestamp.*`."""

import shutil
import time

import pytest
from clients import alter, receive, refused, result, send, settings_of, stored
from cluster import wait_until
from confluent_kafka import TIMESTAMP_CREATE_TIME, TIMESTAMP_LOG_APPEND_TIME, TopicPartition
from confluent_kafka.admin import OffsetSpec

TYPE = "message.timestamp.type"
AFTER = "message.timestamp.after.max.ms"
BEFORE = "message.timestamp.before.max.ms"
HOUR_MS = 3_600_000
UNLIMITED = str(2**63 - 1)
NOT_FOUND = (-1, -1)


def write(kafka, topic, *times, **settings):
    """Returns the offsets and timestamps as they were acknowledged."""
    reports = send(kafka.producer(**settings), topic, *({"timestamp": it, "value": bytes(100)} for it in times))
    return [(report.offset(), report.timestamp()[1]) for report in reports]


def check_look_ups(kafka, topic, records):
    def look_up(spec):
        found = result(kafka.admin.list_offsets({TopicPartition(topic, 0): spec}))
        return found.offset, found.timestamp

    assert look_up(OffsetSpec.max_timestamp()) == max(records, key=lambda it: it[1], default=NOT_FOUND)
    for wanted in {0} | {time_ms + step for _, time_ms in records for step in (0, 1)}:
        assert look_up(OffsetSpec.for_timestamp(wanted)) == next((it for it in records if it[1] >= wanted), NOT_FOUND)


def test_look_ups_use_the_timestamps_that_consumers_see(kafka, bus, topic):
    alter(kafka, topic, {AFTER: UNLIMITED})
    check_look_ups(kafka, topic, [])
    records = write(kafka, topic, 300, 100, 900, 900) + write(kafka, topic, 200, 500, 400, compression_type="zstd")
    check_look_ups(kafka, topic, records)
    result(kafka.admin.delete_records([TopicPartition(topic, 0, 4)]))
    check_look_ups(kafka, topic, records[4:])
    bus.publish(topic, b"native")
    records += [(7, stored(bus, topic)[-1].time_ms), *write(kafka, topic, 600, 4_000_000_000_000)]
    check_look_ups(kafka, topic, records[4:])


def test_a_timestamp_may_be_an_hour_ahead_by_default(kafka, topic):
    now_ms = time.time_ns() // 1_000_000
    with refused("INVALID_TIMESTAMP"):
        write(kafka, topic, now_ms + 2 * HOUR_MS)
    check_look_ups(kafka, topic, write(kafka, topic, now_ms + HOUR_MS // 2))


def test_microseconds_spoil_no_look_up_where_they_are_accepted(kafka, bus, topic):
    alter(kafka, topic, {AFTER: UNLIMITED})
    times = [100, time.time_ns() // 1_000, 4_000_000_000_000]
    records = write(kafka, topic, *times)
    assert [it.timestamp()[1] for it in kafka.read(topic, 3)] == times
    records[1] = (1, stored(bus, topic)[1].time_ms)
    check_look_ups(kafka, topic, records)


def test_log_append_time_applies_to_the_records_that_are_written_under_it(kafka, bus, topic):
    records = write(kafka, topic, 100)
    alter(kafka, topic, {TYPE: "LogAppendTime"})
    records += write(kafka, topic, 200, 2**60) + write(kafka, topic, 300, enable_idempotence=True)
    alter(kafka, topic, {TYPE: "CreateTime"})
    records += write(kafka, topic, 400)
    appended = [(TIMESTAMP_LOG_APPEND_TIME, event.time_ms) for event in stored(bus, topic)[1:4]]
    expected = [(TIMESTAMP_CREATE_TIME, 100), *appended, (TIMESTAMP_CREATE_TIME, 400)]
    for size_max in 1, 500, 100_000:
        assert [it.timestamp() for it in kafka.read(topic, 5, max_partition_fetch_bytes=size_max)] == expected
    assert records == list(enumerate(time_ms for _, time_ms in expected))
    check_look_ups(kafka, topic, records)


def test_a_topic_restore_keeps_timestamps_of_both_types(kafka, brokers, topic, tmp_path):
    copy = f"{topic}-copy"
    write(kafka, topic, 100)
    alter(kafka, topic, {TYPE: "LogAppendTime"})
    write(kafka, topic, 200)
    times = [it.timestamp()[1] for it in kafka.read(topic, 2)]
    brokers.run("topic", "backup", topic, "--out", tmp_path / "backup")
    for _ in range(2):
        brokers.run("topic", "restore", tmp_path / "backup", "--as", copy)
    assert [it.timestamp()[1] for it in kafka.read(copy, 2)] == times
    wait_until(lambda: settings_of(kafka, copy)[TYPE] == "LogAppendTime", "the setting")


def test_a_share_consumer_gets_the_log_append_time(kafka, jobs):
    alter(kafka, jobs, {TYPE: "LogAppendTime"})
    [(_, time_ms)] = write(kafka, jobs, 100)
    assert receive(kafka.worker(jobs))[0].timestamp() == (TIMESTAMP_LOG_APPEND_TIME, time_ms)


def test_a_producer_continues_after_a_timestamp_beyond_the_limits(kafka, topic):
    now_ms = time.time_ns() // 1_000_000
    producer = kafka.producer(enable_idempotence=True)
    alter(kafka, topic, {AFTER: str(HOUR_MS), BEFORE: str(HOUR_MS)})
    for sign in 1, -1:
        with refused("INVALID_TIMESTAMP"):
            send(producer, topic, {"timestamp": now_ms + sign * 2 * HOUR_MS})
        send(producer, topic, {"timestamp": now_ms + sign * HOUR_MS // 2})
    alter(kafka, topic, {AFTER: UNLIMITED})
    assert send(producer, topic, {"timestamp": now_ms * 1_000})[0].offset() == 2


@pytest.mark.full
def test_look_ups_survive_archiving_new_leaders_and_a_restore(own_brokers, connect, tmp_path):
    def is_remote():
        topics = brokers.arqon("archive", "status")[1]["topics"]
        return any(it["topic"] == "old" and it["remote_events"] == 4 for it in topics)

    archive = tmp_path / "first-archive"
    brokers = own_brokers(archive={"url": archive, "backup_interval_ms": 1_000, "local_retention_ms": 1})
    # With this quota, the active segment leaves the disk too.
    brokers.run("quota", "set", "--stored-bytes", "1GB")
    kafka = connect(brokers)
    kafka.create("old")
    records = write(kafka, "old", 300, 100, 500, 400)
    wait_until(is_remote, "the records to leave the disks")
    records += write(kafka, "old", 200, 600)
    for node in 1, 2, 3:
        brokers.run("cluster", "transfer-leader", "old", f"--to={node}")
        wait_until(lambda node=node: kafka.leader("old") == node, "the new leader")
        records += write(kafka, "old", 600 + node)
        check_look_ups(kafka, "old", records)

    brokers.run("cluster", "backup", "--to", tmp_path / "backup")
    brokers.kill(survivor_count=0)
    for file, config in zip(brokers.files, brokers.configs, strict=True):
        shutil.rmtree(file.parent / config["data"])
        file.write_text(file.read_text().replace(archive.name, "second-archive"))
        brokers.run("cluster", "restore", "--from", tmp_path / "backup", "--config", file)
    brokers.restart()
    kafka = connect(brokers)
    records += write(kafka, "old", 50, 700)
    check_look_ups(kafka, "old", records)
