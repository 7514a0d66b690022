"""Clients of confluent-kafka, with calls that wait for their outcome."""

import time
from contextlib import ExitStack, contextmanager
from functools import cached_property

import pytest
from cluster import TIMEOUT, wait_until
from confluent_kafka import (
    OFFSET_BEGINNING,
    AcknowledgeType,
    Consumer,
    ConsumerGroupTopicPartitions,
    KafkaError,
    KafkaException,
    Producer,
    ShareConsumer,
    TopicPartition,
)
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource, NewTopic, OffsetSpec


class Clients(ExitStack):
    """Creates clients that share a token. Settings are written with `_` instead of `.`."""

    def __init__(self, bootstrap, token, **settings):
        super().__init__()
        self.errors = []
        self.settings = {
            "bootstrap_servers": bootstrap,
            "security_protocol": "SASL_PLAINTEXT",
            "sasl_mechanism": "PLAIN",
            "sasl_username": "token",
            "sasl_password": token,
            "reconnect_backoff_max_ms": 500,
            "error_cb": self.errors.append,
        } | settings

    def config(self, **settings):
        merged = self.settings | settings
        return {name if callable(value) else name.replace("_", "."): value for name, value in merged.items()}

    @cached_property
    def admin(self):
        return self.enter_context(AdminClient(self.config()))

    def producer(self, **settings):
        producer = self.enter_context(Producer(self.config(partitioner="murmur2_random", **settings)))
        self.callback(producer.purge)
        return producer

    def consumer(self, group="unused", **settings):
        defaults = {"auto_offset_reset": "earliest", "enable_auto_commit": False, "check_crcs": True}
        timers = {"heartbeat_interval_ms": 200, "fetch_wait_max_ms": 100}
        return self.enter_context(Consumer(self.config(group_id=group, **defaults | timers | settings)))

    def member(self, topic, group, **settings):
        consumer = self.consumer(group, **settings)
        consumer.subscribe([topic])
        return consumer

    def worker(self, topic, group="workers"):
        config = self.config(group_id=group, share_acknowledgement_mode="explicit", fetch_wait_max_ms=100)
        worker = self.enter_context(ShareConsumer(config))
        worker.subscribe([topic])
        return worker

    def create(self, topic, partitions=1, config=None):
        result(self.admin.create_topics([NewTopic(topic, partitions, config=config or {})]))

    def write(self, topic, *values, **fields):
        return send(self.producer(), topic, *({"value": value} | fields for value in values))

    def read(self, topic, count, offset=OFFSET_BEGINNING, **settings):
        with self.consumer(**settings) as consumer:
            consumer.assign([TopicPartition(topic, 0, offset)])
            return receive(consumer, count)

    def partitions(self, topic):
        return self.admin.list_topics(timeout=TIMEOUT).topics[topic].partitions

    def leader(self, topic):
        """The node that leads the first partition."""
        return wait_until(lambda: max(self.partitions(topic)[0].leader, 0), f"a leader of {topic}")

    def read_all(self, topic):
        """The records of all partitions, up to their ends."""
        records, unfinished, deadline = [], set(self.partitions(topic)), time.monotonic() + TIMEOUT
        with self.consumer(enable_partition_eof=True) as consumer:
            consumer.assign([TopicPartition(topic, index, OFFSET_BEGINNING) for index in unfinished])
            while unfinished:
                assert time.monotonic() < deadline, f"partitions {unfinished} of {topic} were not read to the end"
                for message in consumer.consume(1000, 0.1):
                    if message.error() and message.error().code() == KafkaError._PARTITION_EOF:
                        unfinished.discard(message.partition())
                    else:
                        check(message.error())
                        records.append(message)
        return records

    def offset(self, topic, spec=None):
        return result(self.admin.list_offsets({TopicPartition(topic, 0): spec or OffsetSpec.latest()})).offset

    def describe(self, group):
        return result(self.admin.describe_consumer_groups([group]))

    def commit(self, topic, group, offset):
        """Commits without membership."""
        request = ConsumerGroupTopicPartitions(group, [TopicPartition(topic, 0, offset)])
        check(result(self.admin.alter_consumer_group_offsets([request])).topic_partitions[0].error)

    def committed(self, topic, group):
        request = ConsumerGroupTopicPartitions(group, [TopicPartition(topic, 0)])
        [partition] = result(self.admin.list_consumer_group_offsets([request])).topic_partitions
        check(partition.error)
        return partition.offset


def check(error):
    if error:
        raise KafkaException(error)


def result(futures):
    [future] = futures.values()
    return future.result(TIMEOUT)


@contextmanager
def refused(code, text=None):
    with pytest.raises(KafkaException, match=text) as raised:
        yield
    assert raised.value.args[0].name() == code, raised.value


def settings_of(kafka, topic):
    entries = result(kafka.admin.describe_configs([ConfigResource("topic", topic)]))
    return {key: entry.value for key, entry in entries.items()}


def alter(kafka, topic, changes):
    """A change is a value to set, or the name of an operation with its value."""
    entries = []
    for key, change in changes.items():
        operation, value = ("SET", change) if isinstance(change, str) else change
        entries.append(ConfigEntry(key, value, incremental_operation=AlterConfigOpType[operation]))
    result(kafka.admin.incremental_alter_configs([ConfigResource("topic", topic, incremental_configs=entries)]))


def send(producer, topic, *records):
    """Returns the records as they were acknowledged."""
    reports = []
    # Otherwise librdkafka may look the topic up only on its next timer, after a second.
    producer.list_topics(topic, TIMEOUT)
    for record in records:
        producer.produce(topic, on_delivery=lambda _, message: reports.append(message), **record)
    assert producer.flush(TIMEOUT) == 0
    for report in reports:
        check(report.error())
    return reports


def receive(consumer, count=1):
    messages, deadline = [], time.monotonic() + TIMEOUT
    while len(messages) < count:
        assert time.monotonic() < deadline, f"received {len(messages)} of {count} records"
        is_worker = isinstance(consumer, ShareConsumer)
        for message in consumer.poll(0.1) if is_worker else consumer.consume(count - len(messages), 0.1):
            check(message.error())
            messages.append(message)
    return messages


def values(messages):
    return [message.value() for message in messages]


def latest(records):
    """The last value of each key that is not deleted."""
    last = {record.key(): record.value() for record in records}
    return {key.decode(): value.decode() for key, value in last.items() if value is not None}


def written_count(records):
    """How many records a topic has ever had, given all that it has now."""
    return sum({record.partition(): record.offset() + 1 for record in records}.values())


def answer(producer, job, value, **headers):
    headers["arqonbus-lease"] = dict(job.headers())["arqonbus-lease"]
    topic = job.topic().removesuffix(".jobs") + ".results"
    return send(producer, topic, {"value": value, "partition": job.partition(), "headers": headers})[0]


def settle(worker, job, how=AcknowledgeType.ACCEPT):
    worker.acknowledge(job, how)
    assert list(worker.commit_sync(TIMEOUT).values()) == [None]


def stored(bus, topic):
    """The events of a topic, read with the native protocol."""
    with bus.consume(topic, stop_at_end=True) as events:
        return list(events)
