"""Calls of tasks: submitting them, and handing over to them."""

from __future__ import annotations

import asyncio
import json
import os
import time
from base64 import b64encode
from collections import Counter
from collections.abc import Sequence
from contextlib import suppress
from contextvars import Context
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta
from hashlib import sha256
from threading import Lock
from typing import TYPE_CHECKING, Any, Generic, TypeVar, cast
from uuid import UUID
from weakref import WeakKeyDictionary

from .. import _core
from ..bus.sync import BusClient
from ..client import side_calls
from ..client.handles import HANDOVER_HEADER, HANDOVER_SCHEMA, JobHandle
from ..client.parents import child, parent_of
from ..client.resumption import Location, resume, retry_steps
from ..errors import AccessDenied, BusError, OffsetOutOfRange
from ..runtime.connection import logger
from ..runtime.context import current, running_step
from ..runtime.dispatcher import outcome
from ..runtime.effects import scoped_job
from ..runtime.locks import cached_property
from ..runtime.threads import starters
from ..runtime.waiting import run_blocking
from ..sweeps.base import RERUN_HEADER
from ..values.event import JobOptions, new_event
from ..values.packing import Content, json_of
from ..worker.job import REPLAY_STEP_HEADER, Execution, JobMessage
from .handles import TaskHandle

if TYPE_CHECKING:
    from .task import Task

R_co = TypeVar("R_co", covariant=True)

HANDOVER_TIME_HEADER = "arqonbus-handover-us"
RETRY_OF_HEADER = "arqonbus-retry-of"
MEMBERS_HEADER = "arqonbus-members"
"""On the follow-up of a join: the digest of its calls, in their order."""
STEP_OF_HEADER = "arqonbus-step-of"
SHOWN_INPUT_SIZE_MAX = 64 << 10
"""A reference has the digest of a larger input."""
CLOCK_SKEW = timedelta(seconds=15)
JOB_ID_LIFETIME = timedelta(days=1)


