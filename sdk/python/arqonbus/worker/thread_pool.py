"""The threads that run plain functions. There is one more than the calls need, which waits for the next."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from contextvars import Context
from typing import TYPE_CHECKING

from .. import _core
from ..capacity.claims import Claim
from .invocation import Invocation

if TYPE_CHECKING:
    from .running import Run

KEPT_COUNT = 16
"""Further threads start only if they would help, and end when they are idle."""
IDLE_SECONDS = 10.0
GROWTH_SECONDS = 0.005
"""How long such a thread watches the others before it takes a call."""

Work = Callable[[], None]


class ThreadPool:
    def __init__(self, run: Run, take: Callable[[float], Work | None], count_max: int) -> None:
        """`take` waits for up to that many seconds. `count_max` is the number of slots, so no call waits for another."""
        self._run = run
        self._take = take
        self._count_max = count_max
        self._lock = threading.Lock()
        self._count = 0
        self._idle_count = 0

    def grow(self) -> None:
        """Starts a thread, unless one is idle."""
        with self._lock:
            if self._idle_count or self._count == self._count_max:
                return
            self._count += 1
            self._idle_count += 1
            is_extra = self._count > KEPT_COUNT
        # Daemon threads, because the interpreter would wait for an executor's threads at exit.
        threading.Thread(target=self._work, args=(is_extra,), name="arqonbus-job", daemon=True).start()

    def _work(self, is_extra: bool) -> None:
        try:
            while is_extra and self._are_others_busy():
                pass
            while not self._run.executor.is_stopping and self._step():
                pass
        except BaseException as problem:  # noqa: BLE001 - `Run.check` raises it
            self._run.fail(problem)

    def _are_others_busy(self) -> bool:
        """Whether calls keep starting and use the processor. Another thread would then only compete for the GIL."""
        call_count, used, began = self._run.call_count, time.process_time(), time.monotonic()
        time.sleep(GROWTH_SECONDS)
        return self._run.call_count != call_count and time.process_time() - used > (time.monotonic() - began) / 2

    def _step(self) -> bool:
        """Returns whether the thread is still needed."""
        work = self._take(IDLE_SECONDS)
        with self._lock:
            if work is None and (self._count <= KEPT_COUNT or self._idle_count == 1):
                return True
            self._idle_count -= 1
            if work is None:
                self._count -= 1
                return False
        self.grow()
        work()
        with self._lock:
            self._idle_count += 1
        return True


def run_calls(run: Run, call: _core.Call | None, lane: _core.Lane | None, claim: Claim | None = None) -> None:
    """Runs `call` in this thread, and those that follow it without a wait."""
    while call is not None:
        run.call_count += 1
        # A copy of another context would share its mutable values, such as the precision of `decimal`.
        call = Context().run(Invocation(run, call, claim).run, lane)
