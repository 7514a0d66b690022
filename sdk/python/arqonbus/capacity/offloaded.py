"""Work that a call has given to a thread or process pool, as with `asyncio.to_thread`.

Cancelling an `async` task does not stop such work, so the room of a call that has failed is kept until that has ended. What
a successful call leaves behind may be a service for later calls, and is not awaited.
"""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import Future
from typing import Any

from ..runtime.context import current

_running: dict[str, set[Future[Any]]] = {}
"""By claim."""
_abandoned: set[str] = set()


def record(future: Future[Any]) -> None:
    """Adds work that the caller has submitted to a pool."""
    executions = current.get()
    if executions and not executions[0].has_returned and (claim := executions[0].claim):
        futures = _running.setdefault(claim.id, set())
        futures.add(future)
        future.add_done_callback(futures.discard)


def abandon(claim_id: str) -> None:
    """Records that a call with this claim has failed."""
    _abandoned.add(claim_id)


def after_abandoned_work(claim_id: str, release: Callable[[], None]) -> None:
    """Call it once the claim's calls have ended."""
    futures = list(_running.pop(claim_id, ()))
    if claim_id not in _abandoned:
        futures.clear()
    _abandoned.discard(claim_id)

    def await_next(_: object = None) -> None:
        while futures:
            if not (future := futures.pop()).done():
                return future.add_done_callback(await_next)
        return release()

    await_next()
