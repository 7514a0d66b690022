"""Lets the blocking client and the asyncio client share one coroutine."""

from __future__ import annotations

from collections.abc import Awaitable, Coroutine
from typing import Any, Protocol, TypeVar, cast

from .. import _core

T = TypeVar("T")


class Wait(Protocol):
    """A way to wait for an operation: by blocking the thread, or in the event loop."""

    def __call__(self, pending: _core.Pending[T], /) -> Awaitable[T]: ...


async def blocking(pending: _core.Pending[T]) -> T:
    """Waits in this thread."""
    return pending.wait()


def run_blocking(steps: Coroutine[Any, Any, T]) -> T:
    """Runs a coroutine that blocks instead of suspending, and returns its result."""
    try:
        steps.send(None)
    except StopIteration as end:
        return cast(T, end.value)
    raise RuntimeError("a blocking coroutine tried to suspend")
