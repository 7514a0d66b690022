"""One call of user code, from the executor and back. A single job is a batch of one."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING

from .. import _core
from ..capacity import cuda, offloaded
from ..capacity.claims import Claim
from ..errors import BusError
from ..runtime import threads
from ..runtime.connection import logger
from ..runtime.context import current
from ..runtime.dispatcher import outcome
from ..runtime.effects import current_replay
from ..runtime.process import exit_child
from ..runtime.waiting import Wait, blocking, run_blocking
from ..values import tables
from .job import REFUSAL_HEADERS, Execution, Retry, Stopped

if TYPE_CHECKING:
    from .running import Run

Returned = list[object] | BaseException
"""One result for each job, or what the call raised."""


class Invocation:
    is_expired = False
    """Set by the event loop when it cancels the call at its timeout."""
    exit: BaseException | None = None
    """Set by the event loop when it cancels the call because one of its subtasks or callbacks has tried to exit."""

    def __init__(self, run: Run, call: _core.Call, claim: Claim | None) -> None:
        self._run = run
        self._call = call
        attempts = call.attempts
        event = attempts[0].event
        self.subscription = subscription = run.queues[event.topic].subscription_of(event)
        self.executions: list[Execution] = []
        for attempt in attempts:
            execution = Execution(run, subscription, attempt, claim)
            if rejection := execution.rejection():
                execution.fail(rejection, REFUSAL_HEADERS.get(rejection))
            else:
                self.executions.append(execution)

    def run(self, lane: _core.Lane | None) -> _core.Call | None:
        """Ends the jobs, and returns the call to run next: a job of a batch that has failed, or else one of `lane`.

        It needs a context of its own.
        """
        if not self._enter():
            return self._call.finish(False, lane)
        try:
            returned = self.subscription.callee(self.executions)
        except BaseException as problem:  # noqa: BLE001 - user code may raise anything
            return run_blocking(self._finish(blocking, None, problem, lane))
        if self._end_at_once(returned):
            return self._call.finish(False, lane)
        return run_blocking(self._finish(blocking, returned, None, lane))

    async def run_async(self, lane: _core.Lane | None) -> _core.Call | None:
        """`run` for a subscription that `is_async`."""
        if not self._enter():
            return self._call.finish(False, lane)
        try:
            returned = await self.subscription.callee(self.executions)
        except BaseException as problem:  # noqa: BLE001 - user code may raise anything
            return await self._finish(outcome, None, problem, lane)
        if self._end_at_once(returned):
            return self._call.finish(False, lane)
        return await self._finish(outcome, returned, None, lane)

    def _enter(self) -> bool:
        """Makes its jobs the current ones. Returns `False` if all were rejected."""
        if not (executions := self.executions):
            return False
        if (replay := executions[0].job.replay) is None:
            threads.live_calls += 1
        if replay != current_replay.get():
            current_replay.set(replay)
        current.set(executions)
        return True

    def _end_at_once(self, returned: object) -> bool:
        """Ends a single job whose handler has started nothing to wait for. Returns `False` for any other call."""
        first, run = self.executions[0], self._run
        if self.subscription.batch_size or first.sweeps or first.sends or run.is_closed or os.getpid() != run.process:
            return False
        first.has_returned = True
        if first.subprocesses is not None:
            return False
        current.set(())
        first.end(returned)
        return True

    async def _finish(
        self, wait: Wait, value: object, problem: BaseException | None, lane: _core.Lane | None
    ) -> _core.Call | None:
        """Ends the jobs of a call that has returned `value` or raised `problem`."""
        executions = self.executions
        first = executions[0]
        returned = await (self._after_return(wait, value) if problem is None else self._after_raise(wait, problem))
        current.set(())
        if os.getpid() != self._run.process:
            exit_child(returned)
        first.has_returned = True
        if self._run.is_closed:
            # Its jobs have been requeued, and it may have failed of a clean-up.
            returned = Stopped()
        if first.subprocesses is not None:
            returned = await first.subprocesses.finish(returned)
        if self.subscription.batch_size or not isinstance(returned, list):
            returned = self._after_cuda_error(returned)
        if isinstance(returned, list):
            for execution, end in zip(executions, returned):
                execution.end(end)
            return self._call.finish(False, lane)
        return self._call.finish(not self._end_all(returned), lane)

    async def _after_return(self, wait: Wait, value: object) -> Returned:
        first = self.executions[0]
        try:
            for sweep in first.sweeps:
                await sweep._finish()
            if first.sends is not None:
                await first.sends.confirm(wait)
            return results_of(value, len(self.executions)) if self.subscription.batch_size else [value]
        except BaseException as problem:  # noqa: BLE001 - it counts as raised by the handler
            return await self._after_raise(wait, problem)

    async def _after_raise(self, wait: Wait, problem: BaseException) -> BaseException:
        first = self.executions[0]
        if first.claim is not None:
            offloaded.abandon(first.claim.id)
        if isinstance(problem, asyncio.CancelledError) and self.subscription.is_async:
            return self._cause_of(problem)
        if first.sends is not None:
            # Otherwise the client would report their failures to another caller.
            with suppress(BusError, asyncio.CancelledError):
                await first.sends.confirm(wait)
        return problem

    def _cause_of(self, cancellation: asyncio.CancelledError) -> BaseException:
        if self.exit is not None:
            return self.exit
        if self.is_expired:
            # This becomes the job's error if the executor's timer is late.
            timeout = TimeoutError(f"the handler did not end within {self.subscription.job_timeout:g} s")
            timeout.__cause__ = cancellation
            return timeout.with_traceback(cancellation.__traceback__)
        if (task := asyncio.current_task()) is None or not task.cancelling():
            # The handler has awaited something that was cancelled.
            return cancellation
        return Stopped() if self._run.executor.is_stopping else Retry(reason="its handler was cancelled")

    def _after_cuda_error(self, returned: Returned) -> Returned:
        """Ends the run if CUDA is broken. The jobs that may not have caused that are retried, as after a crash."""
        ends: list[object] = returned if isinstance(returned, list) else [returned] * len(self.executions)
        claim = self.executions[0].claim
        has_failed = any(isinstance(end, Exception) for end in ends)
        if not has_failed or not (broken := cuda.check(claim.devices if claim else ())):
            return returned
        self._run.fail(broken)
        if broken.is_first and len(ends) == 1:
            return returned
        return [Retry(reason=str(broken)) if isinstance(end, Exception) else end for end in ends]

    def _end_all(self, problem: BaseException) -> bool:
        """Ends the jobs of a call that has raised. Returns `False` if they must run again, each alone."""
        executions = self.executions
        is_retried = self.subscription.attempts_max > 1 and executions[0].retries_on(problem)
        if len(executions) == 1 or is_retried or isinstance(problem, Stopped):
            for execution in executions:
                execution.end(problem)
            return True
        # The message of the handler's own exception may contain job data.
        why = str(problem) if isinstance(problem, BatchResultError) else type(problem).__name__
        logger.warning("a batch of %s failed and its jobs are retried singly: %s", self.subscription.topic, why)
        for execution in executions:
            if execution.has_result:
                execution.end(None)
        return False


class BatchResultError(ValueError):
    """A batched handler did not return one result per job."""


def results_of(returned: object, count: int) -> list[object]:
    if returned is None:
        # The handler may have called `complete` on each job.
        return [None] * count
    if tables.is_reordered(returned):
        raise BatchResultError("the index of the returned rows is not in the order of the jobs; use sort_index()")
    if (rows := tables.rows_of(returned, keeps_nan=True)) is not None:
        returned = rows
    if isinstance(returned, str | bytes | Mapping | set | frozenset) or not isinstance(returned, Iterable):
        raise BatchResultError(f"the handler returned {type(returned).__name__}, not a list with one result per job")
    results = list(returned)
    if len(results) != count:
        raise BatchResultError(f"the handler returned {len(results)} results for a batch of {count}")
    return results
