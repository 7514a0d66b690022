"""Topic administration."""

import json

import pytest
from clients import alter, refused, result, settings_of, values
from cluster import TIMEOUT, wait_until
from confluent_kafka.admin import NewPartitions, NewTopic


def first_use(kafka, topic):
    """The error that a producer gets when it looks up the topic."""
    return kafka.producer().list_topics(topic, TIMEOUT).topics[topic].error.name()


def test_the_cluster_lists_its_three_brokers(kafka, brokers):
    nodes = kafka.admin.describe_cluster().result(TIMEOUT).nodes
    assert {node.id: f"{node.host}:{node.port}" for node in nodes} == dict(enumerate(brokers.addresses, 1))


def test_a_topic_is_created_altered_grown_and_deleted(kafka, name):
    def topics():
        return kafka.admin.list_topics(timeout=TIMEOUT).topics

    result(kafka.admin.create_topics([NewTopic(name, 1)], validate_only=True))
    kafka.create(name, config={"retention.ms": "3600000", "segment.bytes": "1048576"})
    with refused("TOPIC_ALREADY_EXISTS"):
        kafka.create(name)

    alter(kafka, name, {"compression.type": "zstd"})
    expected = {"retention.ms": "3600000", "compression.type": "zstd", "arqonbus.partitioner": "murmur2"}
    wait_until(lambda: settings_of(kafka, name).items() >= expected.items(), "the new setting")
    for key, value in ("cleanup.policy", "compact"), ("arqonbus.partitioner", "xxh3"):
        with refused("INVALID_CONFIG", key):
            alter(kafka, name, {key: value})

    result(kafka.admin.create_partitions([NewPartitions(name, 2)]))
    wait_until(lambda: [len(it.replicas) for it in topics()[name].partitions.values()] == [3, 3], "the new partition")
    with refused("INVALID_PARTITIONS"):
        result(kafka.admin.create_partitions([NewPartitions(name, 1)]))

    result(kafka.admin.delete_topics([name]))
    wait_until(lambda: name not in topics(), "the deletion")
    with refused("UNKNOWN_TOPIC_OR_PART"):
        result(kafka.admin.delete_topics([name]))


def test_added_partitions_keep_key_order(brokers, kafka, name):
    kafka.create(name, 2)
    for validate_only in True, False:
        with refused("INVALID_PARTITIONS", "arqon topic alter --keep-key-order false"):
            result(kafka.admin.create_partitions([NewPartitions(name, 3)], validate_only=validate_only))
    result(kafka.admin.create_partitions([NewPartitions(name, 4)]))
    assert json.loads(brokers.run("topic", "describe", name, "--json"))["keep_key_order"]


@pytest.mark.parametrize(
    ("key", "value"),
    [
        ("cleanup.policy", "compact,shred"),
        ("delete.retention.ms", "-1"),
        ("message.timestamp.type", "EventTime"),
        ("min.insync.replicas", "3"),
        ("unclean.leader.election.enable", "yes"),
        ("max.decompressed.message.bytes", "1000"),
        ("compression.lz4.level", "18"),
        ("retention.ms", "soon"),
        ("segment.ms", "-1"),
        ("no.such.setting", "1"),
    ],
)
def test_a_setting_that_cannot_be_honoured_is_refused(kafka, name, key, value):
    with refused("INVALID_CONFIG", key):
        kafka.create(name, config={key: value})


def test_an_invalid_name_or_replication_factor_is_refused(kafka, name):
    with refused("TOPIC_EXCEPTION"):
        kafka.create("two words")
    with refused("INVALID_REPLICATION_FACTOR"):
        result(kafka.admin.create_topics([NewTopic(name, 1, 4)]))


@pytest.mark.parametrize(
    ("invalid", "reason"), [("a..b", "between dots"), (".a", "between dots"), ("system.logs", "reserved")]
)
def test_a_name_that_only_kafka_allows_is_refused_with_the_reason(kafka, invalid, reason):
    with refused("TOPIC_EXCEPTION", reason):
        kafka.create(invalid)
    assert first_use(kafka, invalid) == "TOPIC_EXCEPTION"


def test_first_use_creates_a_topic_unless_it_is_named_like_a_queue(kafka, name):
    assert first_use(kafka, f"{name}.jobs") == first_use(kafka, "features") == "TOPIC_EXCEPTION"
    # Like Java's consumers, which also allow creation.
    producer = kafka.producer(client_id="consumer-group-1")
    assert producer.list_topics(f"{name}.jobs", TIMEOUT).topics[f"{name}.jobs"].error.name() == "UNKNOWN_TOPIC_OR_PART"
    assert kafka.write(name, b"a")[0].offset() == 0
    assert f"{name}.jobs" not in producer.list_topics(timeout=TIMEOUT).topics


@pytest.mark.parametrize("suffix", ["jobs", "features"])
def test_a_created_topic_holds_events_whatever_its_name(kafka, name, suffix):
    topic = f"{name}.{suffix}"
    kafka.create(topic)
    kafka.write(topic, b"row")
    assert values(kafka.read(topic, 1)) == [b"row"]
    assert settings_of(kafka, topic)["arqonbus.class"] == "events"
