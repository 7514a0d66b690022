"""Seeded sequences of requests, in random versions. KAFKA_REFERENCE_SEEDS sets how many run.

They avoid the allowed differences, after which the two sides would hold different data.
"""

import os
import time
from collections import defaultdict
from dataclasses import dataclass, field
from random import Random

import pytest
from protocol import DELETE, EARLIEST, LATEST, SET, batch_of

pytestmark = [pytest.mark.full, pytest.mark.reference]

NOW = int(time.time() * 1000)
STEP_COUNT = 200
SETTINGS = {
    "retention.ms": ["-1", "86400000", "604800000"],
    "retention.bytes": ["-1", "1073741824"],
    "max.message.bytes": ["500", "1048588", "2000000"],
    "delete.retention.ms": ["1000", "never"],
    "segment.bytes": ["1048576"],
}


@dataclass
class Sender:
    """An idempotent producer's state in one partition."""

    id: int
    epoch: int = 0
    sequence: int = 0
    batches: list = field(default_factory=list)


class Steps:
    """A step returns its arguments and the response."""

    def __init__(self, side, topic, random):
        self.side, self.topic, self.random = side, topic, random
        self.senders = defaultdict(lambda: Sender(side.new_producer()))
        self.batch_starts = defaultdict(lambda: [0])

    def records(self):
        def data():
            return self.random.choice([None, b"", b"text", self.random.randbytes(self.random.randrange(100))])

        def record():
            headers = [(self.random.choice("abé"), data()) for _ in range(self.random.choice([0, 0, 0, 1, 3, 70]))]
            return self.time(), data(), data(), headers

        return [record() for _ in range(self.random.randint(1, 4))]

    def time(self):
        return NOW + self.random.randrange(1000)

    def send(self, partition, batch):
        offset = self.side.produce(self.topic, batch, partition, self.random.randint(3, 9))
        if isinstance(offset, int):
            self.batch_starts[partition].append(offset)
        return offset

    def produce(self, partition):
        return (), self.send(partition, batch_of(self.records(), gzip=self.random.random() < 0.3))

    def produce_in_sequence(self, partition):
        sender, records = self.senders[partition, self.random.randrange(2)], self.records()
        kind = self.random.choice(["next"] * 5 + ["retry", "retry", "gap", "new epoch"]) if sender.batches else "next"
        if kind == "retry":
            return kind, self.send(partition, self.random.choice(sender.batches[-5:]))
        epoch = sender.epoch + (kind == "new epoch")
        sequence = {"next": sender.sequence, "gap": sender.sequence + 5, "new epoch": 0}[kind]
        batch = batch_of(records, (sender.id, epoch, sequence))
        offset = self.send(partition, batch)
        if isinstance(offset, int):
            sender.epoch, sender.sequence = epoch, sequence + len(records)
            sender.batches = [batch] if kind == "new epoch" else [*sender.batches, batch]
        return (kind, epoch, sequence), offset

    def fetch(self, partition):
        offset = self.random.choice(self.batch_starts[partition]) + self.random.randrange(3)
        version, size = self.random.randint(4, 12), self.random.choice([1, 2000, 1 << 20])
        return (offset, version, size), self.side.fetch(self.topic, offset, partition, version, size)

    def look_up(self, partition):
        time = self.random.choice([EARLIEST, LATEST, self.time(), self.time(), NOW + 980])
        return time, self.side.look_up(self.topic, time, partition, self.random.randint(1, 6))

    def trim(self, partition):
        offset = self.random.choice(self.batch_starts[partition])
        return offset, self.side.trim(self.topic, offset, partition)

    def commit(self, partition):
        offset, text = self.random.randrange(50), self.random.choice([None, "", "é"])
        return offset, self.side.commit(self.topic, self.topic, offset, partition, text, self.random.randint(2, 9))

    def committed(self, partition):
        return (), self.side.committed(self.topic, self.topic, partition, self.random.randint(1, 7))

    def delete_offset(self, partition):
        """Commits first, because a group without offsets exists only in Kafka."""
        return self.commit(0), self.side.delete_offset(self.topic, self.topic, partition)

    def delete_group(self, _partition):
        return self.commit(0), self.side.delete_group(self.topic)

    def alter(self, _partition):
        name = self.random.choice(list(SETTINGS))
        value = self.random.choice([None, *SETTINGS[name]])
        error = self.side.alter(self.topic, name, value, SET if value else DELETE)
        return (name, value), (error, self.side.settings(self.topic))

    def grow(self, partition):
        return (), self.side.grow(self.topic, 2 << partition)

    def recreate(self, _partition):
        error = self.side.delete(self.topic)
        self.side.prepare(self.topic)
        self.batch_starts.clear()
        for sender in self.senders.values():
            sender.batches.clear()
        return (), error


WEIGHTS = {
    Steps.produce: 12,
    Steps.produce_in_sequence: 30,
    Steps.fetch: 12,
    Steps.look_up: 16,
    Steps.trim: 3,
    Steps.commit: 8,
    Steps.committed: 8,
    Steps.delete_offset: 2,
    Steps.delete_group: 1,
    Steps.alter: 4,
    Steps.grow: 3,
    Steps.recreate: 1,
}


def random_requests(side, topic, seed):
    side.prepare(topic)
    random = Random(seed)
    steps = Steps(side, topic, random)
    for number, step in enumerate(random.choices(list(WEIGHTS), WEIGHTS.values(), k=STEP_COUNT)):
        partition = random.choice([0, 0, 0, 0, 1, 1, 2])
        arguments, response = step(steps, partition)
        yield f"step {number}, {step.__name__} {arguments} in partition {partition}", response


@pytest.mark.parametrize("seed", range(int(os.environ.get("KAFKA_REFERENCE_SEEDS", "20"))))
def test_random_requests(compare, seed):
    compare(random_requests, seed=seed)
