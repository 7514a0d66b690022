"""The events that a handler has sent. Their failures belong to its job, not to the client that all jobs share."""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager

from .. import _core
from ..errors import BusError, TimedOut, UnknownOutcome, error_of

UNCONFIRMED_COUNT_MAX = 100_000
"""With this many, `send` first confirms the older half."""

WaitForReceipt = Callable[["_core.Pending[_core.Receipt]"], Awaitable[_core.Receipt]]


class Sends:
    """The deliveries of one call of a handler whose outcome it has not seen. Any thread may use it."""

    def __init__(self) -> None:
        self._topics: dict[_core.Delivery, str] = {}

    def add(self, delivery: _core.Delivery, topic: str) -> None:
        self._topics[delivery] = topic

    @contextmanager
    def reporting(self, delivery: _core.Delivery) -> Iterator[None]:
        """Around the handler's own wait for a delivery. An error that it gets there is not raised again."""
        try:
            yield
        except BusError as problem:
            if not isinstance(problem, TimedOut):
                self._topics.pop(delivery, None)
            raise
        self._topics.pop(delivery, None)

    async def limit(self, wait: WaitForReceipt) -> None:
        if len(self._topics) >= UNCONFIRMED_COUNT_MAX:
            await self.confirm(wait, UNCONFIRMED_COUNT_MAX // 2)

    async def confirm(self, wait: WaitForReceipt, count: int | None = None) -> None:
        """Waits for the oldest `count` events, or all. Raises once for those that have failed."""
        failed: list[tuple[_core.Delivery, str, BusError]] = []
        for delivery, topic in list(self._topics.copy().items())[:count]:
            try:
                await wait(delivery.receipt())
            except TimedOut:
                raise
            except BusError as problem:
                failed.append((delivery, topic, problem))
            else:
                self._topics.pop(delivery, None)
        if not failed:
            return
        for delivery, _, _ in failed:
            self._topics.pop(delivery, None)
        _, first_topic, error = failed[0]
        failed_count = sum(topic == first_topic for _, topic, _ in failed)
        fate = "may not be written" if isinstance(error, UnknownOutcome) else "were refused"
        message = f"{failed_count} events that were sent to {first_topic} {fate}: {error}"
        raise error_of(message, error.code, error.retryable, error.field, error.retry_after)


def blocking_for(timeout: float | None) -> WaitForReceipt:
    """Waits in this thread, for at most `timeout` seconds in all."""
    started = time.monotonic()

    async def wait(receipt: _core.Pending[_core.Receipt]) -> _core.Receipt:
        return receipt.wait(None if timeout is None else max(0.0, started + timeout - time.monotonic()))

    return wait
