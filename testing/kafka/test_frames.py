"""Requests that no client library sends, written byte by byte."""

import gzip
import re
import socket
import struct
from contextlib import suppress
from pathlib import Path

import pytest
from clients import result, settings_of
from cluster import TIMEOUT
from confluent_kafka import KafkaError
from confluent_kafka.admin import NewTopic
from kafka.record.util import calc_crc32c

PRODUCE, METADATA, FIND_COORDINATOR, JOIN_GROUP, SASL_HANDSHAKE, API_VERSIONS, SASL_AUTHENTICATE = (
    0,
    3,
    10,
    11,
    17,
    18,
    36,
)
INT_MAX = struct.pack(">i", 2**31 - 1)
RECORD = b"\x0e\0\0\0\x01\x02a\0"


def string(text):
    return struct.pack(">h", len(text)) + text.encode()


def sized(data):
    return struct.pack(">i", len(data)) + data


def frame(key, version, body=b"", client="test"):
    return sized(struct.pack(">hhi", key, version, 1) + string(client) + body)


def call(connection, *request):
    connection.sendall(frame(*request))
    with connection.makefile("rb") as stream:
        return stream.read(*struct.unpack(">i", stream.read(4)))[4:]


def assert_closes(connection, data):
    # Shorter than the listener's own timeouts, which would close the connection too.
    connection.settimeout(4)
    with suppress(ConnectionError):
        connection.sendall(data)
        assert connection.recv(1) == b""


def batch(records, codec=0, count=1, producer=(-1, -1, -1)):
    checked = struct.pack(">hiqqqhii", codec, count - 1, 0, 0, *producer, count) + records
    return bytes(8) + sized(struct.pack(">ibI", -1, 2, calc_crc32c(checked)) + checked)


@pytest.fixture
def dial(brokers, stack):
    def dial(token=None, node=1):
        connection = stack.enter_context(socket.create_connection(brokers.addresses[node - 1].split(":"), TIMEOUT))
        if token:
            assert call(connection, SASL_HANDSHAKE, 1, string("PLAIN"))[:2] == bytes(2)
            assert call(connection, SASL_AUTHENTICATE, 0, sized(f"\0token\0{token}".encode()))[:2] == bytes(2)
        return connection

    return dial


MALFORMED = {
    "huge frame": INT_MAX,
    "negative size": b"\xff" * 4,
    "empty frame": bytes(4),
    "HTTP": b"GET / HTTP/1.1\r\n\r\n",
    "unknown API": frame(999, 0),
    "unknown version": frame(METADATA, 99),
    "huge array": frame(METADATA, 1, INT_MAX),
    "huge byte string": frame(SASL_AUTHENTICATE, 0, INT_MAX),
    "truncated string": frame(SASL_HANDSHAKE, 1, string("PLAIN")[:-1]),
    "endless varint": frame(METADATA, 9, b"\xff" * 20),
}


@pytest.mark.parametrize("is_authenticated", [False, True])
@pytest.mark.parametrize("case", MALFORMED)
def test_a_malformed_frame_closes_only_its_connection(brokers, dial, case, is_authenticated):
    other = dial(brokers.token)
    assert_closes(dial(brokers.token if is_authenticated else None), MALFORMED[case])
    assert call(other, API_VERSIONS, 0)[:2] == bytes(2)


def test_metadata_and_large_frames_need_authentication(dial):
    assert_closes(dial(), frame(METADATA, 0, bytes(4)))
    assert_closes(dial(), struct.pack(">i", 1_000_000))


@pytest.fixture
def leader(kafka, name):
    """Creates a topic with one record. With one replica, its leader cannot change."""
    result(kafka.admin.create_topics([NewTopic(name, 1, 1)]))
    kafka.write(name, b"first")
    [leader] = kafka.admin.list_topics(name, TIMEOUT).topics[name].partitions[0].replicas
    return leader


