"""Standalone consumers and consumer groups."""

from __future__ import annotations

import os
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator
from threading import RLock
from types import TracebackType
from typing import Generic, NamedTuple, Self, TypeVar

from .. import _core
from .._core import Event, Pending
from ..runtime.connection import Connection

Item = TypeVar("Item")


class Change(NamedTuple):
    """A change in a group consumer's partition assignment."""

    kind: str
    """`assigned`, `revoked` (reassigned after this callback returns) or `lost` (already reassigned)."""
    partitions: list[int]


OnChange = Callable[[Change], object]


class Remaining:
    """The time left of a timeout, or `None` if there is no timeout."""

    def __init__(self, timeout: float | None) -> None:
        self._end = None if timeout is None else time.monotonic() + timeout

    def __call__(self) -> float | None:
        return None if self._end is None else max(0.0, self._end - time.monotonic())


class Source(ABC, Generic[Item]):
    """An iterable source of events or jobs. Threads may share it: each item goes to one thread."""

    def __init__(self) -> None:
        # Reentrant: Ctrl-C between two instructions can leave the main thread holding the lock.
        self._lock = RLock()
        self._process = os.getpid()

    def next(self, timeout: float | None = None) -> Item | None:
        """Returns the next item, or `None` on timeout or when there are no more items."""
        if os.getpid() != self._process:
            # A thread of the parent may have held the lock, and nothing would release it here.
            raise _core.forked()
        remaining = Remaining(timeout)
        if timeout is None:
            with self._lock:
                return self._next(remaining)
        if not self._lock.acquire(timeout=max(0.0, timeout)):
            return None
        try:
            return self._next(remaining)
        finally:
            self._lock.release()

    @abstractmethod
    def _next(self, remaining: Remaining) -> Item | None: ...

    @abstractmethod
    def _close_operation(self) -> Pending[object]: ...

    def __iter__(self) -> Iterator[Item]:
        while (item := self.next()) is not None:
            yield item
            # Do not keep the previous item alive while waiting for the next.
            del item

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        if os.getpid() == self._process:
            self._close_operation().wait()


class Reader(Source[Event]):
    """Base class of event consumers."""

    def close(self) -> None:
        """Stops consuming. A group consumer commits its offsets, and its partitions are reassigned immediately."""
        self._close_operation().wait()


class Consumer(Reader):
    """Reads a topic in order within each partition, without gaps or duplicates. Retries through outages."""

    def __init__(self, connection: Connection, core: _core.Consumer) -> None:
        """Use `BusClient.consume`."""
        super().__init__()
        self._core = core
        connection.add(self)

    def _next(self, remaining: Remaining) -> Event | None:
        while (event := self._core.take()) is None:
            if not self._core.ready(remaining()).wait():
                return None
        return event

    @property
    def position(self) -> str:
        """The position after the last returned event. Store it and resume with `consume(start=position)`."""
        return self._core.position()

    def _close_operation(self) -> Pending[None]:
        return self._core.close()


class GroupConsumer(Reader):
    """Reads the partitions that a consumer group assigns to this member.

    An event counts as processed when the next one is requested. Offsets of processed events are committed every
    `commit_interval` seconds, on `commit` and on `close`. The group resumes from the committed offsets.
    """

    def __init__(self, connection: Connection, core: _core.GroupConsumer, on_change: OnChange | None) -> None:
        """Use `BusClient.consume` with a `group`."""
        super().__init__()
        self._core, self._on_change = core, on_change
        self.partitions: set[int] = set()
        """The currently assigned partitions."""
        connection.add(self)

    def _next(self, remaining: Remaining) -> Event | None:
        while True:
            item = self._core.take()
            if isinstance(item, tuple):
                change = apply_change(self.partitions, item)
                if self._on_change is not None:
                    self._on_change(change)
            elif item is not None:
                return item
            elif not self._core.ready(remaining()).wait():
                return None

    def commit(self) -> None:
        """Commits all events returned so far, including the last one.

        Raises `LeaseLost` if some partitions have been reassigned. Their events are redelivered to the new owner.
        """
        self._core.commit().wait()

    def seek(self, partition: int, offset: int) -> None:
        """Moves to `offset` in an assigned partition. The group's offset follows at the next commit."""
        self._core.seek(partition, offset).wait()

    @property
    def position(self) -> str:
        """The position after the last returned events in the assigned partitions."""
        return self._core.position().wait()

    def _close_operation(self) -> Pending[None]:
        return self._core.close()


def apply_change(partitions: set[int], item: tuple[str, list[int]]) -> Change:
    """Applies an assignment change to `partitions`."""
    change = Change(*item)
    (partitions.update if change.kind == "assigned" else partitions.difference_update)(change.partitions)
    return change
