"""The handler that calls a task's function for its jobs."""

from __future__ import annotations

import asyncio
import inspect
import threading
import time
from collections.abc import Awaitable, Callable, Sequence
from concurrent import futures
from typing import Any, cast

from .._core import Event
from ..bus.sync import BusClient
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
from ..runtime.waiting import blocking, run_blocking
from ..values import arrays, codec
from ..values.event import new_event, seconds
from ..worker.batch import Unstarted, results_of
from ..worker.current_job import current_job
from ..worker.job import CANCEL_DELAY, Execution, JobMessage, Retry
from ..worker.logs import log_failure
from .around import wrapped
from .calls import Call, TaskHandle
from .event_loop import event_loop
from .mapping import TaskMap
from .options import subscribe_options
from .signature import Arguments
from .task import Task

START_SECONDS_MAX = 2.0
"""How long a job waits for the event loop. That time counts towards its timeout."""
STEP_POLL_MIN, STEP_POLL_MAX = 0.05, 30.0
"""Seconds between two checks of the steps that the members of a join have handed over to."""


class Handler:
    def __init__(self, task: Task[..., Any, Any]) -> None:
        self._task, self._signature = task, task._signature
        self._function = wrapped(task.function, task.app._around.values(), current_job)
        self.call = self._many if "batch_size" in task._options else self._one
        self._timeout = seconds(subscribe_options(task._options)["job_timeout"])

    def _one(self, bus: BusClient, job: JobMessage) -> object:
        try:
            arguments = self._arguments(bus, job)
        except BusError as problem:
            return _end(job, problem)
        return self._result(job, self._run(arguments))

    def _many(self, bus: BusClient, jobs: Sequence[JobMessage]) -> list[object]:
        ends: dict[JobMessage, object] = {}
        batch: dict[JobMessage, Arguments] = {}
        for job in jobs:
            try:
                batch[job] = self._arguments(bus, job)
            except (BusError, Unstarted) as problem:
                ends[job] = _end(job, problem) if isinstance(problem, BusError) else problem
        returned = self._run(self._signature.columns(list(batch.values()))) if batch else []
        for job, value in zip(batch, results_of(returned, len(batch))):
            ends[job] = value if isinstance(value, BaseException) else self._result(job, value)
        return [ends[job] for job in jobs]

    def _arguments(self, bus: BusClient, job: JobMessage) -> Arguments:
        # `event.headers` builds a dict, so it is tested last.
        signature, event = self._signature, job.event
        first = signature.names[0] if signature.names else None
        if first and "array" in job.payload and arrays.DTYPE_HEADER in event.headers:
            arguments = signature.decode(None, {first: job.payload["array"]})
        else:
            arguments = signature.decode(event.payload, job.payload)
        if first and first not in arguments and "arqonbus-after" in event.headers:
            arguments |= signature.decode(None, {first: _joined_values(bus, job, self._member_value)})
        signature.check_complete(arguments)
        return arguments

    def _member_value(self, topic: str, result: Event) -> Any:
        """Without an annotation of its own, a join takes the types from the task of its members."""
        member = self._task.app.tasks.get(topic.removesuffix(".jobs")) if self._signature.is_first_untyped else None
        return codec.value_of(result) if member is None else member._signature.decode_result(result)

    def _run(self, arguments: Arguments) -> Any:
        value = self._call_function(arguments)
        # A job that fails for a refused event must not hand over.
        if (sends := current.get()[0].sends) is not None:
            run_blocking(sends.confirm(blocking))
        return value

    def _call_function(self, arguments: Arguments) -> Any:
        value = self._signature.call(self._function, arguments)
        if not inspect.iscoroutine(value):
            return value
        # Whichever takes the lock decides: the loop starts the job, or this thread returns it to the queue.
        claim = threading.Lock()
        future = asyncio.run_coroutine_threadsafe(self._awaited(value, claim), event_loop())
        if futures.wait([future], min(START_SECONDS_MAX, self._timeout / 4)).not_done and claim.acquire(blocking=False):
            value.close()
            logger.warning("a job of %s waits, because an async task blocks the event loop", self._task.name)
            raise Unstarted(START_SECONDS_MAX)
        value, problem = future.result()
        if problem is not None:
            raise problem
        return value

    async def _awaited(self, coroutine: Awaitable[Any], claim: threading.Lock) -> tuple[Any, BaseException | None]:
        if not claim.acquire(blocking=False):
            return None, None
        try:
            async with asyncio.timeout(self._timeout + CANCEL_DELAY):
                return await coroutine, None
        except BaseException as problem:  # noqa: BLE001 - `SystemExit` would end the loop of all tasks
            return None, problem

    def _result(self, job: JobMessage, value: Any) -> object:
        if job.is_lost or current.get()[0].has_timed_out:
            # The function may have returned early, and the job must start no further step.
            return Retry(reason="the job was cancelled, timed out or lost its lease")
        try:
            if isinstance(value, (TaskHandle, TaskMap)):
                raise Invalid(
                    "result: to hand over, return `task.call(...)` or `task.join(...)`", "INVALID", field="result"
                )
            return value._hand_over(job) if isinstance(value, Call) else self._signature.encode_result(value)
        except (AccessDenied, NotFound) as problem:
            # Every job of the backlog would run and then fail in the same way.
            current.get()[0].run.fail(problem)
            return Retry(reason=str(problem))
        except BusError as problem:
            return _end(job, problem)


def _end(job: JobMessage, problem: BusError) -> object:
    """How a job ends after an error outside its function, to which the task's `retries` do not apply."""
    if isinstance(problem, AccessDenied):
        logger.error("%s waits for a worker that may read the results that it joins: %s", job._execution, problem)
        return Unstarted(STEP_POLL_MAX)
    if problem.retryable or isinstance(problem, UnknownOutcome | QuotaExceeded):
        return Retry(reason=str(problem))
    log_failure(problem, "%s failed outside its function: %s %s", job._execution, problem.code, problem.field)
    member = problem.__cause__
    has_traceback = cast(Execution, job._execution).subscription.options.get("tracebacks", True)
    traceback = member.traceback if isinstance(member, JobFailed) and has_traceback else None
    headers = {TRACEBACK_HEADER: traceback} if traceback else {}
    return new_event({"job_id": job.job_id, "error": str(problem)}, headers=headers, outcome="failed")


def _joined_values(bus: BusClient, follow_up: JobMessage, read: Callable[[str, Event], Any]) -> list[Any]:
    """The results of a join's members.

    A member is still open if it was just retried. The follow-up then returns to its queue, because waiting here
    could take the slots that the members need.
    """
    outcomes, results, started = bus._outcomes(follow_up), [], time.time()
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
