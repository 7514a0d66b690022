"""Runs `async` functions on an event loop, each call in an asyncio task of its own."""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Callable
from contextvars import Context
from typing import TYPE_CHECKING

from .. import _core
from ..capacity.claims import Claim
from ..runtime.dispatcher import outcome
from .invocation import Invocation
from .job import CANCEL_DELAY, Execution

if TYPE_CHECKING:
    from .running import Run


class LoopCalls:
    """Only the thread of the loop may use it."""

    def __init__(self, run: Run, loop: asyncio.AbstractEventLoop, context: Context) -> None:
        """Each call starts with a copy of `context`."""
        self.loop = loop
        self._run = run
        self._context = context
        self._tasks: dict[Invocation, asyncio.Task[None]] = {}
        self._taking: asyncio.Task[None] | None = None
        self._timer: asyncio.TimerHandle | None = None
        """One for all calls, since most end long before their timeout."""
        self._due = math.inf

    def take_from(self, lane: _core.Lane) -> None:
        async def take() -> None:
            while await outcome(lane.ready()):
                while (call := lane.take()) is not None:
                    self.start(call, lane)

        self._taking = self.loop.create_task(take())

    def start(
        self,
        call: _core.Call,
        lane: _core.Lane | None,
        claim: Claim | None = None,
        on_end: Callable[[], None] | None = None,
    ) -> None:
        """Runs `call`, and those that follow it without a wait. `on_end` is called after the last."""
        invocation = Invocation(self._run, call, claim)
        running = self._run_call(invocation, lane, claim, on_end)
        self._tasks[invocation] = self.loop.create_task(running, context=self._context.copy())
        if invocation.executions and invocation.executions[0].deadline < self._due:
            self._set_timer(invocation.executions[0].deadline)

    async def _run_call(
        self, invocation: Invocation, lane: _core.Lane | None, claim: Claim | None, on_end: Callable[[], None] | None
    ) -> None:
        following = None
        try:
            if (following := await invocation.run_async(lane)) is not None:
                self.start(following, lane, claim, on_end)
        except Exception as problem:  # noqa: BLE001 - `Run.check` raises it
            self._run.fail(problem)
        finally:
            del self._tasks[invocation]
            if following is None and on_end is not None:
                on_end()

    def _set_timer(self, deadline: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._due = deadline
        self._timer = self.loop.call_later(deadline + CANCEL_DELAY - time.monotonic(), self._cancel_expired)

    def _cancel_expired(self) -> None:
        expired, self._due = time.monotonic() - CANCEL_DELAY, math.inf
        for invocation, task in self._tasks.items():
            if invocation.is_expired or not invocation.executions or (first := invocation.executions[0]).has_returned:
                continue
            if first.deadline <= expired:
                invocation.is_expired = True
                task.cancel()
            elif first.deadline < self._due:
                self._set_timer(first.deadline)

    def abort(self, execution: Execution, problem: BaseException) -> None:
        """Cancels the call of this job, which then fails with `problem`."""
        for invocation, task in self._tasks.items():
            if execution in invocation.executions:
                invocation.exit = problem
                task.cancel()

    @property
    def is_idle(self) -> bool:
        return not self._tasks

    async def cancel(self) -> None:
        """Cancels the calls of an executor that is stopping, and waits for them."""
        # A task that is cancelled before its first step could not return its jobs.
        await asyncio.sleep(0)
        tasks = [*self._tasks.values(), *([self._taking] if self._taking else [])]
        for task in tasks:
            task.cancel()
        if self._timer is not None:
            self._timer.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
