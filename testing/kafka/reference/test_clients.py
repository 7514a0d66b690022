"""What applications see through the Java client, librdkafka and KafkaJS."""

import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from cluster import wait_until
from protocol import batch_of

pytestmark = [pytest.mark.full, pytest.mark.reference]
each_library = pytest.mark.parametrize("library", ["java", "librdkafka", "kafkajs"])

DAY_MS = 86_400_000
PAST = int(time.time() * 1000) - 2 * DAY_MS


def numbered(start, end, size=0, **fields):
    return [{"value": str(number).ljust(size)} | fields for number in range(start, end)]


def numbers(records):
    return [int(record.value) for record in records]


def read(side, client, topic):
    return client.join(topic).receive(side.end(topic))


def quota(side, client, topic, **settings):
    side.prepare(topic)
    producers = [client.producer(**settings) for _ in range(3)]
    with side.quota(200_000):
        started = time.monotonic()
        # A small batch would fit into the quota before the large one ahead of it.
        for start, end in (0, 300), (300, 301), (301, 600), (600, 601):
            for producer in producers:
                client.send(producer, topic, numbered(start, end, size=1000, key=producer))
        yield "errors", {it for producer in producers for it in client.flush(producer) if isinstance(it, str)}
        wait_until(lambda: side.end(topic) >= 3 * 601, "all records to be stored")
        yield "is slowed down", time.monotonic() - started > 1
    records = read(side, client, topic)
    for producer in producers:
        yield f"{producer} is in order", numbers(it for it in records if it.key == producer) == list(range(601))


def stall(side, client, topic):
    side.prepare(topic, replicas=len(side.nodes))
    producer = client.producer(timeout_ms=1500)
    yield "before", client.write(producer, topic, numbered(0, 3))
    with side.stalled():
        # Requests time out while they wait in the broker's socket, and are sent again.
        for start in 3, 6, 9, 12:
            client.send(producer, topic, numbered(start, start + 3))
            time.sleep(1)
    yield "during", client.flush(producer)
    yield "after", client.write(producer, topic, numbered(15, 18))
    yield "each is stored once, in order", numbers(read(side, client, topic)) == list(range(18))


def leader_changes(side, client, topic):
    side.prepare(topic, replicas=len(side.nodes))
    producer, member = client.producer(), client.join(topic)
    offsets, records = client.write(producer, topic, numbered(0, 5)), member.receive(5)
    with ThreadPoolExecutor() as pool:
        for _ in range(4):
            move = pool.submit(side.move_leader, topic)
            while not move.done():
                for start in range(len(offsets), len(offsets) + 20, 5):
                    client.send(producer, topic, numbered(start, start + 5))
                offsets += client.flush(producer)
            move.result()
    offsets += client.write(producer, topic, numbered(len(offsets), len(offsets) + 5))
    yield "each is acknowledged with its offset", offsets == list(range(len(offsets)))
    yield "each is stored once", side.end(topic) == len(offsets)
    wait_until(lambda: len(offsets) - 1 in numbers(member.poll().records), "the last record")
    received = numbers(records + member.records)
    if "node" in client.process.args:
        # KafkaJS rejoins after a leader change, and repeats what it had not committed, also on Kafka.
        received = list(dict.fromkeys(received))
    yield "each is read once, in order", received == offsets


def recreated_topic(side, client, topic):
    producer, other = client.producer(), f"{topic}-other"
    for name in topic, other:
        side.prepare(name)
        yield f"before, in {name}", client.write(producer, name, numbered(0, 3))
    side.commit(topic, topic, 2)
    side.delete(topic)
    side.prepare(topic)
    for start in 3, 6:
        for name in topic, other:
            yield f"from {start}, in {name}", client.write(producer, name, numbered(start, start + 3))
    yield "read by the old group", numbers(read(side, client, topic))


def expired_producer(side, client, topic):
    side.prepare(topic, settings={"retention.ms": "-1"})
    producer, witness, record = client.producer(), side.new_producer(), (PAST, None, b"-1", [])
    yield "before", client.write(producer, topic, numbered(0, 3, timestamp=PAST))
    side.produce(topic, batch_of([record], (witness, 0, 0)))
    side.expire_producers(topic)
    side.produce(topic, batch_of([record], (side.new_producer(), 0, 0)))
    yield "a gap shows that producers are forgotten", side.produce(topic, batch_of([record], (witness, 0, 9))) == 5
    for start in 3, 6:
        yield f"from {start}", client.write(producer, topic, numbered(start, start + 3))
    yield "read", numbers(read(side, client, topic))


def assignments(members, count):
    """Waits until the members have divided `count` partitions among themselves."""

    def divided():
        shares = [member.poll().partitions for member in members]
        return all(shares) and sorted(it for share in shares for it in share) == list(range(count)) and shares

    return wait_until(divided, f"{count} partitions to be assigned")


def added_partitions(side, client, topic):
    side.prepare(topic)
    member = client.join(topic)
    client.write(client.producer(), topic, numbered(0, 2))
    yield "before", numbers(member.receive(2))
    yield "grow", side.grow(topic, 3)
    yield "assigned", assignments([member], 3)
    yield "write", client.write(client.producer(), topic, numbered(2, 4, partition=2))
    wait_until(lambda: 3 in numbers(member.poll().records), "the new records")
    yield "read", [it[:4] for it in member.records if it.partition == 2]
    yield "shared", sorted(map(len, assignments([member, client.join(topic)], 3)))


