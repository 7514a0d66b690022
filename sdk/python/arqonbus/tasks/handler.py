"""Calls a task's function for its jobs."""

from __future__ import annotations

import asyncio
import inspect
import threading
import time
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from contextvars import copy_context
from functools import partial
from types import CoroutineType
from typing import Any, TypeVar

from .. import _core
from .._core import Event
from ..client.handles import result_of
from ..client.joins import deadline_of, next_joined
from ..errors import (
    TRACEBACK_HEADER,
    AccessDenied,
    BusError,
    Invalid,
    JobFailed,
    NoResult,
    NotFound,
    QuotaExceeded,
    UnknownOutcome,
)
from ..runtime.connection import logger
from ..runtime.context import current
from ..runtime.dispatcher import outcome
from ..runtime.waiting import blocking, run_blocking
from ..values import arrays, codec
from ..values.event import new_event
from ..worker.invocation import results_of
from ..worker.job import Execution, JobMessage, Retry, Unstarted
from ..worker.logs import log_failure
from ..worker.subscription import Callee
from .around import ResultDiscarded, late_end, run_returned, wrapped
from .calls import Call
from .generators import Collector, Encoded
from .handles import TaskHandle
from .mapping import TaskMap
from .signature import Arguments
from .task import Task

T = TypeVar("T")

JOIN_HEADER = "arqonbus-after"
STEP_POLL_MIN, STEP_POLL_MAX = 0.05, 30.0
"""Seconds between two checks of the steps that the members of a join have handed over to."""

Input = Arguments | _core.NewEvent | Retry
"""The arguments of a job, or how it ends without a call."""
Inputs = Input | list[Input]
"""A list for a batch."""


class Handler:
    def __init__(self, task: Task[..., Any, Any]) -> None:
        self._task, self._signature = task, task._signature
        self._first = next(iter(self._signature.names), None)
        self._is_batched = "batch_size" in task._options
        is_generator = self._signature.is_generator and not self._is_batched
        function = Collector(self._signature, _end).wrap(task.function) if is_generator else task.function
        self._function = wrapped(function, task.app._around.values(), None if self._is_batched else self._encode)
        self.is_async = inspect.iscoroutinefunction(function)

    def callee(self, *, is_async: bool) -> Callee:
        """A running task keeps its threads or its event loop, even if it is defined again as the other kind."""
        if not is_async:
            return self._call
        return self._call_async if self.is_async else partial(_in_thread, self._call)

    def _call(self, executions: list[Execution]) -> object:
        first, value = executions[0], None
        inputs = self._inputs(executions) if self._is_batched else self._input(first)
        if (arguments := inputs if isinstance(inputs, dict) else self._columns(inputs)) is not None:
            try:
                value = self._signature.call(self._function, arguments)
                if type(value) is CoroutineType:
                    value = run_returned(value)
            except ResultDiscarded as discarded:
                return _discard(inputs, discarded.end)
            # A job that fails for a refused event must not hand over.
            if first.sends is not None:
                run_blocking(first.sends.confirm(blocking))
        return self._result(first, value) if isinstance(inputs, dict) else self._ends(executions, inputs, value)

    async def _call_async(self, executions: list[Execution]) -> object:
        """Joins and handovers block, so they get a thread."""
        first, value = executions[0], None
        may_join = self._is_batched or first.job.event._header(JOIN_HEADER) is not None
        inputs = await _in_thread(self._inputs, executions) if may_join else self._input(first)
        if (arguments := inputs if isinstance(inputs, dict) else self._columns(inputs)) is not None:
            try:
                value = await self._signature.call(self._function, arguments)
            except ResultDiscarded as discarded:
                return _discard(inputs, discarded.end)
            if first.sends is not None:
                await first.sends.confirm(outcome)
        if self._is_batched or isinstance(value, Call):
            return await _in_thread(self._ends, executions, inputs, value)
        return self._ends(executions, inputs, value)

    def _inputs(self, executions: Sequence[Execution]) -> Inputs:
        return list(map(self._input, executions)) if self._is_batched else self._input(executions[0])

    def _input(self, execution: Execution) -> Input:
        signature, event, first = self._signature, execution.job.event, self._first
        try:
            if first and event._header(arrays.DTYPE_HEADER) is not None:
                arguments = signature.read_values({first: event.array()})
            else:
                arguments = signature.read(event._content)
            if first and first not in arguments and event._header(JOIN_HEADER) is not None:
                arguments |= signature.read_values({first: _joined_values(execution, self._member_value)})
            signature.check_complete(arguments)
        except Unstarted as postponed:
            return postponed
        except BusError as problem:
            return _end(execution, problem)
        return arguments

    def _member_value(self, topic: str, result: Event) -> Any:
        """Without an annotation of its own, a join takes the types from the task of its members."""
        member = (
            self._task.app._definitions.get(topic.removesuffix(".jobs")) if self._signature.is_first_untyped else None
        )
        return codec.value_of(result) if member is None else member._signature.decode_result(result)

    def _columns(self, inputs: Inputs) -> Arguments | None:
        """The arguments of a batched function. `None` if no job needs the call."""
        batch = [own for own in inputs if isinstance(own, dict)] if isinstance(inputs, list) else None
        return self._signature.columns(batch) if batch else None

    def _ends(self, executions: Sequence[Execution], inputs: Inputs, value: Any) -> object:
        """How the job ends, or each job of a batch."""
        if not isinstance(inputs, list):
            return self._result(executions[0], value) if isinstance(inputs, dict) else inputs
        ends: list[object] = list(inputs)
        called = [index for index, arguments in enumerate(inputs) if isinstance(arguments, dict)]
        for index, own in zip(called, results_of(value, len(called))):
            ends[index] = own if isinstance(own, BaseException) else self._result(executions[index], own)
        return ends

    def _encode(self, value: Any) -> Encoded | Call[Any]:
        """Fails inside the hooks. Otherwise they would commit the work of a job that is then retried."""
        execution = current.get()[0]
        try:
            execution.check_steps()
            return value if isinstance(value, Call | Encoded) else Encoded(self._encode_value(value))
        except BusError as problem:
            raise ResultDiscarded(_end(execution, problem), problem) from problem

    def _encode_value(self, value: Any) -> _core.NewEvent:
        if type(value) not in codec.JSON_TYPES and isinstance(value, (TaskHandle, TaskMap)):
            message = "result: to hand over, return `task.call(...)` or `task.join(...)`"
            raise Invalid(message, "INVALID", field="result")
        return self._signature.encode_result(value)

    def _result(self, execution: Execution, value: Any) -> object:
        if (end := late_end(execution)) is not None:
            # The job must start no further step.
            return end
        try:
            if type(value) not in codec.JSON_TYPES and isinstance(value, Call):
                execution.check_steps()
                return value._hand_over(JobMessage._of(execution))
            return value.result if type(value) is Encoded else self._encode_value(value)
        except (AccessDenied, NotFound) as problem:
            # Every job of the backlog would run and then fail in the same way.
            execution.run.fail(problem)
            return Retry(reason=str(problem))
        except BusError as problem:
            return _end(execution, problem)