@dataclass(repr=False)
class Call(Generic[R_co]):
    """A job that is not submitted yet, from `Task.call` or `Task.join`. A task that returns it hands over to it."""

    task: Task[..., R_co, Any]
    arguments: dict[str, Any]
    payload: Content
    members: Sequence[Call[Any]] | None = None
    """For a join: the calls whose results it gets."""

    def submit(self) -> TaskHandle[R_co]:
        """Returns once the job is stored. In a task, a retry that makes the same call gets the same job, unless that has failed."""
        if (caller := side_calls.caller_of(self.task.app.bus)) is None:
            return self._submit_once()
        if caller.captures:
            handle = self.task._handle(JobHandle(cast(_core.JobHandle, side_calls.Captured(caller, self.task.topic))))
        else:
            with side_calls.unrecorded():
                handle = self._submit_once()
        for member in self.members or ():
            caller.add(member.task.topic, member._event())
        _, partition, offset = handle._job.location
        caller.add(self.task.topic, self._event(), None if caller.captures else (partition, offset))
        return handle

    def _event(self) -> _core.NewEvent:
        """The job without the id that it may be given."""
        return new_event(self.payload, **self._options(None))

    def _submit_once(self) -> TaskHandle[R_co]:
        origin = Origin.of_caller(self.task.app.bus)
        if origin is None or self.task._job_options.get("job_id"):
            job_id = self.task._job_options.get("job_id")
            return self.task._handle(self._submit(job_id, self._members(job_id)))
        job_id = origin.next_id(self._digest)
        members = self._members(job_id)
        if origin.is_repeated:
            self._retry_members(members)
        job = self._submit(job_id, members)
        if members and origin.is_repeated and self._has_other_order(job):
            job_id = "child-" + _digest(f"{job_id} {self._members_digest()}".encode())
            job = self._submit(job_id, members)
        if origin.is_repeated and self._resume([job]):
            job = self._submit(job_id, members, retry_of=job)
        return self.task._handle(job)

    async def submit_async(self) -> TaskHandle[R_co]:
        """Like `submit`, without blocking the event loop."""
        bus, task = self.task.app._clients.get(os.getpid()), self.task
        is_open = task.topic in task.app._queues and bus is not None and task.topic in bus._connection.producers
        # Only a plain call is a single request. One in a job is recorded, and may have been made by an earlier attempt.
        if bus is None or not is_open or self.members is not None or task._job_options.get("job_id") or _is_in_job(bus):
            return await asyncio.to_thread(self.submit)
        return task._handle(bus.job(await outcome(bus._producer(task.topic).submit(self._event()))))

    @cached_property
    def _digest(self) -> str:
        members = "".join(sorted(member._digest for member in self.members or ()))
        return _digest(f"{self.task.topic} {members} ".encode(), json_of(self.payload))

    def _has_other_order(self, follow_up: JobHandle) -> bool:
        """Whether an earlier attempt has stored this join with its members in another order, which changes the result."""
        try:
            stored = _read_run(self.task.app.bus, *follow_up.location)
        except AccessDenied as problem:
            logger.warning("cannot check the order of the members of the earlier join %s: %s", follow_up, problem)
            return False
        return stored is not None and not self._has_members_of(stored)

    def _members_digest(self) -> str:
        return _digest("".join(member._digest for member in self.members or ()).encode())

    @cached_property
    def _members_header(self) -> str:
        """What a repeated join must match. With a caller's id, other spellings of the same calls do."""
        members = self.members or ()
        if self.task._job_options.get("job_id"):
            members = [replace(it, payload=it.task._signature.canonical(it.payload)) for it in members]
        return _digest("".join(member._digest for member in members).encode())

    def _has_members_of(self, stored: _core.Event) -> bool:
        """A stored join may have no digest, or that of its members as they were spelled."""
        return stored.headers.get(MEMBERS_HEADER) in (None, self._members_header, self._members_digest())

    def _options(self, job_id: str | None, retry_of: JobHandle | None = None) -> JobOptions:
        options = self.task._job_options
        if self.members is not None:
            options = options | {"headers": {**options.get("headers", {}), MEMBERS_HEADER: self._members_header}}
        if retry_of is None:
            return {"job_id": job_id, **options} if job_id else options
        topic, partition, offset = retry_of.location
        # A retry gets no parent later.
        headers = child(None, topic, new_event(headers=options.get("headers", {}))).as_event(topic).headers
        headers[RETRY_OF_HEADER] = f"{topic}/{partition}/{offset}"
        return options | {"job_id": f"retry-{partition}-{offset}", "headers": headers}

    def _members(self, name: str | None) -> list[_core.NewEvent]:
        """The jobs of a join. Their ids are by content, because the next attempt may list them in another order."""
        ids = Origin(_digest(name.encode()), 0) if name and self.members else None
        return [
            new_event(it.payload, **it._options(ids.next_id(it._digest) if ids else None)) for it in self.members or ()
        ]

    def _submit(
        self, job_id: str | None, members: list[_core.NewEvent], retry_of: JobHandle | None = None
    ) -> JobHandle:
        try:
            return self._send(job_id, members, retry_of)
        except BusError as problem:
            # The bus knows neither the defaults nor the types, so it may have refused another spelling of this call.
            if problem.code != "ALREADY_EXISTS" or not job_id or (payload := self._earlier_spelling(job_id)) is None:
                raise
        return replace(self, payload=payload)._send(job_id, members, retry_of)

    def _earlier_spelling(self, job_id: str) -> Content | None:
        """The payload of the job with this id, if it can be read and has the same arguments in other bytes."""
        bus, canonical = self.task.app.bus, self.task._signature.canonical
        with suppress(BusError, ValueError, TypeError, AttributeError):
            if (event := _read_run(bus, *bus.job_by_id(self.task._queue().name, job_id).location)) is not None:
                payload = event.payload or bus.resolve_payload(event)._content
                return payload if payload != self.payload and canonical(payload) == canonical(self.payload) else None
        return None

    def _is_in_use(self, job_id: str) -> bool:
        since = datetime.now(UTC) - JOB_ID_LIFETIME
        jobs = self.task.app.bus.list_jobs(self.task._queue().name, job_id=job_id, since=since, limit=1, pipeline=False)
        return next(jobs, None) is not None

    def _send(self, job_id: str | None, members: list[_core.NewEvent], retry_of: JobHandle | None) -> JobHandle:
        bus, topic = self.task.app.bus, self.task._queue().name
        if self.members is None:
            return bus._submit(topic, new_event(self.payload, **self._options(job_id, retry_of)))
        queue = (self.members[0] if self.members else self).task._queue()
        follow_up = new_event(self.payload, **self._options(job_id, retry_of))
        return bus.submit_join(queue.name, members, then=topic, then_payload=follow_up).follow_up

    def _retry_members(self, members: list[_core.NewEvent]) -> None:
        """Submits the members that are missing, and retries or resumes those that have failed."""
        if not self.members:
            return
        bus = self.task.app.bus
        runs = _complete_members(bus, self.members[0].task._queue().name, members)
        if _retry_stored(bus, [run for run in runs if run.receipt and run.receipt.duplicate]):
            return
        failed = self.members[0]._resume(runs)
        for member, run in zip(self.members, runs, strict=True):
            if run.location in failed:
                member._submit(None, [], retry_of=run)

    def _resume(self, jobs: list[JobHandle]) -> set[Location]:
        """Resumes the failed pipelines of earlier jobs of this task, and returns the jobs that must run again."""
        client = self.task.app.bus._connection.core
        ended = [it._core for it in jobs if (not it.receipt or it.receipt.duplicate) and it.status().state == "done"]
        try:
            failed = run_blocking(resume(_gather, client, ended))
        except AccessDenied as problem:
            logger.warning("jobs of %s are not retried, because their outcome is unknown: %s", self.task.topic, problem)
            return set()
        if self.task._queue().exclusive:
            fired = {it.location for it in ended if it.location in failed and _may_have_fired(client, it)}
            if fired:
                logger.warning("jobs that may have fired need `arqon job retry %s --refire`", self.task.topic)
            failed -= fired
        return failed

    def _hand_over(self, job: JobMessage) -> _core.NewEvent:
        """Starts this call once for `job`, and returns the reference that is that job's result.

        The payload says what was asked for and not where it is, so that a replay can compare it without starting it.
        In a pipeline replay it also has the whole jobs, which the replay then runs.
        """
        step: dict[str, Any] = {"topic": self.task.topic}
        text = json_of(self.payload)
        step |= {"input": json.loads(text)} if len(text) <= SHOWN_INPUT_SIZE_MAX else {"input_digest": _digest(text)}
        if self.members is not None:
            step["joined"] = {"count": len(self.members), "digest": self._members_digest()}
        headers: dict[str, str] = {}
        execution = cast(Execution, job._execution)
        if self.task._job_options:
            execution.calls.set_handover(self.task.topic, self._event())
        if not execution.captures_calls:
            started_ns = time.monotonic_ns()
            with side_calls.unrecorded():
                headers[HANDOVER_HEADER] = self._as_step_of(job)._start_step(job)
            headers[HANDOVER_TIME_HEADER] = str((time.monotonic_ns() - started_ns) // 1_000)
        reference: dict[str, Any] = {"handover": step}
        if execution.captures_calls and REPLAY_STEP_HEADER in job.event.headers:
            reference["call"] = self._described()
            if self.members is not None:
                reference["members"] = [member._described() for member in self.members]
        return new_event(reference, schema=HANDOVER_SCHEMA, headers=headers, outcome="succeeded")

    def _described(self) -> dict[str, Any]:
        """The job that this call would submit. Its payload is text, so that numbers keep their digits."""
        job = self._event().as_event(self.task.topic)
        return {
            "topic": job.topic,
            "payload": job.payload.decode(),
            "schema": job.schema,
            "key": b64encode(job.key).decode(),
            "headers": job.headers,
        }

    def _as_step_of(self, job: JobMessage) -> Call[R_co]:
        """Marks this call and its members, so that they wait for the result of `job`. Shared jobs must not wait."""
        options = self.task._job_options
        # A replay's result is not that of its job.
        if options.get("job_id") or cast(Execution, job._execution).job.replay:
            return self
        headers = {**(options.get("headers") or {}), STEP_OF_HEADER: str(UUID(bytes=job.event.id))}
        members = self.members and [member._as_step_of(job) for member in self.members]
        return replace(self, task=self.task.options(headers=headers), members=members)

    def _start_step(self, job: JobMessage) -> str:
        bus, topic = self.task.app.bus, self.task._queue().name
        origin = Origin.of(bus, cast(Execution, job._execution))
        job_id = self.task._job_options.get("job_id") or f"step-{origin.name}"
        # The bus may no longer deduplicate the id.
        since = datetime.fromtimestamp(origin.time_ms / 1_000, UTC) - CLOCK_SKEW
        earlier = bus.list_jobs(topic, job_id=job_id, since=since, limit=1, pipeline=False)
        step = next(earlier, None) if origin.is_repeated else None
        parent = scoped_job.set(job.event)
        try:
            members = self._members(job_id)
            run = None if step is None else bus.job_at(topic, step.partition, step.latest_run or step.offset)
            # The job with a given id may be another caller's, whose result must not count for other arguments.
            if step is None or run is None or (self.task._job_options.get("job_id") and self._differs_from(run)):
                if _is_retry(job.event):
                    if members and self.task._job_options.get("job_id") and self._is_in_use(job_id):
                        # A join that is refused must not start its members.
                        self._submit(job_id, members)
                    self._retry_members(members)
                return "/".join(map(str, (*self._submit(job_id, members).location, job_id)))
            self._reuse_step(job, run, members)
            return f"{topic}/{step.partition}/{step.offset}/{job_id}"
        finally:
            scoped_job.reset(parent)

    def _reuse_step(self, job: JobMessage, run: JobHandle, members: list[_core.NewEvent]) -> None:
        """Keeps the step that `job` has started before. A retry of `job` also retries what has failed of it."""
        differs = self._differs_from(run)
        if _is_retry(job.event):
            # The bus may no longer deduplicate the members' ids, so they are found through their follow-up.
            if members and not differs and _retry_stored(self.task.app.bus, [run]):
                return
            if self._resume([run]):
                self._retry_members(members)
                self._submit(None, members, retry_of=run)
                return
        if differs:
            message = "%s keeps its next job %s/%d/%d, which has other arguments; submit a new job to use the new ones"
            logger.warning(message, job._execution, *run.location)

    def _differs_from(self, run: JobHandle) -> bool:
        """Whether a stored job is known to have other arguments than this call."""
        bus = self.task.app.bus
        # A job that cannot be read or parsed is still the step.
        with suppress(BusError, ValueError):
            if (event := _read_run(bus, *run.location)) is not None:
                if not self._has_members_of(event):
                    return True
                stored = event.payload or bus.resolve_payload(event)._content
                return stored != self.payload and json.loads(json_of(stored)) != json.loads(json_of(self.payload))
        return False

    def __repr__(self) -> str:
        return f"Call({self.task.name})"


def _is_in_job(bus: BusClient) -> bool:
    return bool(current.get() or starters() or parent_of(bus))


def _digest(start: bytes, rest: bytes = b"") -> str:
    digest = sha256(start)
    digest.update(rest)
    return digest.hexdigest()[:32]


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
        # The next attempt may not run the step, which must not shift the ids of the calls after it.
        if (step := running_step.get()) and step.call:
            content += step.call.scope.hex()
        with self._lock:
            self._counts[content] += 1
            return "child-" + _digest(f"{self.name} {content} {self._counts[content]}".encode())


_origins: WeakKeyDictionary[Execution, Origin] = WeakKeyDictionary()


def _is_retry(run: _core.Event) -> bool:
    return RETRY_OF_HEADER in run.headers or (run.cause is not None and run.cause.topic.endswith(".dead"))


async def _gather(pendings: Sequence[_core.Pending[Any]]) -> list[Any]:
    return [pending.wait() for pending in pendings]


def _retry_stored(bus: BusClient, jobs: list[JobHandle]) -> bool:
    """Retries the unfinished steps of these jobs from their records, in batches. Returns whether that covered all."""
    offsets: dict[tuple[str, int], list[int]] = {}
    for topic, partition, offset in (job.location for job in jobs):
        offsets.setdefault((topic, partition), []).append(offset)
    return not any(run_blocking(retry_steps(_gather, bus._connection.core, *at, offsets[at])) for at in offsets)


def _may_have_fired(client: _core.Client, job: _core.JobHandle) -> bool:
    ended = job.result().wait()
    return isinstance(ended, str) or any(_core.may_have_fired(client, job.location[0], [ended]).wait())


def _complete_members(bus: BusClient, topic: str, members: list[_core.NewEvent]) -> list[JobHandle]:
    """Submits a join's members. The missing ones get the app version of those that an earlier attempt has stored."""
    [first] = bus.publish_many(topic, members[:1])
    rest = [child(None, topic, member) for member in members[1:]]
    # Without access, `submit_join` warns.
    with suppress(AccessDenied):
        stored = _read_run(bus, *bus.job(first).location) if first.duplicate else None
        is_own = stored and stored.headers.get("arqonbus-job-id", "").startswith("child-")
        if stored and is_own and (version := stored.headers.get("arqonbus-app-version")):
            rest = [member.pinned_to(version) for member in rest]
    # In the handler's context, the client would pin them to the handler's version.
    receipts = Context().run(bus.publish_many, topic, rest)
    return [bus.job(receipt) for receipt in (first, *receipts)]


def _read_run(bus: BusClient, topic: str, partition: int, offset: int) -> _core.Event | None:
    """`None` if it is no longer retained."""
    with (
        suppress(OffsetOutOfRange),
        bus.consume(topic, start=offset, partitions=[partition], stop_at_end=True, payload_references=True) as runs,
    ):
        if (run := runs.next()) is not None and run.offset == offset:
            return run
    return None


def _first_run(bus: BusClient, run: _core.Event) -> _core.Event:
    """Follows `arqon job retry`, `arqon dead retry` and the retries of sweeps back, as far as the runs are retained."""
    while _is_retry(run):
        offset = bus.job_at(run.topic, run.partition, run.offset).status().retry_of
        if offset is None or run.headers.get(RERUN_HEADER) == str(offset):
            break
        if (earlier := _read_run(bus, run.topic, run.partition, offset)) is None:
            logger.warning(
                "%s/%d/%d has expired, so its retry cannot reuse its steps", run.topic, run.partition, offset
            )
            break
        run = earlier
    return run
