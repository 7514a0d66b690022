"""Publishing and reading."""

import itertools
import json
import threading
from collections import Counter
from datetime import UTC, datetime, timedelta
from typing import Any

import numpy
import pytest

from arqonbus import BusClient, BusError, Change, Closed, Invalid, NotFound, new_event

RECORDS = numpy.array([(1, "x")], dtype=[("Offset", "<i2"), ("name", object)])


def read(bus: BusClient, topic: str, **options: Any) -> list[bytes]:
    with bus.consume(topic, stop_at_end=True, **options) as events:
        return [event.payload for event in events]


@pytest.mark.parametrize(
    ("payload", "written"),
    [
        (b"\x00\xff", b"\x00\xff"),
        (bytearray(b"ab"), b"ab"),
        (memoryview(b"abcd")[::2], b"ac"),
        (numpy.arange(3, dtype="<i2"), b"\0\0\1\0\2\0"),
        (numpy.arange(4, dtype="<i2").reshape(2, 2).T, b"\0\0\2\0\1\0\3\0"),
        ("größe", "größe".encode()),
        ({"a": 1, "b": [None, True]}, b'{"a":1,"b":[null,true]}'),
        ([numpy.int64(7), numpy.arange(2)], b"[7,[0,1]]"),
        (RECORDS[["Offset"]].astype([("Offset", "<i2")]), b"\1\0"),
        (numpy.array([1j], dtype="<c8"), b"\0\0\0\0\0\0\x80?"),
    ],
)
def test_a_payload_is_written_as_a_reader_expects(bus: BusClient, topic: str, payload: Any, written: bytes) -> None:
    bus.publish(topic, payload)
    assert read(bus, topic) == [written]


@pytest.mark.parametrize(
    "payload",
    [
        {"a": object()},
        {"a": iter([1])},
        {(1, 2): 3},
        17,
        None,
        numpy.float64(1.5),
        numpy.int32(17),
        numpy.array([1, "x"], dtype=object),
        RECORDS,
        RECORDS[0],
    ],
)
def test_unsupported_payload_is_rejected(bus: BusClient, topic: str, payload: Any) -> None:
    with pytest.raises(Invalid, match=r"^payload ") as rejected:
        bus.publish(topic, payload)
    assert (rejected.value.code, rejected.value.field, rejected.value.retryable) == ("INVALID", "payload", False)
    assert read(bus, topic) == []


def test_encoding_error_names_its_path() -> None:
    with pytest.raises(Invalid, match=r"at x\.y\[3\]: "):
        new_event({"w": 1.0, "x": {"y": numpy.array([0.0, 1.0, 2.0, object()])}})


@pytest.mark.parametrize("key", [17, 0, numpy.int64(17), 1.5, ["ada"]])
def test_a_key_is_text_or_bytes(key: Any) -> None:
    with pytest.raises(Invalid, match="key is .* must be str or bytes"):
        new_event(b"", key=key)


def test_event_round_trips(bus: BusClient, topic: str) -> None:
    before = datetime.now(UTC) - timedelta(minutes=1)
    receipt = bus.publish(topic, {"x": 1}, schema="test.point.v1", key="ada", headers={"unit": "mm"})
    assert (receipt.topic, receipt.offset, receipt.duplicate) == (topic, 0, False)
    with bus.consume(topic, start=before) as events:
        event = events.next()
    assert event is not None
    assert (event.json(), event.text()) == ({"x": 1}, '{"x":1}')
    assert (event.schema, event.key, event.headers) == ("test.point.v1", b"ada", {"unit": "mm"})
    assert (event.topic, event.offset, event.time_ms) == (topic, receipt.offset, receipt.time_ms)


def test_many_events_keep_their_order(bus: BusClient, topic: str) -> None:
    numbers = [str(number).encode() for number in range(5_000)]
    receipts = bus.publish_many(topic, numbers)
    assert [receipt.offset for receipt in receipts] == list(range(5_000))
    deliveries = [bus.send(topic, b"late") for _ in range(10)]
    bus.flush()
    assert [delivery.wait().offset for delivery in deliveries] == list(range(5_000, 5_010))
    assert read(bus, topic) == numbers + [b"late"] * 10


def test_an_event_with_an_id_is_written_once(bus: BusClient, topic: str) -> None:
    event = new_event(b"once", event_id=bytes.fromhex("0190a3c0c0de7000800000000000002a"))
    assert len({receipt.offset for receipt in bus.publish_many(topic, [event, event])}) == 1
    assert read(bus, topic) == [b"once"]


