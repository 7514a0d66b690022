"""Fan-out and join: a set of jobs, and a follow-up job that runs when all of them have ended."""

from __future__ import annotations

import itertools
import math
import operator
import time
from collections.abc import AsyncIterator, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from hashlib import sha256
from typing import TYPE_CHECKING, Any, Generic, Protocol, TypeVar, Unpack, overload
from weakref import WeakKeyDictionary

from .. import _core
from ..errors import BusError, Invalid, JobFailed, NoResult
from ..runtime.connection import Connection
from ..runtime.context import current
from ..runtime.dispatcher import outcome
from ..runtime.effects import Replay, replay_of, require_effects
from ..runtime.waiting import Wait, blocking, run_blocking
from ..values.event import JobOptions, Payload, Seconds, new_event, seconds
from ..values.tables import rows_of
from .handles import HANDOVER_SCHEMA, AsyncJobHandle, JobHandle, result_of
from .parents import child

if TYPE_CHECKING:
    from ..runtime.context import Execution

T = TypeVar("T")
Handle = TypeVar("Handle", JobHandle, AsyncJobHandle)

JOINED_COUNT_MAX = 200_000

_started: WeakKeyDictionary[Execution, dict[str, Iterator[int]]] = WeakKeyDictionary()
"""Numbers the joins that one call of a handler starts between the same two topics."""


@dataclass(frozen=True, repr=False)
class Join(Generic[Handle]):
    """A submitted join."""

    jobs: list[Handle]
    """In the order of the payloads."""
    follow_up: Handle

    def __repr__(self) -> str:
        return f"Join({len(self.jobs)} jobs, follow_up={self.follow_up})"


@dataclass(frozen=True)
class JoinedJob(Generic[Handle]):
    """One job of a join, and how it ended."""

    handle: Handle
    outcome: str
    """A `JobOutcome`, or for a job without a result: `settled` (acknowledged), `gone` (no longer retained) or
    `unfinished` (the join timed out).
    """
    result: _core.Event | None
    """The result event, even if the job failed."""
    error: BusError | None
    """`JobFailed` or `NoResult`, unless the job succeeded."""

    @overload
    def json(self, /, *, raw: bool = False) -> Any: ...
    @overload
    def json(self, kind: type[T], /, *, raw: bool = False) -> T: ...

    def json(self, kind: Any = None, /, *, raw: bool = False) -> Any:
        """Returns the result parsed as JSON, or into the type `kind`. Raises the job's error if it has one."""
        if self.error is not None:
            raise self.error
        return None if self.result is None else self.result.json(kind, raw=raw)


def _joined_job(handle: Handle, ended: _core.Event | str | None) -> JoinedJob[Handle]:
    ended, error = ended or "unfinished", None
    try:
        result_of(ended)
    except (JobFailed, NoResult) as problem:
        error = problem.with_traceback(None)
    if isinstance(ended, str):
        return JoinedJob(handle, ended, None, error)
    return JoinedJob(handle, ended.outcome or "succeeded", ended, error)


class ReceivedJob(Protocol):
    """A job as a worker gets it: a `Job` or a `JobMessage`, or their `async` forms."""

    @property
    def event(self) -> _core.Event: ...

    @property
    def _core(self) -> _core.Job: ...


def _default_id(executions: Sequence[Execution], topic: str, then: str) -> str | None:
    """An id that every attempt of the running job derives alike. `None` outside a handler."""
    if not executions:
        return None
    execution = executions[0]
    if execution.subscription.batch_size:
        message = "join_id is required in a batched handler; derive it from the job, such as job.event.id.hex()"
        raise Invalid(message, "INVALID", field="join_id")
    event, replay_id = execution.job.event, Replay(*execution.job.replay).id if execution.job.replay else ""
    origin = f"{event.topic} {event.id.hex()} {execution.subscription.group} {replay_id} {topic} {then}"
    number = next(_started.setdefault(execution, {}).setdefault(origin, itertools.count()))
    return f"join-{sha256(origin.encode()).hexdigest()[:32]}-{number}"


class JoinBase:
    """Join support shared by the synchronous and asyncio clients."""

    _connection: Connection
    _execution: Execution | None

    def _submitting_join(
        self,
        topic: str,
        payloads: Iterable[Payload | _core.NewEvent],
        then: str,
        then_payload: Payload | _core.NewEvent,
        join_id: str | None,
        join_timeout: Seconds | None,
        options: JobOptions,
    ) -> _core.Pending[tuple[list[_core.JobHandle], _core.JobHandle]]:
        executions = current.get() if self._execution is None else (self._execution,)
        require_effects("submit a join", self)
        for option in options.keys() & {"job_id", "event_id"}:
            raise Invalid(f"{option} identifies a single job; pass join_id instead", "INVALID", field=option)
        if isinstance(payloads, str | bytes | Mapping):
            message = f"payloads is {type(payloads).__name__}; expected a list with one payload per job"
            raise Invalid(message, "INVALID", field="payloads")
        if (rows := rows_of(payloads)) is not None:
            payloads = rows
        check_join_size("payloads", operator.length_hint(payloads))
        # Everything is encoded first, so that a payload that cannot be encoded leaves no jobs behind.
        jobs = [_event_of(payload, options) for payload in itertools.islice(payloads, JOINED_COUNT_MAX + 1)]
        check_join_size("payloads", len(jobs))
        follow_up, timeout = _event_of(then_payload, {}), None if join_timeout is None else seconds(join_timeout)
        if join_id is None and follow_up.as_event(then).job_id is None:
            join_id = _default_id(executions, topic, then)
        jobs, follow_up = [child(self, topic, job) for job in jobs], child(self, then, follow_up)
        return _core.submit_join(self._connection.core, topic, jobs, then, follow_up, join_id, timeout)

    def _outcomes(self, follow_up: ReceivedJob | _core.Event) -> _core.JoinedOutcomes:
        event = follow_up if isinstance(follow_up, _core.Event) else follow_up.event
        replay = replay_of(self) if isinstance(follow_up, _core.Event) else follow_up._core.replay
        return _core.JoinedOutcomes(self._connection.core, event, replay is not None)


