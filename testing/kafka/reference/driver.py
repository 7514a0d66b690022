"""The calls of libraries.py, with librdkafka."""

import json
import os
import sys

from clients import Clients, alter, check, result
from cluster import TIMEOUT
from confluent_kafka import KafkaError, KafkaException
from confluent_kafka.admin import ConfigResource, ConfigSource, NewTopic, OffsetSpec


class Driver:
    def __init__(self, kafka):
        self.kafka, self.clients, self.outcomes = kafka, {}, {}

    def producer(self, name, idempotent, acks, timeout_ms):
        self.outcomes[name] = []
        self.clients[name] = self.kafka.producer(
            enable_idempotence=idempotent, acks=acks, socket_timeout_ms=timeout_ms, message_max_bytes=16 << 20
        )

    def send(self, name, topic, records):
        def report(error, message):
            self.outcomes[name].append({"error": error.code()} if error else message.offset())

        for record in records:
            fields = {"partition": 0} | record | {"headers": list(map(tuple, record.get("headers", [])))}
            self.clients[name].produce(topic, on_delivery=report, **fields)

    def flush(self, name):
        self.clients[name].flush(TIMEOUT)
        outcomes, self.outcomes[name] = self.outcomes[name], []
        return outcomes

    def join(self, name, topic, group, instance):
        settings = {
            "enable_auto_commit": True,
            "topic_metadata_refresh_interval_ms": 500,
            "metadata_max_age_ms": 90_000,
        }
        self.clients[name] = self.kafka.member(topic, group, group_instance_id=instance, **settings)

    def poll(self, name):
        records = []
        for it in self.clients[name].consume(1000, 0.1):
            if it.error() and "fenced" in it.error().str():
                return {"error": KafkaError.FENCED_INSTANCE_ID}
            check(it.error())
            records.append([it.partition(), it.offset(), it.key(), it.value(), it.headers() or [], it.timestamp()[1]])
        return [it.partition for it in self.clients[name].assignment()], records

    def close(self, name):
        if name in self.outcomes:
            self.clients[name].purge()
        if name in self.clients:
            self.clients.pop(name).close()

    def create(self, name, settings):
        result(self.kafka.admin.create_topics([NewTopic(name, 1, 1, config=settings)]))

    def alter(self, name, settings):
        alter(self.kafka, name, settings)

    def overrides(self, name):
        entries = result(self.kafka.admin.describe_configs([ConfigResource("topic", name)])).values()
        return {it.name: it.value for it in entries if it.source == ConfigSource.DYNAMIC_TOPIC_CONFIG.value}

    def offset_at(self, name, time):
        return self.kafka.offset(name, OffsetSpec.for_timestamp(time))


if __name__ == "__main__":
    driver = Driver(Clients(sys.argv[1], os.environ["TOKEN"]))
    for call in map(json.loads, sys.stdin):
        try:
            outcome = getattr(driver, call.pop("call"))(**call)
        except KafkaException as error:
            outcome = {"error": error.args[0].code()}
        print(json.dumps(outcome, default=bytes.decode), flush=True)
