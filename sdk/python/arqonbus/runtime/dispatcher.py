"""Waits for operations in an asyncio event loop."""

from __future__ import annotations

import asyncio
import itertools
import weakref
from typing import TypeVar, cast

from .. import _core
from .wakeup import watch

T = TypeVar("T")

YIELD_INTERVAL = 64
"""How many ready items are returned in a row before yielding to the event loop."""


class Yielder:
    """Yields to the event loop on every `YIELD_INTERVAL`th call."""

    def __init__(self) -> None:
        self._count = 0

    async def __call__(self) -> None:
        self._count += 1
        if self._count % YIELD_INTERVAL == 0:
            await asyncio.sleep(0)


class LoopDispatcher:
    """Delivers operation outcomes to the tasks of one event loop. Rust wakes the loop through a file descriptor."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._mailbox = _core.Mailbox()
        self._numbers = itertools.count()
        self._yield_sometimes = Yielder()
        self._waiting: dict[int, asyncio.Future[_core.Outcome]] = {}
        watch(loop, self._mailbox.fileno(), self._deliver)

    def _deliver(self) -> None:
        for number, outcome in self._mailbox.take():
            future = self._waiting.pop(number, None)
            if future is not None and not future.done():
                future.set_result(outcome)

    async def wait(self, pending: _core.Pending[T]) -> T:
        number = next(self._numbers)
        future = self._waiting[number] = asyncio.get_running_loop().create_future()
        try:
            outcome = pending.start(self._mailbox, number)
            if outcome is None:
                outcome = await future
            else:
                del self._waiting[number]
                await self._yield_sometimes()
        except BaseException:
            self._waiting.pop(number, None)
            self._mailbox.cancel(number)
            raise
        return cast(T, outcome.get())


_dispatchers: weakref.WeakKeyDictionary[asyncio.AbstractEventLoop, LoopDispatcher] = weakref.WeakKeyDictionary()


async def outcome(pending: _core.Pending[T]) -> T:
    """Waits in the running event loop."""
    loop = asyncio.get_running_loop()
    dispatcher = _dispatchers.get(loop)
    if dispatcher is None:
        dispatcher = _dispatchers[loop] = LoopDispatcher(loop)
    return await dispatcher.wait(pending)