def static_members(side, client, topic):
    side.prepare(topic, partitions=2)
    leader = client.join(topic, "a")
    assignments([leader], 2)
    follower = client.join(topic, "b")
    yield "assigned", assignments([leader, follower], 2)
    leader.close()
    yield "while the leader is away", side.group(topic)
    leader = client.join(topic, "a")
    yield "after its restart", assignments([leader, follower], 2)
    side.grow(topic, 4)
    yield "with added partitions", assignments([leader, follower], 4)
    yield "with a second b", assignments([leader, client.join(topic, "b")], 4)
    yield "the first b", wait_until(lambda: follower.poll().error, "the first b to be fenced")


def write_each(side, client, topic, cases):
    """Writes each record alone, and reads those that were accepted."""
    producer, accepted = client.producer(), []
    for label, record in cases.items():
        [outcome] = client.write(producer, topic, [record])
        yield label, outcome if isinstance(outcome, str) else "stored"
        if not isinstance(outcome, str):
            accepted.append((record.get("key"), record["value"], record.get("headers", [])))
    yield "are read as written", [(it.key, it.value, it.headers) for it in read(side, client, topic)] == accepted


def large_records(side, client, topic):
    sizes = {
        None: [1_040_000, 1_100_000],
        2000: [1900, 2000],
        2 << 20: [2_090_000, 2 << 20],
        10 << 20: [3 << 20, 5 << 20],
    }
    for limit, (small, large) in sizes.items():
        name = f"{topic}-{limit}"
        side.prepare(name, settings=limit and {"max.message.bytes": str(limit)})
        cases = {f"{size} bytes, limit {limit}": {"value": "x" * size} for size in (small, large, 1)}
        yield from write_each(side, client, name, cases)


def large_headers(side, client, topic):
    side.prepare(topic)
    cases = {
        "a stack trace": [["before", "1"], ["kafka_dlt-exception-stacktrace", "at Handler\n" * 9000], ["after", "2"]],
        "1000 headers": [[f"h{number}", str(number)] for number in range(1000)],
        "one name 100 times": [["attempt", str(number)] for number in range(100)],
        "a long name": [["n" * 5000, "v"]],
        "an empty value": [["empty", ""]],
        "as large as a record": [["large", "x" * 1_000_000]],
        "larger than a record": [["large", "x" * 1_500_000]],
    }
    records = {label: {"key": "k", "value": "v", "headers": headers} for label, headers in cases.items()}
    yield from write_each(side, client, topic, records)


def settings(side, client, topic):
    usual = {"max.message.bytes": "1048576", "compression.type": "snappy", "remote.storage.enable": "false"}
    compacted = {"cleanup.policy": "compact", "retention.ms": "3600000", "min.cleanable.dirty.ratio": "0.01"}
    forever = {"retention.ms": "-1", "retention.bytes": "-1", "segment.bytes": "104857600", "min.insync.replicas": "1"}
    for label, given in {"none": {}, "usual": usual, "compacted": compacted, "forever": forever}.items():
        name = f"{topic}-{label}"
        yield f"create {label}", client.call("create", name, settings=given)
        side.settle()
        yield f"{label} reads back", client.call("overrides", name) == given
        change = {"cleanup.policy": given.get("cleanup.policy", "delete"), "segment.ms": "600000"}
        yield f"alter {label}", client.call("alter", name, settings=change)
        side.settle()
        yield f"{label} after the change", client.call("overrides", name)
    for wrong in {"no.such.setting": "1"}, {"retention.ms": "soon"}:
        yield f"create with {wrong}", client.call("create", topic, settings=wrong)


def look_ups_by_time(side, client, topic):
    side.prepare(topic)
    producer = client.producer()
    for batch in [10, 20, 30], [25, 5], [60, 40, 60], [70]:
        client.write(producer, topic, [{"value": "v", "timestamp": PAST + it} for it in batch])
    for delay in -DAY_MS, 5, 10, 11, 25, 31, 40, 60, 61, 70, 71, 3 * DAY_MS:
        yield f"at {delay}", client.call("offset_at", topic, time=PAST + delay)
    yield "timestamps", [it.timestamp - PAST for it in read(side, client, topic)]
    for label, fields in ("microseconds", {"timestamp": PAST * 1000}), ("the next record", {}):
        [outcome] = client.write(producer, topic, [{"value": "v"} | fields])
        yield label, outcome if isinstance(outcome, str) else "stored"


def append_time(side, client, topic):
    side.prepare(topic, settings={"message.timestamp.type": "LogAppendTime"})
    yield "write", client.write(client.producer(), topic, numbered(0, 2, timestamp=PAST))
    first, _ = read(side, client, topic)
    yield "has the broker's time", first.timestamp > PAST + DAY_MS
    yield "is found by it", client.call("offset_at", topic, time=first.timestamp) == 0


@each_library
@pytest.mark.parametrize(
    "scenario",
    [
        stall,
        leader_changes,
        recreated_topic,
        added_partitions,
        large_records,
        large_headers,
        settings,
        look_ups_by_time,
        append_time,
    ],
)
def test_scenario(compare, scenario, library):
    compare(scenario, library)


@each_library
@pytest.mark.parametrize(("idempotent", "acks"), [(True, -1), (False, -1), (False, 0)])
def test_quota(compare, library, idempotent, acks):
    compare(quota, library, idempotent=idempotent, acks=acks)


@each_library
def test_expired_producer(compare, own_brokers, library):
    brokers = own_brokers(node_count=1)
    brokers.token = brokers.issue(role="admin", ttl="30d")
    compare(expired_producer, library, brokers)


@pytest.mark.parametrize("library", ["java", "librdkafka"])
def test_static_members(compare, library):
    """KafkaJS has none."""
    compare(static_members, library)
