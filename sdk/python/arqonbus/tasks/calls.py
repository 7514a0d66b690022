"""Calls of tasks: submitting them, handing over to them, and getting their results."""

from __future__ import annotations

import asyncio
import json
from collections import Counter
from collections.abc import Generator, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from hashlib import sha256
from threading import Lock
from typing import TYPE_CHECKING, Any, Generic, TypeVar, cast
from weakref import WeakKeyDictionary

from .. import _core
from .._effects import scoped_job
from ..client import BusClient
from ..connection import logger
from ..errors import AccessDenied, OffsetOutOfRange
from ..event import JobOptions, new_event
from ..handles import HANDOVER_SCHEMA, AsyncJobHandle, JobHandle, JobReport, JobState
from ..job import Execution, JobMessage, current
from ..parents import child
from ..pipelines import CancelledPipeline, Pipeline
from ..sweep_base import RERUN_HEADER

if TYPE_CHECKING:
    from .task import Task

R_co = TypeVar("R_co", covariant=True)

HANDOVER_HEADER = "arqonbus-handover"
RETRY_OF_HEADER = "arqonbus-retry-of"
SHOWN_INPUT_SIZE_MAX = 64 << 10
"""A reference has the digest of a larger input."""
CLOCK_SKEW = timedelta(seconds=15)


class TaskHandle(Generic[R_co]):
    """A submitted job of a task. In a coroutine, `await handle` gives its result."""

    def __init__(self, task: Task[..., R_co, Any], job: JobHandle) -> None:
        """Use `Task.submit` or `Task.job`."""
        self._task, self._job = task, job

    @property
    def reference(self) -> str:
        """`TOPIC/PARTITION/OFFSET`, which `Task.job`, the CLI and the console accept."""
        return "/".join(map(str, self._job.location))

    def result(self, timeout: float | None = None) -> R_co:
        """Waits for the function's value, through outages and handovers. Raises `JobFailed`, `NoResult` or `TimedOut`."""
        return cast(R_co, self._task._signature.decode_result(self._job.result(timeout)))

    def __await__(self) -> Generator[Any, None, R_co]:
        result = yield from AsyncJobHandle(self._job._core).result().__await__()
        return cast(R_co, self._task._signature.decode_result(result))

    def status(self) -> JobState:
        """The job's state and progress. After a handover, those of the current step."""
        step = self._job
        while (status := step.status()).state == "done" and (later := _later_step(step)):
            step = later
        return status

    def logs(self, *, follow: bool = False) -> Iterator[JobReport]:
        return self._job.logs(follow=follow)

    def cancel(self, reason: str = "") -> bool:
        """Cancels the job, or after a handover the current step. Returns `False` if it was already done."""
        step: JobHandle | None = self._job
        while step is not None and not step.cancel(reason):
            step = _later_step(step)
        return step is not None

    def pipeline(self) -> Pipeline:
        """The steps so far, and the state of the last one."""
        return self._job.pipeline()

    def cancel_pipeline(self, reason: str = "") -> CancelledPipeline:
        """Like `cancel`, but also for the members of joins. See `JobHandle.cancel_pipeline`."""
        return self._job.cancel_pipeline(reason)

    def retry_pipeline(self) -> int:
        """Resumes a failed pipeline at its failed steps, and returns their count. `result()` then waits for those."""
        count = self._task.app.bus.failed_steps(self._job).retry()
        self._job = self._task.job(self.reference)._job
        return count

    def __reduce__(self) -> tuple[object, ...]:
        return self._task.app.tasks[self._task.name].job, (self.reference,)

    def __repr__(self) -> str:
        return f"TaskHandle({self.reference})"


def _later_step(ended: JobHandle) -> JobHandle | None:
    step, _ = ended._core.follow(None, 0.0).wait()
    return None if step.location == ended.location else JobHandle(step)