async def next_joined(
    wait: Wait, outcomes: _core.JoinedOutcomes, deadline: float
) -> tuple[_core.JobHandle, _core.Event | str | None] | None:
    """The next job and how it ended. If it has handed over, waits for its last step until `deadline`, in Unix time."""
    joined = await wait(outcomes.next())
    if joined is not None and isinstance(result := joined[1], _core.Event) and result.schema == HANDOVER_SCHEMA:
        _, ended = await wait(joined[0].follow(result, max(0.0, deadline - time.time())))
        return joined[0], ended
    return joined


def deadline_of(follow_up: ReceivedJob | _core.Event) -> float:
    """When the join times out, in Unix time."""
    event = follow_up if isinstance(follow_up, _core.Event) else follow_up.event
    # The event's time is when it became due. A UUIDv7 starts with the time of its submission.
    submitted_ms = min(int.from_bytes(event.id[:6]), event.time_ms) if event.id[6] >> 4 == 7 else event.time_ms
    return (submitted_ms + float(event.headers.get("arqonbus-after-timeout-ms", math.inf))) / 1_000


def check_join_size(field: str, count: int) -> None:
    if count > JOINED_COUNT_MAX:
        raise Invalid(f"{field} of one join are limited to {JOINED_COUNT_MAX}", "INVALID", field=field)


def _event_of(payload: Payload | _core.NewEvent, options: JobOptions) -> _core.NewEvent:
    return payload if isinstance(payload, _core.NewEvent) else new_event(payload, **options)


class JoinMixin(JoinBase):
    """The join methods of `BusClient`."""

    def submit_join(
        self,
        topic: str,
        payloads: Iterable[Payload | _core.NewEvent],
        *,
        then: str,
        then_payload: Payload | _core.NewEvent = "{}",
        join_id: str | None = None,
        join_timeout: Seconds | None = None,
        **options: Unpack[JobOptions],
    ) -> Join[JobHandle]:
        """Submits up to 200,000 jobs to `topic`, and a follow-up job to `then` that runs once all have ended.

        Returns when they are stored. `options` apply to each plain payload; a `new_event` has its own. With
        `join_timeout`, the follow-up runs after that time at the latest.

        With `join_id`, repeating an interrupted call completes the join and creates nothing twice. In a handler, it
        defaults to an id derived from the running job, so each attempt must submit the same payloads in the same order.
        The handler of a replayed job gets `Invalid` unless the replay allows effects.
        """
        submitting = self._submitting_join(topic, payloads, then, then_payload, join_id, join_timeout, options)
        jobs, follow_up = submitting.wait()
        return Join([JobHandle(job) for job in jobs], JobHandle(follow_up))

    def joined_jobs(self, follow_up: ReceivedJob | _core.Event) -> Iterator[JoinedJob[JobHandle]]:
        """Yields the jobs that a follow-up job has waited for, in submission order, with their results.

        A replayed follow-up sees them as they were when its live run started. For a task that has handed over, this
        waits for the last step, until the join times out.
        """
        outcomes, deadline = self._outcomes(follow_up), deadline_of(follow_up)
        while (joined := run_blocking(next_joined(blocking, outcomes, deadline))) is not None:
            yield _joined_job(JobHandle(joined[0]), joined[1])


class AsyncJoinMixin(JoinBase):
    """The join methods of `AsyncBusClient`. See `JoinMixin`."""

    async def submit_join(
        self,
        topic: str,
        payloads: Iterable[Payload | _core.NewEvent],
        *,
        then: str,
        then_payload: Payload | _core.NewEvent = "{}",
        join_id: str | None = None,
        join_timeout: Seconds | None = None,
        **options: Unpack[JobOptions],
    ) -> Join[AsyncJobHandle]:
        """See `BusClient.submit_join`."""
        submitting = self._submitting_join(topic, payloads, then, then_payload, join_id, join_timeout, options)
        jobs, follow_up = await outcome(submitting)
        return Join([AsyncJobHandle(job) for job in jobs], AsyncJobHandle(follow_up))

    async def joined_jobs(self, follow_up: ReceivedJob | _core.Event) -> AsyncIterator[JoinedJob[AsyncJobHandle]]:
        """See `BusClient.joined_jobs`."""
        outcomes, deadline = self._outcomes(follow_up), deadline_of(follow_up)
        while (joined := await next_joined(outcome, outcomes, deadline)) is not None:
            yield _joined_job(AsyncJobHandle(joined[0]), joined[1])
