"""A dependency-free ArqonBus client, written from docs/reference/protocol.md and docs/reference/format.md.

    client = Client(["127.0.0.1:7700"], token)
    Producer(client, "greetings").publish([b"hello"])
    for event in client.read("greetings"):
        print(event.offset, event.payload)

Both survive node failures: each event is written exactly once, and read once and in order. A client is not
thread-safe, so use one per thread.
"""

import argparse
import ipaddress
import os
import socket
import ssl
import struct
import sys
import time
import uuid
import zlib
from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

RESPONSE_TIMEOUT_SECONDS = 10.0  # a node that is silent for this long is considered dead
RETRY_TIMEOUT_SECONDS = 60.0  # retries stop after this time, and the error is raised
WAIT_MS = 5_000  # how long a fetch waits for new events

# Field numbers of Frame, and error codes, from frame.proto.
HELLO, ERROR, PRODUCE, PRODUCED, FETCH, DESCRIBE_TOPIC, TOPIC_DESCRIPTION, PING = 2, 4, 5, 6, 7, 9, 10, 18
RATE_LIMIT_EXCEEDED, NOT_LEADER, STORAGE_FULL, DUPLICATE, UNKNOWN_OUTCOME, OVERLOADED, TOPIC_FULL = (
    4,
    7,
    8,
    10,
    16,
    17,
    18,
)
# Transient errors: the request is retried, on another node if necessary.
RETRYABLE = {RATE_LIMIT_EXCEEDED, NOT_LEADER, STORAGE_FULL, UNKNOWN_OUTCOME, OVERLOADED, TOPIC_FULL}

# Batch header: magic, version, kind, compression, flags | sizes, count, checksums, epoch | producer | sequence, time,
# base offset and other broker-assigned fields | reserved. The checksum of these bytes follows.
HEADER = struct.Struct("<4s4B8I16s6Q20x")
HEADER_SIZE = HEADER.size + 4
# Record header: size of the rest, type, flags, schema size, key size, header count, extension size, id.
RECORD = struct.Struct("<I2B3HI16s")


def varint(value: int) -> bytes:
    """Encodes a protobuf varint: seven bits per byte, lowest first."""
    return bytes([value]) if value < 128 else bytes([value & 127 | 128]) + varint(value >> 7)


def encode(fields: Mapping[int, int | str | bytes]) -> bytes:
    """Encodes a protobuf message."""
    out = b""
    for number, value in fields.items():
        if isinstance(value, int):
            out += varint(number << 3) + varint(value)
        else:
            data = value.encode() if isinstance(value, str) else value
            out += varint(number << 3 | 2) + varint(len(data)) + data
    return out


class Message:
    """A decoded protobuf message. Varint fields are numbers, and all others are bytes."""

    def __init__(self, data: bytes) -> None:
        self.data, self.numbers, self.parts = data, dict[int, int](), dict[int, list[bytes]]()
        while self.data:
            tag = self.varint()
            if tag & 7 == 0:
                self.numbers[tag >> 3] = self.varint()
            else:
                # Later protocol versions may add fixed-size fields.
                size = {1: 8, 5: 4}.get(tag & 7) or self.varint()
                self.parts.setdefault(tag >> 3, []).append(self.data[:size])
                self.data = self.data[size:]

    def varint(self) -> int:
        size = next(at for at, byte in enumerate(self.data, 1) if byte < 128)
        taken, self.data = self.data[:size], self.data[size:]
        return sum((byte & 127) << 7 * at for at, byte in enumerate(taken))

    def number(self, field: int) -> int:
        return self.numbers.get(field, 0)

    def text(self, field: int) -> str:
        return self.parts.get(field, [b""])[-1].decode()

    def messages(self, field: int) -> list["Message"]:
        return [Message(part) for part in self.parts.get(field, [])]


class BrokerError(Exception):
    """An error response from the broker."""

    def __init__(self, error: Message) -> None:
        super().__init__(f"{error.text(2)} (code {error.number(1)})")
        self.code, self.field, self.retry_after_ms = error.number(1), error.text(3), error.number(4)
        self.leader, self.duplicates = error.text(5), error.messages(6)


class Event(NamedTuple):
    """An event read from a partition."""

    offset: int
    time_ms: int
    key: bytes
    payload: bytes


