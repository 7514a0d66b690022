"""Streams of numbered chunks."""

import asyncio

import numpy
import pytest

from arqonbus import (
    AsyncBusClient,
    BusClient,
    BusError,
    Closed,
    Invalid,
    StreamChunk,
    StreamEnd,
    StreamGap,
    StreamItem,
    StreamStart,
)
from arqonbus.testing import LocalBus


@pytest.fixture
def streams(bus: BusClient, topic: str) -> str:
    name = topic.replace(".events", ".streams")
    bus.create_topic(name)
    return name


def short(item: StreamItem) -> object:
    """An item without the fields that vary between runs."""
    return (item.number, item.payload) if isinstance(item, StreamChunk) else item


def test_reader_gets_chunks_and_gaps_in_order(bus: BusClient, streams: str) -> None:
    samples = numpy.arange(6, dtype="<i2")
    with bus.begin_stream(streams, "microphone", schema="lab.audio.v1", headers={"rate": "48000"}) as writer:
        assert [writer.write(samples), writer.write(samples[::2]), writer.write(memoryview(b"raw"))] == [0, 1, 2]
        writer.skip_to(5)
        assert writer.write(b"last") == 5
        assert writer.next_number == 6
    with bus.read_streams(streams, "microphone") as reader:
        items = list(reader)
    assert [short(item) for item in items] == [
        StreamStart("microphone", "lab.audio.v1", {"rate": "48000"}),
        (0, samples.tobytes()),
        (1, samples[::2].tobytes()),
        (2, b"raw"),
        StreamGap("microphone", 3, 5),
        (5, b"last"),
        StreamEnd("microphone", 6, None),
    ]


def test_exception_aborts_the_stream_with_a_reason(bus: BusClient, streams: str) -> None:
    with pytest.raises(OSError, match="unplugged"), bus.begin_stream(streams, "camera") as writer:
        writer.write(b"frame")
        raise OSError("unplugged")
    assert list(bus.read_streams(streams, "camera"))[-1] == StreamEnd("camera", 1, "OSError: unplugged")
    with pytest.raises(Closed):
        writer.write(b"too late")


def test_stream_resumes_after_its_writer_is_gone(local_bus: LocalBus, bus: BusClient, streams: str) -> None:
    with local_bus.connect() as before:
        before.begin_stream(streams, "trace").write(b"0")
    with bus.resume_stream(streams, "trace") as writer:
        assert writer.write(b"1") == 1
    items = [short(item) for item in bus.read_streams(streams, stop_at_end=True)]
    assert items == [StreamStart("trace", "", {}), (0, b"0"), (1, b"1"), StreamEnd("trace", 2, None)]
    with pytest.raises(Invalid, match="has ended"):
        bus.resume_stream(streams, "trace")


def test_second_writer_fences_the_first(bus: BusClient, streams: str) -> None:
    first = bus.begin_stream(streams, "both")
    with bus.begin_stream(streams, "both"):
        with pytest.raises(BusError) as rejected:
            first.write(b"lost")
            first.flush()
        assert rejected.value.code == "PRODUCER_FENCED"
    with pytest.raises(Invalid, match=r"lab\.streams"):
        bus.begin_stream(streams.replace(".streams", ".events"), "both")


def test_streams_in_an_event_loop(local_bus: LocalBus, streams: str) -> None:
    async def main() -> None:
        async with await AsyncBusClient.connect(local_bus.url, token=local_bus.token) as bus:
            reader = await bus.read_streams(streams, "loop")
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(0.05):
                    await reader.next()
            async with await bus.begin_stream(streams, "loop") as writer:
                for number in range(300):
                    assert await writer.write(numpy.full(8, number)) == number
            chunks = [item async for item in reader if isinstance(item, StreamChunk)]
            assert [numpy.frombuffer(chunk.payload, int)[0] for chunk in chunks] == list(range(300))

    asyncio.run(main())


def test_a_reused_name_is_read_at_its_newest_recording(bus: BusClient, streams: str) -> None:
    for text, count in ((b"old", 1), (b"new", 200)):
        with bus.begin_stream(streams, "microphone") as writer:
            for _ in range(count):
                writer.write(text)
    assert list(bus.read_streams(streams, "microphone"))[-1] == StreamEnd("microphone", 200, None)
    assert list(bus.read_streams(streams, "microphone", start="earliest"))[-1] == StreamEnd("microphone", 1, None)
