"""`max.message.bytes`."""

import json

import pytest
from clients import alter, refused, send, settings_of, stored, values
from cluster import wait_until
from confluent_kafka import KafkaException

SETTING = "max.message.bytes"
LARGEST = 3 << 20


def write(producer, topic, size, **fields):
    send(producer, topic, {"value": bytes(size)} | fields)


def sizes(records):
    return [len(value) for value in values(records)]


@pytest.fixture
def producer(kafka):
    return kafka.producer(message_max_bytes=20_000_000)


def test_a_higher_value_is_accepted_and_allows_3_mib(kafka, bus, producer, name):
    kafka.create(name, config={SETTING: "2147483647"})
    assert settings_of(kafka, name)[SETTING] == "2147483647"
    write(producer, name, LARGEST, key=b"key", headers={"name": b"value"})
    for size in LARGEST + 1, 10_000_000:
        with refused("MSG_SIZE_TOO_LARGE"):
            write(producer, name, size)
    write(producer, name, 1)
    assert sizes(kafka.read(name, 2)) == [len(event.payload) for event in stored(bus, name)] == [LARGEST, 1]


def test_the_limit_applies_to_the_whole_batch_after_compression(kafka, producer, name):
    kafka.create(name, config={SETTING: "1000"})
    # The batch header has 61 bytes, and this record 9 beside its value.
    write(producer, name, 930)
    with refused("MSG_SIZE_TOO_LARGE"):
        write(producer, name, 931)
    write(kafka.producer(compression_type="zstd"), name, 100_000)
    assert sizes(kafka.read(name, 2)) == [930, 100_000]


def test_stored_records_stay_readable_after_the_setting_is_deleted(kafka, producer, name):
    def is_refused():
        try:
            write(producer, name, 2_000_000)
        except KafkaException as error:
            return error.args[0].name() == "MSG_SIZE_TOO_LARGE"

    kafka.create(name, config={SETTING: "2097152"})
    write(producer, name, 2_000_000)
    alter(kafka, name, {SETTING: ("DELETE", None)})
    wait_until(is_refused, "the default limit")
    assert sizes(kafka.read(name, 1)) == [2_000_000]


def test_large_records_of_all_partitions_pass_a_small_fetch_limit(brokers, connect, kafka, producer, name):
    kafka.create(name, 6, {SETTING: "2097152"})
    send(producer, name, *({"value": bytes(1_500_000), "partition": index} for index in range(6)))
    assert sizes(connect(brokers, fetch_max_bytes=2_000_000).read_all(name)) == [1_500_000] * 6


def test_a_queue_takes_only_the_default(kafka, jobs):
    alter(kafka, jobs, {SETTING: "1048576"})
    with refused("INVALID_CONFIG", "large-payloads"):
        alter(kafka, jobs, {SETTING: "2097152"})


def test_an_edge_copies_what_an_equal_limit_accepted(kafka, brokers, name, tmp_path):
    copy = f"{name}-copy"
    for topic in name, copy:
        kafka.create(topic, config={SETTING: "1000"})
    edge = {"name": "copy", "from": name, "to": copy, "start": "earliest"}
    circuit = {"apiVersion": "arqonbus/v1", "kind": "Circuit", "metadata": {"name": name}, "spec": {"edges": [edge]}}
    (tmp_path / "circuit.yaml").write_text(json.dumps(circuit))
    brokers.run("circuit", "apply", "-f", tmp_path / "circuit.yaml")
    write(kafka.producer(compression_type="zstd"), name, 100_000)
    assert sizes(kafka.read(copy, 1)) == [100_000]
