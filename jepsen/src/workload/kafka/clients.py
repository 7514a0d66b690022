"""The clients of the `kafka` workload: one idempotent producer, and the members of one consumer group.

Standard input has JSON lines: the settings, then the records to produce. Standard output has the reports of kafka.rs.
"""

import json
import os
import random
import struct
import sys
import threading
import time
import traceback
from collections import Counter
from functools import partial
from typing import Any

from confluent_kafka import Consumer, KafkaError, KafkaException, Message, Producer

MEMBER_COUNT = 3
COMMIT_INTERVAL_S = 0.3
# With the defaults, a client would wait out most faults on a dead connection.
TIMEOUTS = {
    "socket.timeout.ms": 3000,
    "socket.connection.setup.timeout.ms": 2000,
    "reconnect.backoff.max.ms": 500,
    "retry.backoff.max.ms": 500,
}
PRODUCER = {"enable.idempotence": True, "message.timeout.ms": 0, "request.timeout.ms": 3000}
CONSUMER = {
    "group.id": "jepsen-kafka",
    # An eager strategy, so that each generation starts from the committed offsets.
    "partition.assignment.strategy": "range",
    "auto.offset.reset": "earliest",
    "enable.auto.commit": False,
    "check.crcs": True,
    "session.timeout.ms": 6000,
    "max.poll.interval.ms": 10000,
    "heartbeat.interval.ms": 500,
}

output = threading.Lock()


def report(kind: str, **fields: object) -> None:
    with output:
        print(json.dumps({kind: fields}), flush=True)


def delivered(value: int, position: int, error: KafkaError | None, message: Message) -> None:
    """Reports the outcome of the record at `position` among those of its partition."""
    offset = message.offset()
    # If a batch fails and a later one succeeds, librdkafka concludes that both are stored, and reports the first without
    # offsets. There is no other producer, so the checker must find such a record at its position.
    if offset is None:
        offset = position
    report("delivered", value=value, outcome={"Err": str(error)} if error else {"Ok": offset})


def poll_deliveries(producer: Producer) -> None:
    while True:
        producer.poll(1)


def run_member(config: dict[str, Any], topic: str, member: int, seconds: float) -> None:
    """Reads and commits for `seconds`, then leaves without a final commit."""
    consumer = Consumer(config | CONSUMER)
    generation = -1

    def assigned(*_: object) -> None:
        nonlocal generation
        # librdkafka exposes the generation only in this serialized form.
        magic, generation = struct.unpack_from("=7si", consumer.consumer_group_metadata())
        assert magic == b"CGMDv2:", f"unknown format of librdkafka's group metadata: {magic}"
        report("assigned", member=member)

    consumer.subscribe([topic], on_assign=assigned)
    started = committed = time.monotonic()
    while time.monotonic() < started + seconds:
        try:
            if (message := consumer.poll(0.1)) is not None:
                if message.error():
                    raise KafkaException(message.error())
                owner = (member, generation, message.partition())
                report("read", owner=owner, offset=message.offset(), payload=list(message.value() or b""))
            if time.monotonic() > committed + COMMIT_INTERVAL_S:
                committed = time.monotonic()
                for part in consumer.commit(asynchronous=False):
                    if part.error is None and part.offset >= 0:
                        report("committed", owner=(member, generation, part.partition), offset=part.offset)
        except KafkaException as error:
            if error.args[0].fatal():
                raise
            if error.args[0].code() != KafkaError._NO_OFFSET:
                print(f"member {member}: {error}", file=sys.stderr)
    consumer.close()


def run_members(config: dict[str, Any], topic: str, first: int, seed: int) -> None:
    lifetimes = random.Random(seed + first)
    for member in range(first, sys.maxsize, MEMBER_COUNT):
        run_member(config, topic, member, lifetimes.uniform(5, 30))


def abort(error: BaseException | None) -> None:
    traceback.print_exception(error)
    os._exit(1)


def main() -> None:
    threading.excepthook = lambda failure: abort(failure.exc_value)
    sys.excepthook = lambda _, error, __: abort(error)
    config, topic, seed = json.loads(sys.stdin.readline())
    config |= TIMEOUTS
    producer = Producer(config | PRODUCER)
    print("ready", flush=True)
    threading.Thread(target=poll_deliveries, args=(producer,)).start()
    for first in range(MEMBER_COUNT):
        threading.Thread(target=run_members, args=(config, topic, first, seed)).start()
    sent_counts: Counter[int] = Counter()
    for partition, value, payload in map(json.loads, sys.stdin):
        on_delivery = partial(delivered, value, sent_counts[partition])
        producer.produce(topic, bytes(payload), partition=partition, on_delivery=on_delivery)
        sent_counts[partition] += 1
    os._exit(0)


if __name__ == "__main__":
    main()
