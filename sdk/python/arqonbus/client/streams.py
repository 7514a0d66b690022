"""Streams: audio, frames or traces as numbered chunks."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from types import TracebackType
from typing import Self, TypedDict

from .. import _core
from ..errors import BusError
from ..runtime.connection import Connection, logger
from ..runtime.effects import require_effects
from ..runtime.process import guard_exit
from ..runtime.waiting import Wait
from ..values.event import Payload, encoded
from .consumer import Remaining, Source


class StreamOptions(TypedDict, total=False):
    """Metadata for a whole stream. Keep it small: it is repeated in every chunk."""

    schema: str
    """The versioned schema of the chunks, such as `lab.audio.v1`."""
    headers: Mapping[str, str]
    """What readers need to know, such as the sample rate."""


@dataclass(frozen=True, slots=True)
class StreamStart:
    """A stream started, or the reader saw it for the first time."""

    stream: str
    schema: str
    headers: dict[str, str]


@dataclass(frozen=True, slots=True)
class StreamChunk:
    """One chunk of a stream's data."""

    stream: str
    number: int
    """The sequence number, starting at 0."""
    payload: bytes
    time_ms: int
    """When the bus received the chunk, in ms since the Unix epoch."""


@dataclass(frozen=True, slots=True)
class StreamGap:
    """A range of missing chunks: deleted before this reader reached them, or never written."""

    stream: str
    start: int
    """The number of the first missing chunk."""
    stop: int
    """The end of the range (exclusive)."""


@dataclass(frozen=True, slots=True)
class StreamEnd:
    """The stream is over."""

    stream: str
    count: int
    """The total number of chunks, including those in gaps."""
    error: str | None
    """The reason, if the stream was aborted."""


StreamItem = StreamStart | StreamChunk | StreamGap | StreamEnd
"""What a `StreamReader` yields."""


KINDS: dict[str, Callable[..., StreamItem]] = {
    "start": StreamStart,
    "chunk": StreamChunk,
    "gap": StreamGap,
    "end": StreamEnd,
}


def item_of(item: tuple[str, tuple[object, ...]]) -> StreamItem:
    kind, fields = item
    return KINDS[kind](*fields)


class StreamReader(Source[StreamItem]):
    """Yields each stream's start, then its chunks and gaps in sequence order, then its end."""

    def __init__(self, connection: Connection, core: _core.StreamReader) -> None:
        """Use `BusClient.read_streams`."""
        super().__init__()
        self._core = core
        connection.add(self)

    def _next(self, remaining: Remaining) -> StreamItem | None:
        while (item := self._core.take()) is None:
            if not self._core.ready(remaining()).wait():
                return None
        return item_of(item)

    def close(self) -> None:
        """Stops reading, as leaving the `with` block does."""
        self._close_operation().wait()

    def _close_operation(self) -> _core.Pending[None]:
        return self._core.close()


class WriterBase:
    """State shared by `StreamWriter` and `AsyncStreamWriter`."""

    def __init__(self, connection: Connection, core: _core.StreamWriter, stream: str) -> None:
        """Use `begin_stream` or `resume_stream` of the client."""
        self._core, self.stream = core, stream
        connection.add(self)
        guard_exit()

    @property
    def next_number(self) -> int:
        """The sequence number of the next chunk."""
        return self._core.next_number

    def _close_operation(self) -> _core.Pending[None]:
        return self._core.close()

    def _leaving(self, error: BaseException | None) -> _core.Pending[None]:
        """Ends the stream on leaving a `with` block, or aborts it after an exception."""
        return self._core.end(None if error is None else f"{type(error).__name__}: {error}".rstrip(": "))


class StreamWriter(WriterBase):
    """Writes the chunks of one stream, in order and exactly once.

    Leaving a `with` block ends the stream. An exception aborts it, and readers receive the reason. A stream that is
    not ended stays open and can be continued with `BusClient.resume_stream`.
    """

    def write(self, chunk: Payload) -> int:
        """Queues a chunk of at most 1 MiB for sending in the background, and returns its sequence number.

        Raises if an earlier chunk could not be written. The writer then accepts no more chunks.
        """
        require_effects("write a stream")
        return self._core.write(encoded(chunk)).wait()

    def skip_to(self, number: int) -> None:
        """Sets the next chunk's sequence number. Readers see the skipped numbers as a gap."""
        require_effects("write a stream")
        self._core.skip_to(number).wait()

    def flush(self) -> None:
        """Waits until all chunks are written."""
        self._core.flush().wait()

    def end(self) -> None:
        """Ends the stream once all chunks are written."""
        require_effects("write a stream")
        self._core.end().wait()

    def abort(self, reason: str) -> None:
        """Aborts the stream. Readers receive the reason."""
        require_effects("write a stream")
        self._core.end(reason).wait()

    def close(self) -> None:
        """Flushes queued chunks and closes the writer, leaving the stream open."""
        self._core.close().wait()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        try:
            self._leaving(error).wait()
        except BusError as problem:
            handle_end_failure(self.stream, problem, error)


class AsyncStreamWriter(WriterBase):
    """The asyncio version of `StreamWriter`."""

    def __init__(self, connection: Connection, core: _core.StreamWriter, stream: str, wait: Wait) -> None:
        super().__init__(connection, core, stream)
        self._wait = wait

    def write(self, chunk: Payload) -> Awaitable[int]:
        """See `StreamWriter.write`."""
        require_effects("write a stream")
        return self._wait(self._core.write(encoded(chunk)))

    async def skip_to(self, number: int) -> None:
        """See `StreamWriter.skip_to`."""
        require_effects("write a stream")
        await self._wait(self._core.skip_to(number))

    async def flush(self) -> None:
        """See `StreamWriter.flush`."""
        await self._wait(self._core.flush())

    async def end(self) -> None:
        """See `StreamWriter.end`."""
        require_effects("write a stream")
        await self._wait(self._core.end())

    async def abort(self, reason: str) -> None:
        """See `StreamWriter.abort`."""
        require_effects("write a stream")
        await self._wait(self._core.end(reason))

    async def close(self) -> None:
        """See `StreamWriter.close`."""
        await self._wait(self._core.close())

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None
    ) -> None:
        try:
            await self._wait(self._leaving(error))
        except BusError as problem:
            handle_end_failure(self.stream, problem, error)


def handle_end_failure(stream: str, problem: BusError, error: BaseException | None) -> None:
    """Handles a failure to end a stream. Never masks the original exception, and ignores an already closed writer."""
    if problem.code == "CLOSED":
        return
    if error is None:
        raise problem
    logger.warning("cannot end stream %s, which stays open: %s", stream, problem)