def _discard(inputs: Inputs, end: Retry | _core.NewEvent) -> object:
    return [end if isinstance(own, dict) else own for own in inputs] if isinstance(inputs, list) else end


def _end(execution: Execution, problem: BusError) -> _core.NewEvent | Retry:
    """How a job ends after an error outside its function, to which the task's `retries` do not apply."""
    if isinstance(problem, AccessDenied):
        logger.error("%s waits for a worker that may read the results that it joins: %s", execution, problem)
        return Unstarted(STEP_POLL_MAX)
    if problem.retryable or isinstance(problem, UnknownOutcome | QuotaExceeded):
        return Retry(reason=str(problem))
    log_failure(problem, "%s failed outside its function: %s %s", execution, problem.code, problem.field)
    member = problem.__cause__
    traceback = member.traceback if isinstance(member, JobFailed) and execution.subscription.has_tracebacks else None
    headers = {TRACEBACK_HEADER: traceback} if traceback else {}
    failure = {"job_id": JobMessage._of(execution).job_id, "error": str(problem)}
    return new_event(failure, headers=headers, outcome="failed")


def _joined_values(execution: Execution, read: Callable[[str, Event], Any]) -> list[Any]:
    """The results of a join's members.

    A member is still open if it was just retried. The follow-up then returns to its queue, because waiting here
    could take the slots that the members need.
    """
    follow_up, results, started = JobMessage._of(execution), [], time.time()
    outcomes = _core.JoinedOutcomes(execution.run.client, follow_up.event, execution.job.replay is not None)
    while (joined := run_blocking(next_joined(blocking, outcomes, 0.0))) is not None:
        member, ended = joined
        if ended is None and (now := time.time()) < deadline_of(follow_up):
            waited = now - follow_up.event.time_ms / 1_000
            raise Unstarted(max(STEP_POLL_MIN, min(waited / 10, STEP_POLL_MAX), now - started))
        try:
            results.append(read(member.location[0], result_of(ended or "unfinished")))
        except (JobFailed, NoResult) as problem:
            reference = "/".join(map(str, member.location))
            raise BusError(f"the joined job {reference} failed: {problem}", problem.code, field=reference) from problem
    return results


async def _in_thread(function: Callable[..., T], *arguments: object) -> T:
    """Unlike `asyncio.to_thread`, it never waits for a pool that the tasks have filled, and works during the exit."""
    done: Future[T] = Future()
    done.set_running_or_notify_cancel()

    def run() -> None:
        try:
            done.set_result(function(*arguments))
        except BaseException as problem:  # noqa: BLE001 - the caller raises it
            done.set_exception(problem)

    threading.Thread(target=copy_context().run, args=(run,), name="arqonbus-job", daemon=True).start()
    return await asyncio.wrap_future(done)
