"""Parameter sweeps: one job per parameter set, and a table of the results."""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import AsyncIterator, Callable, Iterator
from types import TracebackType
from typing import Any, Self

from .. import _core
from ..client import waits
from ..client.progress import QUIET_SECONDS
from ..runtime.effects import require_effects
from ..runtime.locks import cached_property
from ..runtime.signals import DeferredInterrupts
from ..runtime.waiting import run_blocking
from ..runtime.wakeup import watch
from ..values import tables
from .base import LINGER_COUNT_MIN, SweepBase
from .point import SweepPoint

LINGER_SECONDS = 0.01
"""How long results collect while many jobs are open. Waking up costs as much as handling dozens of results."""


class Sweep(SweepBase):
    """The jobs of `BusClient.map`. Iterating yields one `SweepPoint` per parameter set, in input order.

    More jobs are submitted while the caller waits for results. Use it from one thread at a time. Ctrl-C during a
    wait cancels the jobs that have not started; in a `with` block, so does any exception.
    """

    @cached_property
    def _interrupts(self) -> DeferredInterrupts:
        return DeferredInterrupts()

    async def _wait_readable(self, mailbox: _core.Mailbox) -> None:
        # Only if no job has to wait for these results to be submitted.
        lingers = mailbox is self._mailbox and self._parameters is None and len(self._waiting) >= LINGER_COUNT_MIN
        with waits.for_job(self.topic), self._interrupts.allowed():
            if not mailbox.ready(QUIET_SECONDS, LINGER_SECONDS * lingers).wait():
                self._line.draw()
                mailbox.ready().wait()

    async def _advance(self) -> bool:
        with self._interrupts.allowed():
            pass
        return await super()._advance()

    async def _wait(self, is_ready: Callable[[], bool]) -> bool:
        with self._interrupts:
            return await super()._wait(is_ready)

    def _iterate(self, known: Callable[[int], SweepPoint | None]) -> Iterator[SweepPoint]:
        for index in itertools.count():
            # A wait installs a signal handler, which costs more than all other work for a job.
            point = known(index) or run_blocking(self._await_point(known, index))
            if point is None:
                return
            yield point

    def __iter__(self) -> Iterator[SweepPoint]:
        return self._iterate(self._known_point)

    def as_completed(self) -> Iterator[SweepPoint]:
        """Yields the points in completion order."""
        return self._iterate(self._known_arrival)

    def rows(self) -> list[dict[str, Any]]:
        """Waits for all jobs and returns one dict per job: see `SweepPoint.row`.

        If operator versions are mixed, each row includes `operator_version`.
        """
        return run_blocking(self._rows())

    def to_pandas(self) -> Any:
        """Returns the rows as a `pandas.DataFrame`. Requires pandas."""
        return tables.frame_of(self.rows())

    def cancel(self) -> int:
        """Stops submitting, cancels the jobs that have not started, and returns their count. Running jobs continue."""
        require_effects("cancel jobs")
        return run_blocking(self._cancel()).cancelled

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        if error is not None:
            run_blocking(self._cancel_and_report())


class AsyncSweep(SweepBase):
    """The asyncio version of `Sweep`. Cancelling a waiting task cancels the jobs that have not started."""

    async def _wait_readable(self, mailbox: _core.Mailbox) -> None:
        try:
            loop = asyncio.get_running_loop()
        except RuntimeError:
            # The program is exiting.
            mailbox.ready().wait()
            return
        readable = asyncio.Event()
        stop_watching = watch(loop, mailbox.fileno(), readable.set)
        line = loop.call_later(QUIET_SECONDS, self._line.draw)
        try:
            with waits.for_job(self.topic):
                await readable.wait()
        finally:
            line.cancel()
            stop_watching()

    @cached_property
    def _lock(self) -> asyncio.Lock:
        return asyncio.Lock()

    async def _advance(self) -> bool:
        known = len(self._arrived)
        async with self._lock:
            # Another task may already have received the result that this one needs.
            return len(self._arrived) > known or await super()._advance()

    async def _iterate(self, known: Callable[[int], SweepPoint | None]) -> AsyncIterator[SweepPoint]:
        for index in itertools.count():
            point = known(index) or await self._await_point(known, index)
            if point is None:
                return
            yield point

    def __aiter__(self) -> AsyncIterator[SweepPoint]:
        return self._iterate(self._known_point)

    def as_completed(self) -> AsyncIterator[SweepPoint]:
        """See `Sweep.as_completed`."""
        return self._iterate(self._known_arrival)

    async def rows(self) -> list[dict[str, Any]]:
        """See `Sweep.rows`."""
        return await self._rows()

    async def to_pandas(self) -> Any:
        """See `Sweep.to_pandas`."""
        return tables.frame_of(await self.rows())

    async def cancel(self) -> int:
        """See `Sweep.cancel`."""
        require_effects("cancel jobs")
        return (await self._cancel()).cancelled

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None
    ) -> None:
        if error is not None:
            await self._cancel_and_report()