def test_consumer_resumes_from_a_saved_position(bus: BusClient, topic: str) -> None:
    bus.publish_many(topic, [b"0", b"1", b"2", b"3"])
    with bus.consume(topic) as events:
        assert [event.payload for event in itertools.islice(events, 2)] == [b"0", b"1"]
        position = events.position
    assert events.position == position, "the position is available after close"
    assert read(bus, topic, start=position) == [b"2", b"3"]
    assert read(bus, topic, start=3) == [b"3"]
    with bus.consume(topic, start="latest") as events:
        assert events.next(timeout=0.05) is None
        assert events.position.endswith(":4")
        bus.publish(topic, b"4")
        assert events.position.endswith(":4"), "the event is not taken yet"
        event = events.next()
        assert event is not None
        assert event.payload == b"4"
        assert events.position.endswith(":5")
    with pytest.raises(Invalid, match="position in"):
        bus.consume("other.events", start=position)


def test_group_members_share_partitions(bus: BusClient) -> None:
    topic = "shared.events"
    bus.create_topic(topic, partitions=4)
    bus.publish_many(topic, [new_event(str(number), key=str(number)) for number in range(100)])
    changes: list[Change] = []
    seen: Counter[bytes] = Counter()
    with bus.consume(topic, group="readers", on_change=changes.append) as first:
        while len(seen) < 100:
            event = first.next()
            assert event is not None
            seen[event.payload] += 1
        assert first.partitions == {0, 1, 2, 3}
        first.commit()
        with bus.consume(topic, group="readers") as second:
            while not second.partitions:
                first.next(timeout=0.01)
                second.next(timeout=0.01)
            with pytest.raises(Invalid, match="partition"):
                first.seek(next(iter(second.partitions)), 0)
            assert not first.partitions & second.partitions
        again = next(iter(first.partitions))
        first.seek(again, 0)
        event = first.next()
        assert event is not None
        assert (event.partition, event.offset) == (again, 0)
    assert set(seen.values()) == {1}
    assert [change.kind for change in changes][:2] == ["assigned", "revoked"]


def test_commit_covers_only_returned_events(bus: BusClient, topic: str) -> None:
    with bus.consume(topic, group="one", commit_interval=None) as events:
        assert events.next(timeout=0.5) is None
        bus.publish_many(topic, [b"0", b"1"])
        event = events.next()
        assert event is not None
        assert event.payload == b"0"
        # Prefetch the next event without taking it.
        ready = events._core.ready().wait()
        assert ready
        events.commit()
    with bus.consume(topic, group="one") as events:
        event = events.next()
        assert event is not None
        assert event.payload == b"1"


def test_a_commit_does_not_wait_for_events(bus: BusClient, topic: str) -> None:
    bus.publish(topic, b"0")
    with bus.consume(topic, group="busy") as events:
        assert events.next() is not None
        reader = threading.Thread(target=events.next)
        reader.start()
        events.commit()
        assert events.position.endswith(":1")
        bus.publish(topic, b"1")
        reader.join(10)
        assert not reader.is_alive()


def test_errors_have_a_code_and_a_field(bus: BusClient) -> None:
    with pytest.raises(NotFound) as unknown:
        bus.publish("nowhere.events", b"")
    assert (unknown.value.code, unknown.value.retryable) == ("TARGET_NOT_FOUND", False)
    assert isinstance(unknown.value, LookupError)
    with pytest.raises(Invalid, match="no spaces") as rejected:
        bus.publish("no spaces", b"")
    assert rejected.value.field == "topic"
    with pytest.raises(TypeError, match="shema"):
        bus.publish("some.events", b"", shema="x.y.v1")  # type: ignore[call-arg]


def test_closed_client_raises_closed(bus: BusClient, topic: str) -> None:
    events = bus.consume(topic)
    reader = threading.Thread(target=lambda: list(events))
    reader.start()
    bus.close()
    reader.join(10)
    assert not reader.is_alive()
    for call in (lambda: bus.publish(topic, b""), lambda: bus.consume(topic), lambda: bus.describe_topic(topic)):
        with pytest.raises(Closed, match="the client is closed"):
            call()
    bus.close()


def test_dict_payload_is_valid_json(bus: BusClient, topic: str) -> None:
    document = {"text": 'ä"\n', "deep": [{"n": 1.5}], "none": None}
    bus.publish(topic, document)
    assert [json.loads(payload) for payload in read(bus, topic)] == [document]


def test_an_existing_topic_must_meet_the_stated_options(bus: BusClient, topic: str) -> None:
    name, day = f"day-{topic}", 86_400
    bus.create_topic(name, retention=day)
    bus.create_topic(name)
    bus.create_topic(name, retention=day / 2)
    with pytest.raises(BusError, match="exists with retention"):
        bus.create_topic(name, retention=7 * day)
    with pytest.raises(BusError, match="exists with compression none, not zstd"):
        bus.create_topic(name, compression="zstd")
