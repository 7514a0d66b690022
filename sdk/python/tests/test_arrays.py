"""Arrays keep their dtype and shape, and their payload stays the raw elements."""

import array
import asyncio
import ctypes
import sys
from types import SimpleNamespace
from typing import Any

import numpy
import pytest

from arqonbus import AsyncBusClient, BusClient, Invalid
from arqonbus.testing import LocalBus

MATRIX = numpy.arange(6, dtype="<f4").reshape(2, 3)
PADDED = numpy.dtype([("id", "u1"), ("point", "<f8", (2,))], align=True)


def test_arrays_come_back_as_they_were_sent(bus: BusClient, topic: str) -> None:
    cases: list[tuple[Any, str, str]] = [
        (MATRIX, "<f4", "2,3"),
        (numpy.asfortranarray(MATRIX), "<f4", "2,3"),
        (MATRIX[::-1, ::2], "<f4", "2,2"),
        (numpy.array(1.5), "<f8", ""),
        (numpy.empty((0, 3), "<i8"), "<i8", "0,3"),
        (numpy.array([1, 2], ">u2"), ">u2", "2"),
        (numpy.array([1, 2], "u1"), "|u1", "2"),
        (numpy.array([True, False]), "|b1", "2"),
        (numpy.array([1j], "<c8"), "<c8", "1"),
        (numpy.array([0.5], "<f2"), "<f2", "1"),
        (numpy.array(["é", "abc"]), "<U3", "2"),
        (numpy.ones(2, PADDED), "|V24", "2"),
        (array.array("f", [0.5, 2]), "<f4", "2"),
        (array.array("B", [7]), "|u1", "1"),
        (memoryview(bytes(range(24))).cast("i", (2, 3)), "<i4", "2,3"),
        ((ctypes.c_double * 2)(1, 2), "<f8", "2"),
    ]
    bus.publish_many(topic, [sent for sent, _, _ in cases])
    for event, (sent, dtype, shape) in zip(bus.consume(topic, stop_at_end=True), cases, strict=True):
        assert event.payload == memoryview(sent).tobytes()
        assert (event.headers["arqonbus-dtype"], event.headers["arqonbus-shape"]) == (dtype, shape)
        numpy.testing.assert_array_equal(event.array(), numpy.asarray(sent), strict=True)
        assert event.array().flags.writeable


def test_plain_bytes_have_no_array_headers(bus: BusClient, topic: str) -> None:
    bus.publish_many(topic, [b"ab", bytearray(b"ab"), memoryview(b"ab"), "ab", [1, 2]])
    events = list(bus.consume(topic, stop_at_end=True))
    assert [event.headers for event in events] == [{}] * 5
    with pytest.raises(Invalid, match="arqonbus-dtype is missing"):
        events[0].array()


def test_copied_headers_do_not_mislabel_another_payload(bus: BusClient, topic: str) -> None:
    copied = {"arqonbus-dtype": "<f4", "arqonbus-shape": "2,3", "unit": "mm"}
    payloads: list[Any] = [MATRIX.tobytes(), numpy.zeros(1, "u1"), b"short", "x" * MATRIX.nbytes, {"sum": 15}]
    for payload in payloads:
        bus.publish(topic, payload, headers=copied)
    assert [event.headers for event in bus.consume(topic, stop_at_end=True)] == [
        copied,
        {"arqonbus-dtype": "|u1", "arqonbus-shape": "1", "unit": "mm"},
        *[{"unit": "mm"}] * 3,
    ]


@pytest.mark.parametrize("fields", ["[('a', 'O')]", "__import__('os')", "[(", "[('a', '<f4')]", "7"])
def test_malformed_fields_are_refused(bus: BusClient, topic: str, fields: str) -> None:
    bus.publish(topic, bytes(8), headers={"arqonbus-dtype": "|V8", "arqonbus-shape": "1", "arqonbus-fields": fields})
    (event,) = bus.consume(topic, stop_at_end=True)
    with pytest.raises(Invalid, match="payload of 8 bytes is not an array"):
        event.array()


def test_a_tensor_is_sent_as_its_array(bus: BusClient, topic: str, monkeypatch: pytest.MonkeyPatch) -> None:
    class Tensor:
        """Imitates a torch tensor that requires a gradient."""

        def numpy(self, *, force: bool = False) -> Any:
            if not force:
                raise RuntimeError("requires grad")
            return MATRIX

    monkeypatch.setitem(sys.modules, "torch", SimpleNamespace(Tensor=Tensor))
    bus.publish(topic, Tensor())
    (event,) = bus.consume(topic, stop_at_end=True)
    numpy.testing.assert_array_equal(event.array(), MATRIX, strict=True)


def test_an_array_as_an_artifact(bus: BusClient, jobs: str, local_bus: LocalBus) -> None:
    sent = numpy.asfortranarray(MATRIX)
    numpy.testing.assert_array_equal(bus.get_array(bus.put_array(jobs, sent)), sent, strict=True)
    raw = bus.put_artifact(jobs, sent)
    assert bus.get_artifact(raw) == MATRIX.tobytes()
    with pytest.raises(Invalid, match="put_array"):
        bus.get_array(raw)
    with pytest.raises(Invalid, match="^array cannot be stored"):
        bus.put_array(jobs, numpy.array([None]))

    async def round_trip() -> Any:
        async with await AsyncBusClient.connect(local_bus.url, token=local_bus.token) as own:
            return await own.get_array(await own.put_array(jobs, sent))

    numpy.testing.assert_array_equal(asyncio.run(round_trip()), sent, strict=True)