@pytest.fixture
def produce(brokers, dial, name, leader):
    def produce(records):
        body = struct.pack(">hhii", -1, -1, 30_000, 1) + string(name) + struct.pack(">ii", 1, 0) + sized(records)
        return struct.unpack_from(">hq", call(connection, PRODUCE, 3, body), 14 + len(name))

    connection = dial(brokers.token, leader)
    return produce


def test_a_gap_is_reported_only_if_the_retry_does_not_fill_it(produce):
    def send(*sequences):
        return [produce(batch(RECORD, producer=(9, 0, sequence))) for sequence in sequences]

    retry, gap = (KafkaError.NOT_ENOUGH_REPLICAS, -1), (KafkaError.OUT_OF_ORDER_SEQUENCE_NUMBER, -1)
    assert send(1) == [retry]
    assert send(0, 2, 3) == [(0, 1), retry, retry]
    assert send(0, 1, 2, 3) == [(0, 1), (0, 2), (0, 3), (0, 4)]
    assert send(5, 6, 5, 6) == [retry, retry, gap, gap]


def test_bad_batches_and_a_compression_bomb_are_refused(brokers, leader, produce):
    def peak_size():
        status = Path(f"/proc/{brokers.nodes[leader - 1].pid}/status").read_text()
        return int(re.search(r"VmHWM:\s*(\d+)", status)[1]) << 10

    before = peak_size()
    assert produce(batch(gzip.compress(bytes(8 << 20)) * 64, codec=1)) == (KafkaError.MSG_SIZE_TOO_LARGE, -1)
    for bad in batch(RECORD)[:-2] + b"b\0", batch(RECORD[:-1]), batch(RECORD, count=2**31 - 1), batch(RECORD, codec=4):
        code, offset = produce(bad)
        assert code > 0 and offset == -1
    assert peak_size() - before < 64 << 20
    assert produce(batch(RECORD)) == (0, 1)


def test_a_group_without_topics_needs_its_own_permission(brokers, dial, group):
    def join(permission):
        token = brokers.issue(permission)
        _, coordinator = struct.unpack_from(">hi", call(dial(token), FIND_COORDINATOR, 0, string(group)))
        protocols = struct.pack(">i", 1) + string("default") + sized(b"")
        body = string(group) + struct.pack(">i", 10_000) + string("") + string("connect") + protocols
        return int.from_bytes(call(dial(token, coordinator), JOIN_GROUP, 0, body)[:2])

    assert join("subscribe:groups/other") == KafkaError.GROUP_AUTHORIZATION_FAILED
    assert join(f"subscribe:groups/{group}") == 0


@pytest.mark.parametrize("replica_count", [2, 3])
def test_every_broker_names_the_leader_of_a_new_topic(kafka, brokers, dial, name, replica_count):
    """A broker may have no replica, or one that has not heard from the leader yet."""
    connections = [dial(brokers.token, node) for node in (1, 2, 3)]
    # Successive topics are placed on different nodes.
    for topic in (f"{name}-{number}" for number in range(3)):
        result(kafka.admin.create_topics([NewTopic(topic, 1, replica_count)]))
        for connection in connections:
            response = call(connection, METADATA, 0, struct.pack(">i", 1) + string(topic))
            _, code, _, leader = struct.unpack_from(">ihii", response.partition(string(topic))[2])
            assert code == 0 and leader in (1, 2, 3)


@pytest.mark.parametrize(("client", "retention"), [("a->b|c|replication-target-admin", "-1"), ("other", "604800000")])
def test_only_mirror_makers_deletion_carries_the_default_of_its_source(kafka, brokers, dial, topic, client, retention):
    deletions = string("cleanup.policy") + b"\1" + string("delete") + string("retention.ms") + b"\1" + string("-1")
    body = struct.pack(">ib", 1, 2) + string(topic) + struct.pack(">i", 2) + deletions + b"\0"
    incremental_alter_configs = 44
    for node in 1, 2, 3:
        assert call(dial(brokers.token, node), incremental_alter_configs, 0, body, client)[8:10] == bytes(2)
    assert settings_of(kafka, topic)["retention.ms"] == retention
