"""Which job a thread works for. Python passes no context variables to threads, so `worker/patches.py` reports them here."""

from __future__ import annotations

import threading
from collections.abc import Sequence
from typing import TYPE_CHECKING, NamedTuple

from .context import current

if TYPE_CHECKING:
    from .context import Execution

ORIGIN_ATTRIBUTE = "_arqonbus_origin"

live_calls = 0
"""Changes whenever this process calls a handler for a live job."""


class Origin(NamedTuple):
    """The call of a handler that has started a thread, or submitted what a pool's thread is running."""

    executions: Sequence[Execution]
    live_calls: int | None
    """The count at the thread's start. `None` if it does one thing and ends."""

    @property
    def replay(self) -> tuple[str, str, bool] | None:
        """A thread that outlives its job may be a service that was started on first use, and now works for live jobs."""
        first = self.executions[0]
        return first.job.replay if not first.has_returned or self.live_calls in (None, live_calls) else None


def origin() -> Origin | None:
    return getattr(threading.current_thread(), ORIGIN_ATTRIBUTE, None)


def starters() -> Sequence[Execution]:
    """The jobs whose handler is the caller, or has started what the caller does. They may have ended since."""
    return current.get() or (() if (own := origin()) is None else own.executions)


def origin_for(*, is_one_off: bool) -> Origin | None:
    """The origin of work that the caller gives to another thread."""
    if executions := current.get():
        return Origin(executions, None if is_one_off and not executions[0].has_returned else live_calls)
    own = origin()
    return Origin(own.executions, live_calls) if own and own.live_calls is None and not is_one_off else own


def set_origin(thread: threading.Thread, new: Origin | None) -> None:
    setattr(thread, ORIGIN_ATTRIBUTE, new)
