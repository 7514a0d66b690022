"""Requests to one cluster, Kafka or ArqonBus."""

import json
import time
import warnings
from collections.abc import Iterable
from contextlib import closing
from hashlib import sha256
from typing import Any, NamedTuple

from alignment import Log, Record
from confluent_kafka import (
    OFFSET_BEGINNING,
    Consumer,
    ConsumerGroupState,
    ConsumerGroupTopicPartitions,
    IsolationLevel,
    KafkaError,
    KafkaException,
    Message,
    Producer,
    TopicCollection,
    TopicPartition,
)
from confluent_kafka.admin import (  # type: ignore[attr-defined, unused-ignore]
    AdminClient,
    ConfigResource,
    ConfigSource,
    NewTopic,
    OffsetSpec,
)

EARLIEST = OffsetSpec.earliest()  # type: ignore[no-untyped-call, unused-ignore]
LATEST = OffsetSpec.latest()  # type: ignore[no-untyped-call, unused-ignore]


class Unknown(Exception):
    """There is no evidence either way."""


class Partition(NamedTuple):
    topic: str
    number: int

    def __str__(self) -> str:
        return f"{self.topic}/{self.number}"


class Position(NamedTuple):
    offset: int
    metadata: str


class Settings(NamedTuple):
    values: dict[str, str]
    set_on_topic: set[str]


class Endpoint:
    def __init__(self, name: str, connection: dict[str, Any], timeout_s: float) -> None:
        self.name = name
        self.connection = connection | {"log_level": 3}
        self.timeout_s = timeout_s
        self.admin = AdminClient(self.connection)

    def result(self, futures: dict[Any, Any]) -> Any:
        [future] = futures.values()
        return future.result(self.timeout_s)

    def partition_counts(self) -> dict[str, int]:
        topics = self.admin.list_topics(timeout=self.timeout_s).topics
        check(topic.error for topic in topics.values())
        return {name: len(topic.partitions) for name, topic in topics.items()}

    def topic_id(self, topic: str) -> str:
        return str(self.result(self.admin.describe_topics(TopicCollection([topic]))).topic_id)

    def settings(self, topic: str) -> Settings:
        entries = self.result(self.admin.describe_configs([ConfigResource("topic", topic)])).values()
        own = {it.name for it in entries if ConfigSource(it.source) == ConfigSource.DYNAMIC_TOPIC_CONFIG}
        values = {it.name: it.value for it in entries}
        values["cleanup.policy"] = ",".join(sorted(values["cleanup.policy"].replace(" ", "").split(",")))
        return Settings(values, own)

    def offset(self, partition: Partition, spec: OffsetSpec) -> int:
        wanted = {TopicPartition(*partition): spec}
        deadline = time.monotonic() + self.timeout_s
        while True:
            try:
                listed = self.admin.list_offsets(wanted, isolation_level=IsolationLevel.READ_UNCOMMITTED)
                return int(self.result(listed).offset)
            except KafkaException as error:
                # librdkafka does not retry this request at the new leader.
                if error.args[0].code() != KafkaError.NOT_LEADER_FOR_PARTITION or time.monotonic() > deadline:
                    raise
            time.sleep(0.2)
            self.admin.list_topics(timeout=self.timeout_s)

    def end(self, partition: Partition) -> int:
        return self.offset(partition, LATEST)

    def read(self, partition: Partition) -> Log:
        """The committed records, up to the current end. Joins no group, and commits nothing."""
        end = self.end(partition)
        records: list[Record] = []
        settings = {
            "group.id": "arqon-migrate",
            "enable.auto.commit": False,
            "enable.partition.eof": True,
            "auto.offset.reset": "error",
            "isolation.level": "read_committed",
            "fetch.wait.max.ms": 10,
            "fetch.queue.backoff.ms": 10,
        }
        with closing(Consumer(self.connection | settings)) as consumer:
            consumer.list_topics(partition.topic, self.timeout_s)
            consumer.assign([TopicPartition(*partition, OFFSET_BEGINNING)])
            while (message := consumer.poll(self.timeout_s)) is not None:
                error = message.error()
                if error and error.code() != KafkaError._PARTITION_EOF:
                    raise KafkaException(error)
                if (message.offset() or 0) >= end:
                    return Log(self.offset(partition, EARLIEST), end, records)
                if error:
                    raise Unknown(f"{partition} on {self.name} has an open transaction; stop its producers")
                records.append(record_of(message))
        raise Unknown(f"{partition} on {self.name} returned nothing for {self.timeout_s:g} s, before its end at {end}")

    def groups(self) -> dict[str, bool]:
        """Whether each group is known to have no members."""
        listed = self.admin.list_consumer_groups(request_timeout=self.timeout_s).result()
        check(listed.errors)
        # Only the deprecated call lists groups of other kinds, such as MirrorMaker's.
        with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
            others = {str(it.id): it.state == "Empty" for it in self.admin.list_groups(timeout=self.timeout_s)}
        return others | {it.group_id: it.state == ConsumerGroupState.EMPTY for it in listed.valid}

    def positions(self, group: str) -> dict[Partition, Position]:
        request = ConsumerGroupTopicPartitions(group)
        found = self.result(self.admin.list_consumer_group_offsets([request], require_stable=True)).topic_partitions
        check(it.error for it in found)
        committed = (it for it in found if it.offset >= 0)
        return {Partition(it.topic, it.partition): Position(it.offset, it.metadata or "") for it in committed}

    def commit(self, group: str, positions: dict[Partition, Position]) -> None:
        offsets = [TopicPartition(*partition, *position) for partition, position in positions.items()]
        altered = self.result(self.admin.alter_consumer_group_offsets([ConsumerGroupTopicPartitions(group, offsets)]))
        check(it.error for it in altered.topic_partitions)
        if not positions.items() <= self.positions(group).items():
            raise Unknown(f"group {group} on {self.name} has moved since the commit; stop its consumers")

    def mark_copied(self, other: str, ends: dict[Partition, int]) -> None:
        """Makes a MirrorMaker from the cluster `other` to this one start at `ends`, by writing its stored offsets."""
        topic = f"mm2-offsets.{other}.internal"
        if topic not in self.partition_counts():
            replication = min(3, len(self.admin.list_topics(timeout=self.timeout_s).brokers))
            new = NewTopic(topic, 1, replication, config={"cleanup.policy": "compact"})
            self.result(self.admin.create_topics([new]))
        errors: list[KafkaError | None] = []
        producer = Producer(self.connection | {"partitioner": "murmur2", "allow.auto.create.topics": False})
        for partition, end in ends.items():
            # Kafka Connect looks the key up by its bytes, so the order of the fields matters.
            source = {"cluster": other, "partition": partition.number, "topic": partition.topic}
            key = json.dumps(["MirrorSourceConnector", source], separators=(",", ":"))
            value = json.dumps({"offset": end - 1})
            producer.produce(topic, value, key, on_delivery=lambda error, _: errors.append(error))
        if producer.flush(self.timeout_s):
            raise Unknown(f"{self.name} has not acknowledged the writes to {topic}; try again")
        check(errors)


def check(errors: Iterable[object]) -> None:
    if error := next(filter(None, errors), None):
        raise KafkaException(error)


def record_of(message: Message) -> Record:
    _, time_ms = message.timestamp()
    value = message.value()
    digest = sha256(repr((time_ms, message.key(), message.headers() or [], value is None)).encode())
    digest.update(value or b"")
    return Record(message.offset() or 0, time_ms, message.key(), value is None, digest.digest())
