"""A steady mixed load, in which topics, workers and connections come and go."""

import os
import time
from itertools import count

from arqonbus import BusClient
from clients import Clients, receive
from cluster import TIMEOUT

RETENTION = 300


class Load:
    def __init__(self, brokers, shield):
        self.brokers, self.shield, self.bus = brokers, shield, brokers.enter_context(brokers.connect())
        self.numbers, self.latencies, self.job_ids = count(), [], []
        self.bus.create_topic("bulk.events", partitions=3, retention=3 * RETENTION, local_retention=RETENTION)
        for topic in ["small.events", "derived.events", "visits.events", "kafka.events"]:
            self.bus.create_topic(topic, retention=RETENTION)
        self.bus.create_topic("state.events", compact=True, compaction_delay=60)
        self.bus.create_topic("work.jobs", partitions=2)
        edge = {"name": "copy", "from": "small.events", "to": "derived.events"}
        self.bus.circuits.apply(
            {"apiVersion": "arqonbus/v1", "kind": "Circuit", "metadata": {"name": "copy"}, "spec": {"edges": [edge]}}
        )

    def steps(self):
        """Each step, with the seconds between its starts."""
        return {
            self.publish_one: 0.2,
            self.publish_bulk: 1,
            self.update_keys: 1,
            self.read_history: 20,
            self.run_jobs: 4,
            self.use_connection: 2,
            self.use_topic: 10,
            self.use_kafka: 10,
        }

    def publish_one(self):
        started = time.monotonic()
        self.bus.publish("small.events", {"number": next(self.numbers)})
        self.latencies.append(time.monotonic() - started)

    def publish_bulk(self):
        self.bus.publish_many("bulk.events", [os.urandom(16 << 10) for _ in range(16)])

    def update_keys(self):
        keys = [str(next(self.numbers) % 500) for _ in range(10)]
        for delivery in [self.bus.send("state.events", os.urandom(100), key=key) for key in keys]:
            delivery.wait()

    def read_history(self):
        with self.bus.consume("bulk.events") as events:
            assert len(events.next(timeout=TIMEOUT).payload) == 16 << 10

    def run_jobs(self):
        ids = [f"job-{next(self.numbers)}" for _ in range(8)]
        with self.brokers.connect() as worker:
            worker.register_operator(f"worker-{next(self.numbers)}", "echo", version="1")
            worker.subscribe("work.jobs", lambda _, job: job.payload)
            worker.start()
            jobs = [self.bus.submit("work.jobs", {"id": it}, job_id=it) for it in ids]
            assert [job.result(TIMEOUT).json()["id"] for job in jobs] == ids
        self.job_ids += ids

    def use_connection(self):
        for url in [self.brokers.url, self.shield]:
            with BusClient.connect(url, token=self.brokers.token, timeout=TIMEOUT) as bus:
                offset = bus.publish("visits.events", b"visit").offset
                with bus.consume("visits.events", start=offset) as events:
                    assert events.next(timeout=TIMEOUT).offset == offset

    def use_topic(self):
        topic = f"short-{next(self.numbers)}.events"
        with self.brokers.connect() as bus:
            bus.create_topic(topic, partitions=2)
            bus.publish_many(topic, [b"event"] * 20)
            with bus.consume(topic, group="readers") as events:
                assert events.next(timeout=TIMEOUT).payload == b"event"
                events.commit()
        self.brokers.run("topic", "delete", topic, "--yes")

    def use_kafka(self):
        with Clients(self.brokers.bootstrap, self.brokers.token) as kafka:
            [sent] = kafka.write("kafka.events", b"record")
            member = kafka.member("kafka.events", "kafka-readers")
            assert receive(member)[0].offset() == sent.offset()
            member.commit(asynchronous=False)
