"""Remembers which job has started a thread or given work to a pool. Python does not pass context variables on to them."""

from __future__ import annotations

import functools
import threading
from collections.abc import Callable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from typing import TYPE_CHECKING, Any, NamedTuple

from .context import current
from .effects import ORIGIN_ATTRIBUTE

if TYPE_CHECKING:
    from .context import Execution

live_calls = 0
"""Changes whenever this process calls a handler for a live job."""


class Origin(NamedTuple):
    executions: Sequence[Execution]
    live_calls: int | None
    """The count at the thread's start. `None` if it does one thing and ends."""

    @property
    def replay(self) -> tuple[str, str, bool] | None:
        """A thread that outlives its job may be a service that was started on first use, and now works for live jobs."""
        first = self.executions[0]
        return first.job.replay if not first.has_returned or self.live_calls in (None, live_calls) else None


def starters() -> Sequence[Execution]:
    """The jobs whose handler has started what this thread is doing. They may have ended since."""
    origin: Origin | None = getattr(threading.current_thread(), ORIGIN_ATTRIBUTE, None)
    return () if origin is None else origin.executions


def _origin(count: int | None) -> Origin | None:
    """For what the caller starts."""
    if executions := current.get():
        return Origin(executions, count)
    return getattr(threading.current_thread(), ORIGIN_ATTRIBUTE, None)


def _run_for(origin: Origin | None, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    thread = threading.current_thread()
    setattr(thread, ORIGIN_ATTRIBUTE, origin)
    try:
        return function(*args, **kwargs)
    finally:
        setattr(thread, ORIGIN_ATTRIBUTE, None)


@functools.cache
def install() -> None:
    """Without this, a replayed job could submit a live job from a thread."""
    start = threading.Thread.start
    submit: Callable[..., Future[Any]] = ThreadPoolExecutor.submit

    @functools.wraps(start)
    def start_for_job(self: threading.Thread) -> None:
        setattr(self, ORIGIN_ATTRIBUTE, _origin(None if isinstance(self, threading.Timer) else live_calls))
        start(self)

    @functools.wraps(submit)
    def submit_for_job(
        self: ThreadPoolExecutor, function: Callable[..., Any], /, *args: Any, **kwargs: Any
    ) -> Future[Any]:
        return submit(self, _run_for, _origin(None), function, *args, **kwargs)

    threading.Thread.start = start_for_job  # type: ignore[method-assign]
    ThreadPoolExecutor.submit = submit_for_job  # type: ignore[method-assign,assignment]
