"""Throttling, retries, forgotten producers and very large requests."""

import gzip
import socket
import struct
from concurrent.futures import ThreadPoolExecutor

import pytest
from brokers import ROOT, Brokers
from clients import result, send, values
from cluster import TIMEOUT, wait_until
from confluent_kafka import KafkaError, TopicPartition
from kafka.record.default_records import DefaultRecordBatchBuilder
from test_frames import (
    API_VERSIONS,
    PRODUCE,
    SASL_AUTHENTICATE,
    SASL_HANDSHAKE,
    assert_closes,
    call,
    frame,
    sized,
    string,
)
from test_frames import batch as raw_batch

RETRY = (KafkaError.NOT_ENOUGH_REPLICAS, -1)
UNKNOWN = (KafkaError.UNKNOWN_PRODUCER_ID, -1)
TOO_LARGE = (KafkaError.MSG_SIZE_TOO_LARGE, -1)


def batch(*payloads, sequence=None, time=1):
    producer = (-1, -1, -1) if sequence is None else (9, 0, sequence)
    builder = DefaultRecordBatchBuilder(2, 0, False, *producer, 1 << 30)
    for offset, payload in enumerate(payloads):
        builder.append(offset, time, None, payload, [])
    return bytes(builder.build())


class Connection:
    """Writes to the first partition of a topic."""

    def __init__(self, stack, address, token, topic):
        self.topic = topic
        self.socket = stack.enter_context(socket.create_connection(address.split(":"), TIMEOUT))
        call(self.socket, SASL_HANDSHAKE, 1, string("PLAIN"))
        assert call(self.socket, SASL_AUTHENTICATE, 0, sized(f"\0token\0{token}".encode()))[:2] == bytes(2)
        self.stream = stack.enter_context(self.socket.makefile("rb"))

    def request(self, *batches, acks=-1):
        start = struct.pack(">hhii", -1, acks, 60_000, 1) + string(self.topic) + struct.pack(">i", len(batches))
        return frame(PRODUCE, 3, start + b"".join(bytes(4) + sized(it) for it in batches))

    def send(self, *batches, acks=-1):
        """Pipelines one request for each batch."""
        self.socket.sendall(b"".join(self.request(it, acks=acks) for it in batches))

    def receive(self, count=1):
        """The code and offset of each batch in the next `count` responses."""
        responses = [self.stream.read(int.from_bytes(self.stream.read(4))) for _ in range(count)]
        return [
            it for response in responses for it in struct.iter_unpack(">4xhq8x", response[14 + len(self.topic) : -4])
        ]

    def produce(self, *batches):
        self.send(*batches)
        return self.receive(len(batches))


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    """A single node, so that no leader changes."""
    with Brokers() as brokers:
        yield brokers.start(tmp_path_factory.mktemp("producers"), node_count=1)


@pytest.fixture
def token(node, name):
    """Each test has a tenant of its own."""
    return node.issue(tenant=name, role="admin")


@pytest.fixture
def kafka(node, connect, token):
    return connect(node, token)


@pytest.fixture
def dial(node, stack, kafka, token, topic):
    """Connects to a topic that has one record."""
    kafka.write(topic, b"first")
    return lambda: Connection(stack, node.bootstrap, token, topic)


@pytest.fixture
def set_quota(node, name):
    def set_quota(kind, limit):
        node.run("quota", "set", "--tenant", name, f"--{kind}", str(limit))

    return set_quota


def overdraw(kafka, connection, set_quota):
    """Uses up the rate for a quarter of an hour. The topic then has 901 records."""
    set_quota("publish-events", 1)
    connection.send(batch(*[b""] * 900))
    wait_until(lambda: kafka.offset(connection.topic) == 901, "the batch above the rate")


@pytest.mark.parametrize("acks", [0, -1])
def test_a_rate_quota_holds_requests_in_order(kafka, topic, dial, set_quota, acks):
    overdraw(kafka, dial(), set_quota)
    connection = dial()
    payloads = [b"%d" % number for number in range(100)]
    connection.send(*map(batch, payloads), acks=acks)
    assert kafka.offset(topic) == 901
    set_quota("publish-events", 1_000_000)
    if acks:
        assert connection.receive(100) == [(0, offset) for offset in range(901, 1001)]
    assert values(kafka.read(topic, 100, 901)) == payloads