class Connection:
    """One connection to a node, with one request at a time."""

    def __init__(self, address: str, token: str, tls: ssl.SSLContext | None) -> None:
        host, _, port = address.rpartition(":")
        host = host.strip("[]")
        self.socket = socket.create_connection((host, int(port)), RESPONSE_TIMEOUT_SECONDS)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_hostname=host)
        elif not ipaddress.ip_address(self.socket.getpeername()[0]).is_loopback:
            self.socket.close()
            raise ValueError(f"{address} is another machine, and the token would go there unencrypted; set ARQON_CA")
        welcome, _ = self.call(HELLO, {1: 1, 2: token, 3: "python-client"})
        for error in welcome.messages(ERROR):
            raise BrokerError(error)

    def call(self, kind: int, request: Mapping[int, int | str | bytes], body: bytes = b"") -> tuple[Message, bytes]:
        """Sends a request and returns the response's header and body."""
        header = encode({1: 1, kind: encode(request)})
        self.socket.sendall(struct.pack("<II", 4 + len(header) + len(body), len(header)) + header + body)
        while True:
            size, header_size = struct.unpack("<II", self.receive(8))
            response, body = Message(self.receive(header_size)), self.receive(size - 4 - header_size)
            # Skip the pings that a node sends to an idle client.
            if PING not in response.parts:
                return response, body

    def receive(self, size: int) -> bytes:
        """Reads exactly `size` bytes."""
        received = bytearray()
        while len(received) < size:
            part = self.socket.recv(size - len(received))
            if not part:
                raise ConnectionError("the node closed the connection")
            received += part
        return bytes(received)


class Client:
    """Routes requests to partition leaders."""

    def __init__(self, servers: Sequence[str], token: str, ca_file: str | None = None) -> None:
        self.servers, self.token = list(servers), token
        self.tls = ssl.create_default_context(cafile=ca_file) if ca_file else None
        self.connections: dict[str, Connection] = {}
        self.leaders: dict[tuple[str, int], str] = {}

    def call(
        self, address: str, kind: int, request: Mapping[int, int | str | bytes], body: bytes
    ) -> tuple[Message, bytes]:
        """Sends a request to one node. A failed connection is discarded, since a late response may arrive on it."""
        connection = self.connections.pop(address, None) or Connection(address, self.token, self.tls)
        response, batches = connection.call(kind, request, body)
        self.connections[address] = connection
        for error in response.messages(ERROR):
            raise BrokerError(error)
        return response, batches

    def leader(self, topic: str, partition: int) -> str:
        """Returns the address of a partition's leader. Lookups rotate through the servers."""
        if (topic, partition) not in self.leaders:
            self.servers.append(self.servers.pop(0))
            response, _ = self.call(self.servers[-1], DESCRIBE_TOPIC, {1: topic}, b"")
            address = response.messages(TOPIC_DESCRIPTION)[0].messages(3)[partition].text(3)
            if not address:
                raise ConnectionError(f"{topic}/{partition} has no leader")
            self.leaders[topic, partition] = address
        return self.leaders[topic, partition]

    def call_leader(
        self, kind: int, topic: str, partition: int, fields: Mapping[int, int | str | bytes], body: bytes = b""
    ) -> tuple[Message, bytes]:
        """Sends a request with retries. Raises `BrokerError` for a permanent error, `OSError` after a long outage."""
        deadline = time.monotonic() + RETRY_TIMEOUT_SECONDS
        while True:
            delay, hint = 0.1, ""
            try:
                return self.call(self.leader(topic, partition), kind, {1: topic, 2: partition, **fields}, body)
            except BrokerError as error:
                if error.code not in RETRYABLE or error.field == "producer_epoch" or time.monotonic() > deadline:
                    raise
                delay, hint = max(delay, error.retry_after_ms / 1000), error.leader
            except OSError:
                if time.monotonic() > deadline:
                    raise
            self.leaders.pop((topic, partition), None)
            if hint:
                self.leaders[topic, partition] = hint
            time.sleep(delay)

    def read(self, topic: str, partition: int = 0, offset: int = 0) -> Iterator[Event]:
        """Yields a partition's events starting at `offset`, and waits for more at the end."""
        while True:
            _, batches = self.call_leader(FETCH, topic, partition, {3: offset, 5: WAIT_MS})
            for event in decode(batches):
                # The first batch may begin before the offset that was asked for.
                if event.offset >= offset:
                    offset = event.offset + 1
                    yield event