@dataclass(frozen=True, repr=False)
class Call(Generic[R_co]):
    """A job that is not submitted yet, from `Task.call` or `Task.join`. A task that returns it hands over to it."""

    task: Task[..., R_co, Any]
    arguments: dict[str, Any]
    payload: bytes
    members: Sequence[Call[Any]] | None = None
    """For a join: the calls whose results it gets."""

    def submit(self) -> TaskHandle[R_co]:
        """Returns once the job is stored. In a task, a retry that makes the same call gets the same job, unless that has failed."""
        origin = Origin.of_caller(self.task.app.bus)
        job_id = self.task._job_options.get("job_id") or (origin.next_id(self._digest()) if origin else None)
        job = self._submit(job_id)
        if origin and origin.is_repeated and "job_id" not in self.task._job_options and _has_failed_before(job):
            job = self._submit(job_id, retry_of=job)
        return TaskHandle(self.task, job)

    async def submit_async(self) -> TaskHandle[R_co]:
        return await asyncio.to_thread(self.submit)

    def _digest(self) -> str:
        members = "".join(sorted(member._digest() for member in self.members or ()))
        return _digest(f"{self.task.topic} {members} ".encode() + self.payload)

    def _options(self, job_id: str | None, retry_of: JobHandle | None = None) -> JobOptions:
        options = self.task._job_options
        if retry_of is None:
            return {"job_id": job_id, **options} if job_id else options
        topic, partition, offset = retry_of.location
        # A retry gets no parent later.
        headers = child(None, topic, new_event(headers=options.get("headers", {}))).as_event(topic).headers
        headers[RETRY_OF_HEADER] = f"{topic}/{partition}/{offset}"
        return options | {"job_id": f"retry-{partition}-{offset}", "headers": headers}

    def _submit(self, job_id: str | None, retry_of: JobHandle | None = None) -> JobHandle:
        """Submits the job. As the retry of a join, it first retries the members that have failed."""
        bus, topic = self.task.app.bus, self.task._queue().name
        if self.members is None:
            return bus.submit(topic, self.payload, **self._options(job_id, retry_of))
        # Ids by content, because the next attempt may list the members in another order.
        ids = Origin(_digest(job_id.encode()), 0) if job_id else None
        members = [
            new_event(it.payload, **it._options(ids.next_id(it._digest()) if ids else None)) for it in self.members
        ]
        queue = (self.members[0] if self.members else self).task._queue()
        for member, receipt in zip(self.members, bus.publish_many(queue.name, members) if retry_of else ()):
            if _has_failed_before(run := bus.job(receipt)):
                member._submit(None, retry_of=run)
        follow_up = new_event(self.payload, **self._options(job_id, retry_of))
        return bus.submit_join(queue.name, members, then=topic, then_payload=follow_up).follow_up

    def _hand_over(self, job: JobMessage) -> _core.NewEvent:
        """Starts this call once for `job`, and returns the reference that is that job's result.

        The payload says what was asked for and not where it is, so that a replay can compare it without starting it.
        """
        step: dict[str, Any] = {"topic": self.task.topic}
        is_shown = len(self.payload) <= SHOWN_INPUT_SIZE_MAX
        step |= {"input": json.loads(self.payload)} if is_shown else {"input_digest": _digest(self.payload)}
        if self.members is not None:
            digest = _digest("".join(member._digest() for member in self.members).encode())
            step["joined"] = {"count": len(self.members), "digest": digest}
        headers = {HANDOVER_HEADER: self._start_step(job)} if job.has_effects else {}
        return new_event({"handover": step}, schema=HANDOVER_SCHEMA, headers=headers, outcome="succeeded")

    def _start_step(self, job: JobMessage) -> str:
        bus, topic = self.task.app.bus, self.task._queue().name
        origin = Origin.of(bus, cast(Execution, job._execution))
        job_id = self.task._job_options.get("job_id") or f"step-{origin.name}"
        # The bus may no longer deduplicate the id.
        since = datetime.fromtimestamp(origin.time_ms / 1_000, UTC) - CLOCK_SKEW
        step = next(bus.list_jobs(topic, job_id=job_id, since=since, limit=1), None) if origin.is_repeated else None
        parent = scoped_job.set(job.event)
        try:
            if step is None:
                return "/".join(map(str, (*self._submit(job_id).location, job_id)))
            run = bus.job_at(topic, step.partition, step.latest_run or step.offset)
            if _is_retry(job.event) and _has_failed_before(run):
                self._submit(job_id, retry_of=run)
            return f"{topic}/{step.partition}/{step.offset}/{job_id}"
        finally:
            scoped_job.reset(parent)

    def __repr__(self) -> str:
        return f"Call({self.task.name})"


def _digest(content: bytes) -> str:
    return sha256(content).hexdigest()[:32]


@dataclass
class Origin:
    """Derives the ids of a job's children, alike in all its attempts and retries."""

    name: str
    time_ms: int
    """When its first run was submitted."""
    is_repeated: bool = False
    _counts: Counter[str] = field(default_factory=Counter)
    _lock: Lock = field(default_factory=Lock)

    @classmethod
    def of_caller(cls, bus: BusClient) -> Origin | None:
        """`None` outside a handler, and in a batched one."""
        executions = current.get()
        return cls.of(bus, executions[0]) if executions and not executions[0].subscription.batch_size else None

    @classmethod
    def of(cls, bus: BusClient, execution: Execution) -> Origin:
        if execution not in _origins:
            job, first = execution.job, _first_run(bus, execution.job.event)
            name = (
                f"{first.topic} {first.id.hex()} {execution.subscription.group} {job.replay[0] if job.replay else ''}"
            )
            is_repeated = job.attempt > 1 or first.offset != job.event.offset
            _origins.setdefault(execution, cls(_digest(name.encode()), first.time_ms, is_repeated))
        return _origins[execution]

    def next_id(self, content: str) -> str:
        with self._lock:
            self._counts[content] += 1
            return "child-" + _digest(f"{self.name} {content} {self._counts[content]}".encode())


_origins: WeakKeyDictionary[Execution, Origin] = WeakKeyDictionary()


def _is_retry(run: _core.Event) -> bool:
    return RETRY_OF_HEADER in run.headers or (run.cause is not None and run.cause.topic.endswith(".dead"))


def _has_failed_before(job: JobHandle) -> bool:
    """Whether the job existed already, and it or its last step has failed."""
    if (job.receipt and not job.receipt.duplicate) or job.status().state != "done":
        return False
    try:
        _, ended = job._core.follow(None, 0.0).wait()
    except AccessDenied as problem:
        logger.warning("%s is not retried, because its outcome is unknown: %s", job, problem)
        return False
    return isinstance(ended, _core.Event) and ended.job_error is not None


def _first_run(bus: BusClient, run: _core.Event) -> _core.Event:
    """Follows `arqon job retry`, `arqon dead retry` and the retries of sweeps back, as far as the runs are retained."""
    while _is_retry(run):
        offset, earlier = bus.job_at(run.topic, run.partition, run.offset).status().retry_of, None
        if offset is None or run.headers.get(RERUN_HEADER) == str(offset):
            break
        with (
            suppress(OffsetOutOfRange),
            bus.consume(
                run.topic, start=offset, partitions=[run.partition], stop_at_end=True, payload_references=True
            ) as runs,
        ):
            earlier = runs.next()
        if earlier is None or earlier.offset != offset:
            break
        run = earlier
    return run