def test_a_held_request_is_dropped_if_its_client_gives_up(kafka, topic, dial, set_quota):
    overdraw(kafka, dial(), set_quota)
    connection = dial()
    connection.send(batch(b"retried"))
    connection.socket.shutdown(socket.SHUT_WR)
    assert connection.stream.read() == b""
    set_quota("publish-events", 1_000_000)
    assert dial().produce(batch(b"retried")) == [(0, 901)]


def test_held_requests_leave_the_memory_to_other_tenants(node, connect, kafka, topic, dial, set_quota):
    other = connect(node)
    other.create(topic)
    overdraw(kafka, dial(), set_quota)
    held = [dial() for _ in range(3)]
    request = held[0].request(bytes(15 << 20))
    for connection in held:
        connection.socket.sendall(request[:70_000])
    other.write(topic, bytes(500_000))
    # None was disconnected to free memory.
    for connection in held:
        connection.socket.setblocking(False)
        with pytest.raises(BlockingIOError):
            connection.socket.recv(1)


def test_backpressure_loses_nothing_without_acks(node, kafka, topic, dial, set_quota):
    set_quota("stored-bytes", 1)
    payloads = [b"%d" % number for number in range(100)]
    dial().send(*map(batch, payloads), acks=0)
    wait_until(lambda: node.gauge("arqon_quota_exceeded_total", topic) > 1, "a second attempt")
    set_quota("stored-bytes", "1GiB")
    assert values(kafka.read(topic, 100, 1)) == payloads


def test_batches_behind_a_blocked_one_keep_their_order(node, connect, stack, name):
    connect(node).create(name)
    connect(node).write(name, b"first")
    node.run("overseer", "add", ROOT / "shield/overseer/tests/policies/mask.wasm")
    node.run("overseer", "bind", "mask", name)
    connection = Connection(stack, node.bootstrap, node.token, name)
    outcomes = connection.produce(*[batch(b"a passport"), *[batch(b"other")] * 20] * 3)
    assert outcomes[::21] == [(KafkaError.POLICY_VIOLATION, -1)] * 3
    del outcomes[::21]
    assert outcomes == [(0, offset) for offset in range(1, 61)]


def test_a_full_queue_holds_batches_in_order(node, connect, stack, name):
    queue = f"{name}.jobs"
    node.run("topic", "create", queue, "--partitions=1", "--retention-bytes=1MiB", "--unworked-jobs=keep")
    kafka = connect(node)
    kafka.write(queue, b"first")
    connection = Connection(stack, node.bootstrap, node.token, queue)
    payloads = [b"%50000d" % number for number in range(400)]
    sent = stack.enter_context(ThreadPoolExecutor()).submit(connection.send, *map(batch, payloads), acks=0)
    wait_until(lambda: kafka.offset(queue) > 20, "the size limit")
    node.run("topic", "alter", queue, "--retention-bytes=0")
    sent.result(TIMEOUT)
    assert values(kafka.read(queue, 400, 1)) == payloads


def test_lasting_backpressure_is_reported(dial, set_quota):
    set_quota("stored-bytes", 1)
    connection = dial()
    assert connection.produce(batch(b"a"), batch(b"b")) == [(KafkaError.KAFKA_STORAGE_ERROR, -1)] * 2
    assert call(connection.socket, API_VERSIONS, 0)[:2] == bytes(2)


def test_a_retry_may_have_new_timestamps(kafka, topic, dial):
    connection = dial()
    assert connection.produce(*(batch(b"a", b"b", sequence=0, time=time) for time in (1, 2))) == [(0, 1)] * 2
    assert connection.produce(batch(b"a", b"b", sequence=0, time=3), batch(b"c", sequence=2)) == [(0, 1), (0, 3)]
    assert result(kafka.admin.delete_records([TopicPartition(topic, 0, 4)])).low_watermark == 4
    assert connection.produce(batch(b"c", sequence=2, time=4)) == [(0, 3)]