class Producer:
    """Writes to one partition. A batch is resent until its outcome is known, and the broker deduplicates it."""

    def __init__(self, client: Client, topic: str, partition: int = 0) -> None:
        self.client, self.topic, self.partition = client, topic, partition
        self.id = uuid.uuid4().bytes
        response, _ = client.call_leader(PRODUCE, topic, partition, {5: self.id})
        self.epoch, self.sequence = response.messages(PRODUCED)[0].number(4), 0
        self.pending: tuple[bytes, int] | None = None

    def publish(self, payloads: Sequence[bytes], key: bytes = b"") -> int:
        """Returns the offset of the first event, or -1 if the broker no longer knows it. After an `OSError` the
        outcome is unknown: call `flush` to keep retrying."""
        self.flush()
        self.pending = encode_batch(key, payloads, self.id, self.epoch, self.sequence), len(payloads)
        return self.flush()

    def flush(self) -> int:
        """Resends the pending batch, if there is one. `publish` does this first."""
        if not self.pending:
            return -1
        batch, count = self.pending
        try:
            response, _ = self.client.call_leader(PRODUCE, self.topic, self.partition, {}, batch)
            offset = response.messages(PRODUCED)[0].number(1)
        except BrokerError as error:
            if error.code not in RETRYABLE:
                self.pending = None
            if error.code != DUPLICATE:
                raise
            offset = error.duplicates[0].numbers.get(2, -1)
        self.pending = None
        self.sequence += count
        return offset


def encode_batch(key: bytes, payloads: Sequence[bytes], producer: bytes, epoch: int, sequence: int) -> bytes:
    """Encodes events without schema or headers. The broker fills in the zero fields at the end of the header."""
    records = b""
    for payload in payloads:
        id7 = (time.time_ns() // 1_000_000).to_bytes(6, "big") + b"\x70\x00\x80" + os.urandom(7)
        size = RECORD.size - 4 + len(key) + len(payload)
        records += RECORD.pack(size, 0, 0, 0, len(key), 0, 0, id7) + key + payload
    sizes = HEADER_SIZE + len(records), 0, len(records), len(payloads), zlib.crc32(records), 0, 0
    header = HEADER.pack(b"ARQB", 1, 1, 0, 0, *sizes, epoch, producer, sequence, 0, 0, 0, 0, 0)
    return header + struct.pack("<I", zlib.crc32(header)) + records


def decode(body: bytes) -> Iterator[Event]:
    """Yields the events of consecutive batches."""
    batches = memoryview(body)
    while batches:
        magic, version, _, compression, _, size, stamps_size, _, count, checksum, *rest = HEADER.unpack_from(batches)
        time_ms, base_offset = rest[5:7]
        records, batches = batches[HEADER_SIZE + stamps_size : size], batches[size:]
        if (magic, version, compression) != (b"ARQB", 1, 0) or zlib.crc32(records) != checksum:
            raise ValueError(f"the batch at offset {base_offset} is damaged, compressed or newer than this client")
        for offset in range(base_offset, base_offset + count):
            size, _, _, schema_size, key_size, header_count, extension_size, _ = RECORD.unpack_from(records)
            record, records = records[RECORD.size + schema_size : 4 + size], records[4 + size :]
            key, record = record[:key_size], record[key_size:]
            for _ in range(header_count):
                name_size, value_size = struct.unpack_from("<HI", record)
                record = record[6 + name_size + value_size :]
            yield Event(offset, time_ms, bytes(key), bytes(record[extension_size:]))


def main() -> None:
    """Publishes the lines of standard input, or prints the events of a topic."""
    parser = argparse.ArgumentParser(description=main.__doc__)
    parser.add_argument("action", choices=["publish", "read"])
    parser.add_argument("topic")
    arguments = parser.parse_args()
    client = Client(os.environ["ARQON_SERVER"].split(","), os.environ["ARQON_TOKEN"], os.environ.get("ARQON_CA"))
    if arguments.action == "read":
        for event in client.read(arguments.topic):
            print(event.offset, event.payload.decode(), flush=True)
    producer = Producer(client, arguments.topic)
    for line in sys.stdin.buffer:
        print(producer.publish([line.rstrip(b"\n")]), flush=True)


if __name__ == "__main__":
    main()