@pytest.mark.full
def test_a_redacted_retry_may_have_a_new_timestamp(node, connect, stack, name):
    connect(node).create(name)
    connect(node).write(name, b"first")
    node.run("overseer", "add", ROOT / "shield/overseer/tests/policies/mask.wasm")
    node.run("overseer", "bind", "mask", name)
    connection = Connection(stack, node.bootstrap, node.token, name)
    for time, (payload, offset) in enumerate([(b"card 12345678", 1), (b"card 12345678", 1), (b"other", 2)]):
        assert connection.produce(batch(payload, sequence=0, time=time)) == [(0, offset)]


def test_other_records_under_a_used_sequence_are_stored(kafka, topic, dial):
    connection = dial()
    assert connection.produce(batch(b"a", sequence=0)) == [(0, 1)]
    assert connection.produce(batch(b"b", sequence=0), batch(b"c", sequence=1)) == [(0, 2), (0, 3)]
    assert values(kafka.read(topic, 3, 1)) == [b"a", b"b", b"c"]


@pytest.mark.parametrize("first", [0, 7])
def test_an_unknown_producer_continues_with_its_oldest_batch(dial, first):
    """Its oldest batch has failed at the previous leader, so the later ones arrive first."""
    connection = dial()
    batches = [batch(b"", sequence=first + number) for number in range(3)]
    assert connection.produce(*batches[1:]) == [RETRY] * 2
    for _ in range(2):
        assert connection.produce(*batches) == [(0, 1), (0, 2), (0, 3)]


def test_a_connection_continues_in_a_recreated_topic_without_a_retry(kafka, topic, dial):
    connection = dial()
    assert connection.produce(batch(b"a", b"b", sequence=0)) == [(0, 1)]
    result(kafka.admin.delete_topics([topic]))
    kafka.create(topic)
    kafka.write(topic, b"first")
    assert connection.produce(batch(b"c", sequence=2), batch(b"d", sequence=3)) == [(0, 1), (0, 2)]


def test_a_producer_survives_a_recreated_topic(kafka, topic):
    producer = kafka.producer(enable_idempotence=True, batch_num_messages=2)
    send(producer, topic, {"value": b"old"})
    result(kafka.admin.delete_topics([topic]))
    kafka.create(topic)
    payloads = [b"%d" % number for number in range(30)]
    send(producer, topic, *({"value": it} for it in payloads))
    assert values(kafka.read_all(topic)) == payloads


def test_an_exclusive_queue_keeps_the_strict_checks(node, stack):
    with node.connect() as bus:
        bus.create_topic("rig.jobs", exclusive=True)
        bus.submit("rig.jobs", b"first")
    connection = Connection(stack, node.bootstrap, node.token, "rig.jobs")
    assert connection.produce(*[batch(b"pulse", sequence=7)] * 2) == [UNKNOWN] * 2
    assert connection.produce(batch(b"pulse", sequence=0)) == [(0, 1)]
    assert connection.produce(batch(b"pulse", sequence=0, time=2)) == [UNKNOWN]


def test_a_request_may_exceed_the_memory_for_frames(kafka, topic, dial):
    payload = bytes(range(256)) * 2_000
    connection = dial()
    connection.socket.sendall(connection.request(*[batch(payload)] * 20, bytes(90 << 20), batch(b"last")))
    assert connection.receive() == [*((0, offset) for offset in range(1, 21)), TOO_LARGE, (0, 21)]
    assert values(kafka.read(topic, 21, 1)) == [payload] * 20 + [b"last"]
    assert connection.produce(batch(b"next")) == [(0, 22)]
    assert_closes(connection.socket, struct.pack(">i", (100 << 20) + 1))
    assert_closes(dial().socket, frame(API_VERSIONS, 0, bytes(17 << 20)))


@pytest.mark.full
def test_a_request_may_decompress_to_more_than_the_memory_for_requests(dial):
    packed = raw_batch(gzip.compress(batch(bytes(1_000_000))[61:]), codec=1)
    connection = dial()
    connection.socket.sendall(connection.request(*[packed] * 70))
    assert connection.receive() == [(0, offset) for offset in range(1, 71)]


def test_a_malformed_request_stores_nothing(dial):
    connection = dial()
    assert_closes(connection.socket, sized(connection.request(batch(b"a"), bytes(100_000))[4:-1]))
    assert dial().produce(batch(b"b")) == [(0, 1)]
