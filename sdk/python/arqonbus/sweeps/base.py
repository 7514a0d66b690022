"""Submits, retries and cancels the jobs of a sweep."""

from __future__ import annotations

import asyncio
import json
import os
import sys
from abc import ABC, abstractmethod
from collections import Counter, deque
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence, Sized
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, NamedTuple, cast

from .. import _core
from ..client.handles import result_of
from ..client.listing import JobFilter, ListedJob, Pager, warn_of_fired
from ..client.parents import child_marker
from ..client.progress import Progress, ProgressLine
from ..client.resumption import resume
from ..errors import AccessDenied, BusError, Invalid, JobFailed, NoResult, UnknownOutcome
from ..runtime.connection import CLOSE_SECONDS, Connection, exit_hooks, logger
from ..runtime.context import current
from ..runtime.process import guard_exit
from ..runtime.waiting import run_blocking
from ..values import codec, packing, tables
from ..values.event import JobOptions, new_event
from . import reruns
from .point import SweepPoint

if TYPE_CHECKING:
    from _typeshed import DataclassInstance
    from pydantic import BaseModel

    from ..worker.operator import OperatorBase

    Parameters = Mapping[str, Any] | DataclassInstance | BaseModel
else:
    Parameters = object

SWEEP_HEADER = "arqonbus-sweep"
"""The name of a job's sweep."""
RERUN_HEADER = "arqonbus-rerun-of"
"""The offset of a run that succeeded but is to be computed again, with any steps that it started."""
ANY_VERSION = "*"
"""As `operator_version`: stored results of all versions are reused."""
SUBMIT_BATCH_SIZE = 10_000
"""Jobs that may be unconfirmed while the rest of a sweep is submitted."""
CANCEL_BATCH_SIZE = 100
"""Batch size for inspecting and cancelling jobs."""
LINGER_COUNT_MIN = 500
"""With this many jobs in flight, the next ones wait a few milliseconds, so that they share a log entry."""
NAME_SIZE_MAX = 900
"""Limit on a sweep's name in bytes. The name is part of its job ids."""
REPEAT_NOTE = (
    "Jobs that were already submitted may still run, and would run again if you repeat this sweep. "
    "A sweep with a `name` runs each job once."
)
NOT_STARTED = {"scheduled", "waiting", "retrying"}
FAILED = ["failed", "cancelled", "expired", "dead"]
FINISHED = {"done", "gone"}


@dataclass(slots=True)
class SweepJob:
    """A job of a sweep."""

    number: int
    parameters: Mapping[str, Any]
    payload: object
    job_id: str = ""
    has_outcome: bool = False
    """Whether a run has ended. If the job still waits, it was retried."""
    repeats: int = 0
    """The last part of its id. A retry that was stored without a link has the next number."""
    awaited_run: tuple[int, int] | None = None
    """The existing run whose result it waits for, if it was not submitted."""
    is_resumed: bool | None = None
    """Whether its pipeline continues at a later step, so that the job is not retried. `None` until that was tried."""


class HeldRetry(NamedTuple):
    """The retry of an ordered job, and the outcome that its point keeps if it is not retried after all."""

    ended: _core.Event | str
    is_rerun: bool
    run: tuple[int, int]
    error: BusError | None
    version: str | None


class ReusedResult(NamedTuple):
    """The successful result of a run from an earlier sweep."""

    job: SweepJob
    result: _core.Event
    version: str | None
    run: tuple[int, int]


class CancelCounts(NamedTuple):
    """Job counts after a sweep is cancelled."""

    cancelled: int
    running: int


def check_queue(topic: _core.Topic) -> _core.Topic:
    if topic.topic_class != "jobs":
        raise Invalid(
            f"topic: {topic.name} is not a jobs topic; use a name that ends in .jobs", "INVALID", field="topic"
        )
    return topic


def of_item(index: int, problem: Invalid, consequence: str = "") -> Invalid:
    """The same error, naming the input that has caused it."""
    return type(problem)(f"item {index}: {problem}{consequence}", problem.code, field=problem.field)


def named(name: str) -> JobFilter:
    """Selects the jobs of a sweep. Brokers have an index for a filter of exactly this form."""
    header = f'"{SWEEP_HEADER}"'
    return {"filter": f"{header} in event.headers && event.headers[{header}] == {json.dumps(name, ensure_ascii=False)}"}


class SweepBase(ABC):
    """Logic shared by `Sweep` and `AsyncSweep`, which differ in how they wait."""

    def __init__(
        self,
        client: OperatorBase,
        producer: _core.Producer,
        queue: _core.Topic,
        parameters: Iterable[Parameters] | tables.Table,
        name: str | None,
        operator_version: str | None,
        under_way: int,
        progress: Progress,
        refire: bool,
        options: JobOptions,
    ) -> None:
        """Use `BusClient.map`."""
        topic, core, rows = queue.name, client._connection.core, tables.rows_of(parameters)
        parameters = cast("Iterable[Parameters]", parameters) if rows is None else rows
        for option in ("job_id", "event_id"):
            if option in options:
                raise Invalid(
                    f"{option} identifies a single job; give the sweep a name instead", "INVALID", field=option
                )
        if name is not None and not 0 < len(name.encode()) <= NAME_SIZE_MAX:
            raise Invalid(f"name must have 1 to {NAME_SIZE_MAX} bytes", "INVALID", field="name")
        if under_way < 1:
            raise Invalid("under_way must be 1 or more", "INVALID", field="under_way")
        if name is not None:
            options["headers"] = {**options.get("headers", {}), SWEEP_HEADER: name}
        self._connection = client._connection
        self._mark_child = child_marker(client)
        self.topic, self._name, self._options = topic, name, options
        self._operator_version = self._expected_version = None if operator_version == ANY_VERSION else operator_version
        self._awaits_version = name is not None and operator_version is None and not queue.exclusive
        """Whether the first new result is yet to show which operator version runs the jobs."""
        self._may_repeat_effects = operator_version is not None
        """Whether the caller has named the version, so that steps that are not `replay_safe` may run again."""
        self._safety: reruns.Safety = {}
        self._reused: deque[ReusedResult] = deque()
        """They wait for that version, since those of another are recomputed."""
        self._is_exclusive, self._refire = queue.exclusive, refire
        self.may_have_fired = 0
        """How many failed or outdated points so far may have fired before. They run again only with `refire=True`."""
        self._reported_fired = 0
        self.operator_versions: Counter[str] = Counter()
        """How many of the successful results so far each operator version has produced."""
        self._parameters: Iterator[Parameters] | None = iter(parameters)
        self._waiting: dict[int, SweepJob] = {}
        self._to_resume: list[tuple[SweepJob, tuple[int, int]]] = []
        """Waiting jobs whose earlier run has failed at a later step."""
        self._held_retries: dict[int, HeldRetry] = {}
        """By the numbers of waiting jobs. The outcomes of earlier runs arrive in any order."""
        self._outdated_ids: set[str] | None = None
        self._occurrences: Counter[str] = Counter()
        self._client, self._listing = core, Pager(topic, None, {"pipeline": False})
        self._listed: dict[str, tuple[int, int]] = {}
        """The latest runs of the jobs of this name, and of unlinked retries, by id, as far as they are listed."""
        self._listed_ms: dict[tuple[int, int], int] = {}
        """For those runs: a time before their results."""
        self._listed_outdated: dict[tuple[int, int], bool] = {}
        """Whether a listed run had failed, or had a result of the wrong version. Absent if the listing did not say."""
        self._in_flight_max = under_way
        self._mailbox = _core.Mailbox()
        self._submitter = _core.Submitter(core, producer, self._mailbox)
        """Dropping it with the sweep stops the wait for results. The jobs keep running."""
        self._ready: deque[tuple[int, _core.Outcome]] = deque()
        self._points: list[SweepPoint | None] = []
        """By number. `None` until the job has ended."""
        self._arrived: list[SweepPoint] = []
        self._is_cancelled = False
        self._fatal_error: BusError | None = None
        self._waiter_count = 0
        self._total = total = len(parameters) if isinstance(parameters, Sized) else None
        self._line = ProgressLine(topic, total, progress is True)
        self._bar = progress(total=total, desc=topic) if callable(progress) else None

    async def _start(self) -> None:
        """Submits the first jobs."""
        await self._list_earlier_jobs()
        self._submit_more()
        _unfinished.difference_update([sweep for sweep in _unfinished.copy() if sweep._is_submitted])
        if executions := current.get():
            # The worker loop finishes it before the handler's result is stored.
            executions[0].sweeps.append(self)
        else:
            guard_exit()
            _unfinished.add(self)

    async def _list_earlier_jobs(self) -> None:
        """Finds the retained jobs of this name, since the bus deduplicates their ids only for a day."""
        if self._name is None:
            return
        if not self._is_exclusive:
            self._listing = Pager(self.topic, None, named(self._name))
        try:
            await self._list_back_to(None)
        except AccessDenied:
            # A filter needs permission to read the jobs.
            self._listing = Pager(self.topic, None, {"pipeline": not self._is_exclusive})
            await self._list_back_to(None)

    @abstractmethod
    async def _wait_readable(self, mailbox: _core.Mailbox) -> None:
        """Waits until `mailbox` has an outcome."""

    # One job

    def _submit_more(self) -> None:
        may_linger = len(self._waiting) >= LINGER_COUNT_MIN
        try:
            self._take_parameters()
        finally:
            if not may_linger or len(self._waiting) < self._in_flight_max:
                self._submitter.flush()

    def _take_parameters(self) -> None:
        while self._parameters is not None and len(self._waiting) < self._in_flight_max:
            try:
                parameters = next(self._parameters)
            except StopIteration:
                self._parameters = None
                return
            payload = parameters
            if type(parameters) is not dict and codec.is_record(parameters):
                parameters = codec.fields_of(parameters)
            if not isinstance(parameters, dict) and not isinstance(parameters, Mapping):
                given = f"parameters must be dicts or dataclasses, not {type(parameters).__name__}"
                self._fatal_error = Invalid(given, "INVALID", field="parameters")
                raise self._fatal_error
            job = SweepJob(len(self._points), parameters, payload)
            self._points.append(None)
            try:
                if self._name is not None:
                    job.job_id = self._job_id(self._name, job)
                self._submit(job, job.job_id and f"{job.job_id}/0")
            except Invalid as problem:
                self._end(job, None, problem)

    def _event(self, job: SweepJob, options: JobOptions) -> _core.NewEvent:
        return new_event(cast(Parameters, job.payload), **options)

    def _content(self, job: SweepJob) -> packing.Content:
        return self._event(job, {}).payload

    def _is_ordered(self, job: SweepJob) -> bool:
        return bool(self._options.get("in_order"))

    def _job_id(self, name: str, job: SweepJob) -> str:
        """Returns an id that is stable across sweeps with this name. Repeated parameter sets get distinct ids."""
        digest = packing.sorted_digest(self._content(job))[:32]
        self._occurrences[digest] += 1
        return f"{name}/{digest}/{self._occurrences[digest]}"

    def _submit(
        self, job: SweepJob, job_id: str = "", retry_of: tuple[str, int, int] | None = None, is_rerun: bool = False
    ) -> None:
        if job_id in self._listed:
            self._await(job, self._listed[job_id])
            return
        job.awaited_run, options = None, self._options.copy()
        if job_id:
            options["job_id"] = job_id
        if retry_of and is_rerun:
            options["headers"] = {**options["headers"], RERUN_HEADER: str(retry_of[2])}
        event = self._event(job, options)
        self._submitter.submit(job.number, self._mark_child(event) if self._mark_child else event, retry_of)
        self._waiting[job.number] = job

    def _await(self, job: SweepJob, run: tuple[int, int]) -> None:
        """Waits for a listed run instead of submitting the job."""
        job.awaited_run, self._waiting[job.number] = run, job
        handle = self._client.job(self.topic, *run, self._listed_ms.get(run, 0))
        if outcome := handle.sweep_result().start(self._mailbox, job.number):
            self._ready.append((job.number, outcome))

    def _on_outcome(self, job: SweepJob, outcome: _core.Outcome) -> Awaitable[None] | None:
        """Ends a job that has succeeded in this sweep. For any other, returns what is left to do."""
        job.has_outcome = True
        try:
            answer: Any = (outcome.get(), job.awaited_run) if job.awaited_run else outcome.get()
            (ended, version), earlier_run = answer
        except Invalid as problem:
            self._end(job, None, problem)
            return None
        if earlier_run or self._awaits_version or isinstance(ended, str) or ended.job_error is not None:
            return self._on_end(job, ended, version, earlier_run)
        self._end(job, ended, None, version)
        return None

    async def _on_end(
        self, job: SweepJob, ended: _core.Event | str, version: str | None, earlier_run: tuple[int, int] | None
    ) -> None:
        """Ends a job, or retries it if its latest run is not from this sweep and has an outdated result."""
        error: BusError | None = None
        try:
            result = result_of(ended)
            if self._awaits_version and earlier_run:
                self._reused.append(ReusedResult(job, result, version, earlier_run))
                return
            if self._awaits_version:
                self._set_version(result, version)
            is_outdated = self._operator_version not in (None, version)
        except (JobFailed, NoResult) as problem:
            error = problem
            # A job without a result may have succeeded.
            is_outdated = problem.code not in ("SETTLED", "GONE")
        try:
            if job.job_id and earlier_run and is_outdated and not self._is_cancelled and not job.is_resumed:
                is_later_step = self._is_from_later_step(ended, earlier_run)
                is_rerun = error is None or (is_later_step and self._operator_version not in (None, version))
                try:
                    if is_rerun and await self._would_repeat_effects(ended, earlier_run):
                        if error is None:
                            return
                        is_rerun = False
                    if error is not None:
                        await self._check_not_restored(ended)
                except BusError as refusal:
                    error = refusal
                    return
                if is_later_step and not is_rerun and job.is_resumed is None:
                    job.has_outcome = False
                    self._waiting[job.number] = job
                    self._to_resume.append((job, earlier_run))
                elif self._is_ordered(job):
                    await self._list_back_to(f"{job.job_id}/0")
                    job.has_outcome = False
                    self._waiting[job.number] = job
                    self._held_retries[job.number] = HeldRetry(ended, is_rerun, earlier_run, error, version)
                else:
                    await self._retry(job, ended, is_rerun, *earlier_run)
        finally:
            if job.number not in self._waiting:
                self._end(job, ended if isinstance(ended, _core.Event) else None, error, version)

    async def _would_repeat_effects(self, ended: _core.Event | str, run: tuple[int, int]) -> bool:
        """Whether recomputing a run would repeat a step with `replay_safe=False`. Raises `Invalid` if that is unknown."""
        if self._may_repeat_effects:
            return False
        own = None if isinstance(ended, str) or self._is_from_later_step(ended, run) else ended
        try:
            return await reruns.has_unsafe_step(self._all, self._client, (self.topic, *run), own, self._safety)
        except BusError as problem:
            raise Invalid(
                f"{self.topic}/{run[0]}/{run[1]} has a result of another version, and running it again may repeat side "
                f'effects ({problem}); pass operator_version="{self._operator_version}" to run it again, or "*" to keep it',
                "INVALID",
                field="operator_version",
            ) from problem

    async def _check_not_restored(self, ended: _core.Event | str) -> None:
        """Raises `NoResult` for a job that a restore has not run. On an exclusive queue, `refire` runs it."""
        if not (self._is_exclusive and self._refire) and await reruns.is_restored(self._all, self._client, ended):
            raise NoResult(
                "the job was restored from a backup without its result, and may have succeeded; to run it again, "
                "submit it under another name",
                "GONE",
            )

    def _set_version(self, result: _core.Event, version: str | None) -> None:
        """Takes the version of this result as the one wanted, unless its handler must not run twice."""
        self._awaits_version = False
        self._operator_version = None if reruns.is_unsafe(result) else version or None
        self._outdated_ids = None
        self._listed_outdated.clear()

    async def _release_reused(self) -> bool:
        """Ends or retries the jobs of reused results, once the version is known. Returns whether there were any."""
        if self._awaits_version and self._reused and not self._waiting and self._parameters is None:
            # No job has succeeded in this sweep.
            newest = max(self._reused, key=lambda reused: reused.result.time_ms)
            self._set_version(newest.result, newest.version)
        count = len(self._reused)
        while self._reused and not self._awaits_version and len(self._waiting) < self._in_flight_max:
            await self._on_end(*self._reused.popleft())
        return len(self._reused) < count

    def _is_from_later_step(self, ended: _core.Event | str, run: tuple[int, int]) -> bool:
        cause = None if isinstance(ended, str) else ended.cause
        return cause is not None and (cause.topic, cause.partition, cause.offset) != (self.topic, *run)

    async def _resume(self) -> None:
        """Resumes pipelines together, and waits for their jobs again."""
        runs = [self._client.job(self.topic, *run, self._listed_ms.get(run, 0)) for _, run in self._to_resume]
        try:
            own = set() if self._is_cancelled else await resume(self._all, self._client, runs, self._refire)
        except BusError as problem:
            if problem.retryable:
                return
            raise
        for job, run in self._to_resume:
            job.is_resumed = job.has_outcome = (self.topic, *run) not in own
            self._await(job, run)
        self._to_resume.clear()

    async def _release_retries(self) -> bool:
        """Submits the held retries in input order. Returns `False` while the outcome of an outdated run is missing."""
        if self._outdated_ids is None:
            try:
                self._outdated_ids = await self._retry_candidates()
            except BusError as problem:
                if not problem.retryable:
                    raise
            return True
        for job in self._waiting.values():
            if not job.has_outcome and job.number not in self._held_retries and f"{job.job_id}/0" in self._outdated_ids:
                return False
        for number in sorted(self._held_retries):
            # Another waiter may have taken it.
            if held := self._held_retries.pop(number, None):
                job = self._waiting.pop(number)
                job.has_outcome = True
                try:
                    await self._retry(job, held.ended, held.is_rerun, *held.run)
                finally:
                    if number not in self._waiting:
                        self._end(job, None if isinstance(held.ended, str) else held.ended, held.error, held.version)
        return True

    async def _retry(
        self, job: SweepJob, ended: _core.Event | str, is_rerun: bool, partition: int, offset: int
    ) -> None:
        """Retries a run. If a retry is already stored without a link, submits that job's id to get its outcome."""
        await self._list_back_to(f"{job.job_id}/0")
        may_have_fired = await self._may_have_fired(ended)
        if self._is_cancelled:
            return
        retry_id, repeat_id = f"retry-{partition}-{offset}", f"{job.job_id}/{job.repeats + 1}"
        if may_have_fired and retry_id not in self._listed and repeat_id not in self._listed:
            self.may_have_fired += 1
            if not self._refire:
                return
        if retry_id in self._listed and (self._is_exclusive or self._listed[retry_id][0] != partition):
            self._submit(job, retry_id)
        elif retry_id not in self._listed and repeat_id in self._listed:
            job.repeats += 1
            self._submit(job, repeat_id)
        else:
            self._submit(job, retry_of=(self.topic, partition, offset), is_rerun=is_rerun)

    async def _may_have_fired(self, ended: _core.Event | str) -> bool:
        if not self._is_exclusive or isinstance(ended, str):
            return self._is_exclusive
        (answers,) = await self._all([_core.may_have_fired(self._client, self.topic, [ended])])
        return any(answers)

    async def _list_back_to(self, job_id: str | None) -> None:
        """Continues the listing, newest first, to this job or its end."""
        while job_id not in self._listed and not self._listing.is_finished:
            try:
                page = await self._next_page(self._listing)
            except BusError as problem:
                if problem.retryable:
                    continue
                raise
            for listed in page:
                if not listed.job_id.startswith((f"{self._name}/", "retry-")):
                    continue
                if listed.state not in FINISHED:
                    self._listed_outdated[listed.partition, listed.offset] = self._is_outdated(listed)
                if listed.retry_of is None:
                    run = self._listed.setdefault(listed.job_id, (listed.partition, listed.latest_run or listed.offset))
                    self._listed_ms.setdefault(run, listed.time_ms)

    async def _next_page(self, pager: Pager) -> list[ListedJob]:
        (page,) = await self._all([pager.request(self._client)])
        # A job whose final outcome is unknown here is still retried when its result arrives.
        jobs, cursor, filter_error, _ = page
        return pager.advance((jobs, cursor, filter_error, 0)).jobs

    def _is_outdated(self, run: ListedJob) -> bool:
        if run.state == "succeeded" or run.last_step:
            return run.final_state in FAILED or self._operator_version not in (None, run.operator_version)
        return run.state in FAILED

    def _check_version(self, version: str) -> None:
        """Warns of a new operator version that differs from the expected one, or from those of earlier results."""
        if version == self._expected_version:
            return
        sweep = f"a sweep on {self.topic}" if self._name is None else f"sweep {self._name!r} on {self.topic}"
        if self._expected_version is not None:
            logger.warning("%s has results of operator version %s, expected %s", sweep, version, self._expected_version)
        elif len(self.operator_versions) > 1:
            versions = ", ".join(sorted(self.operator_versions))
            logger.warning("%s mixes operator versions %s: see that column of rows()", sweep, versions)

    def _end(
        self, job: SweepJob, result: _core.Event | None, error: BusError | None, version: str | None = None
    ) -> None:
        point = SweepPoint(job.number, job.parameters, result, error)
        self._points[job.number] = point
        self._arrived.append(point)
        if error is None and version is not None:
            self.operator_versions[version] = count = self.operator_versions.get(version, 0) + 1
            if count == 1:
                self._check_version(version)
        self._line.count += 1
        if error is not None:
            self._line.failed += 1
        if self._bar is not None:
            self._bar.update(1)

    # All jobs

    async def _advance(self) -> bool:
        """Waits for progress. Returns `False` if nothing is pending. Raises errors that affect all jobs."""
        if self._fatal_error is not None:
            raise self._fatal_error
        has_released = await self._release_reused()
        self._submit_more()
        if has_released or (self._reused and not self._waiting):
            return True
        if not self._waiting:
            _unfinished.discard(self)
            self._line.end()
            warn_of_fired(self.topic, self.may_have_fired - self._reported_fired, self._refire)
            self._reported_fired = self.may_have_fired
            if self._bar is not None:
                self._bar.close()
                self._bar = None
            return False
        self._line.refresh()
        if self._held_retries and await self._release_retries():
            return True
        while not self._ready and not self._to_resume:
            self._ready.extend(self._mailbox.take())
            if not self._ready:
                await self._wait_readable(self._mailbox)
        while self._ready:
            number, outcome = self._ready.popleft()
            try:
                if (rest := self._on_outcome(self._waiting.pop(number), outcome)) is not None:
                    await rest
            except BusError as problem:
                if self._name is None:
                    problem.add_note(REPEAT_NOTE)
                self._fatal_error = problem
                raise
        if self._to_resume:
            await self._resume()
        return True

    async def _wait(self, is_ready: Callable[[], bool]) -> bool:
        """Waits until `is_ready()`, or returns `False` if it cannot become true. An interrupt cancels the sweep."""
        self._waiter_count += 1
        try:
            while not is_ready():
                if not await self._advance():
                    return is_ready()
        except (KeyboardInterrupt, asyncio.CancelledError):
            await self._cancel_and_report()
            raise
        finally:
            self._waiter_count -= 1
            self._line.clear()
        return True

    def _known_point(self, number: int) -> SweepPoint | None:
        return self._points[number] if number < len(self._points) else None

    def _known_arrival(self, count: int) -> SweepPoint | None:
        return self._arrived[count] if count < len(self._arrived) else None

    async def _await_point(self, known: Callable[[int], SweepPoint | None], index: int) -> SweepPoint | None:
        """Waits until `known(index)` has a point. Returns `None` if it never will."""
        await self._wait(lambda: known(index) is not None)
        return known(index)

    async def _rows(self, read: Callable[[_core.Event], Any] = codec.value_of) -> list[dict[str, Any]]:
        await self._wait(lambda: False)
        points = [point for point in self._points if point is not None]
        if len(self.operator_versions) > 1:
            return [{"operator_version": point.operator_version} | point.row(read) for point in points]
        return [point.row(read) for point in points]

    # Submitting without waiting for results

    @property
    def _is_submitted(self) -> bool:
        """Whether nothing is left to submit, retry or report."""
        if self._is_cancelled or self._fatal_error is not None:
            return True
        if self._parameters is not None and len(self._points) != self._total:
            return False
        return not self._waiting or (
            self._submitter.has_stored_only_new_jobs and not self._listed and not self._line.failed
        )

    async def _finish(self, cause: BaseException | None = None) -> None:
        """Submits the rest, or warns that it is not submitted. `cause` is the exception that ends the caller."""
        _unfinished.discard(self)
        # A thread or task that is waiting for the sweep gets an error itself.
        if self._waiter_count or self._is_submitted:
            return
        if self._total is None and self._parameters is not None:
            advice = "wait for its results, or pass a list"
            logger.warning(
                "a sweep on %s stops after %d jobs, with its iterator unfinished; %s",
                self.topic,
                len(self._points),
                advice,
            )
            self._parameters = None
        if cause is None:
            if refusal := await self._submit_rest():
                logger.warning("some jobs of a sweep on %s were refused: %s", self.topic, refusal)
        elif left_count := (self._total or len(self._points)) - len(self._points):
            logger.warning(
                "%d jobs of a sweep on %s are not submitted because of %s", left_count, self.topic, type(cause).__name__
            )

    async def _submit_rest(self) -> Invalid | None:
        """Returns once every job is stored, and so are the retries of points that failed in an earlier sweep.

        An invalid job fails only its own point. Returns the error of one with its index, if there are any.
        """
        await self._confirm()
        while self._parameters is not None:
            self._in_flight_max = len(self._waiting) + SUBMIT_BATCH_SIZE
            self._submit_more()
            await self._confirm()
        if self._name is not None and (self._listed or not self._submitter.has_stored_only_new_jobs):
            ended = await self._retry_candidates()
            for job in [job for job in self._waiting.values() if f"{job.job_id}/0" in ended]:
                while not job.has_outcome:
                    await self._advance()
        refusal = await self._confirm()
        # Only its outcome says which job the bus has refused.
        checked_count = 0
        while True:
            for point in self._arrived[checked_count:]:
                if isinstance(point.error, Invalid):
                    return of_item(point.number, point.error)
            checked_count = len(self._arrived)
            if refusal is None or not await self._advance():
                return refusal

    async def _confirm(self) -> Invalid | None:
        try:
            (count,) = await self._all([self._submitter.stored(CLOSE_SECONDS)])
        except Invalid as problem:
            return problem
        if count:
            count += (self._total or len(self._points)) - len(self._points)
            raise UnknownOutcome(f"{count} jobs of a sweep on {self.topic} may not be submitted", "UNKNOWN_OUTCOME")
        return None

    async def _retry_candidates(self) -> set[str]:
        """The ids of the jobs whose latest run has failed, or has a result of another version than the one wanted."""
        # The listing by name may have every earlier run, while a listing by outcome scans all results.
        known = {job_id: self._listed_outdated.get(run) for job_id, run in self._listed.items()}
        if not self._is_exclusive and None not in known.values() and self._submitter.has_stored_only_new_jobs:
            return {job_id for job_id, is_outdated in known.items() if is_outdated}
        return await self._scan_outcomes()

    async def _scan_outcomes(self) -> set[str]:
        """As `_retry_candidates`, from a listing by outcome."""
        wanted: JobFilter = {"state": FAILED + ["succeeded"] * bool(self._operator_version)}
        pager, outdated, latest_runs = Pager(self.topic, None, wanted), set(), dict(self._listed)
        while not pager.is_finished:
            for listed in await self._next_page(pager):
                if self._is_outdated(listed):
                    outdated.add((listed.partition, listed.offset))
                if listed.job_id.startswith(f"{self._name}/"):
                    latest_runs[listed.job_id] = listed.partition, listed.latest_run or listed.offset
        return {job_id for job_id, run in latest_runs.items() if run in outdated}

    # Cancelling

    async def _cancel(self) -> CancelCounts:
        self._parameters, self._is_cancelled = None, True
        (jobs,) = await self._all([self._submitter.handles()])
        jobs += [self._client.job(self.topic, *job.awaited_run) for job in self._waiting.values() if job.awaited_run]
        cancelled, running = 0, 0
        for first in range(0, len(jobs), CANCEL_BATCH_SIZE):
            handles = jobs[first : first + CANCEL_BATCH_SIZE]
            states = await self._all([handle.describe() for handle in handles])
            waiting = [handle for handle, state in zip(handles, states, strict=True) if state["state"] in NOT_STARTED]
            # A job that can no longer be cancelled is already done.
            cancelled += sum(await self._all([handle.cancel("the sweep was cancelled") for handle in waiting]))
            running += sum(state["state"] not in NOT_STARTED | FINISHED for state in states)
        return CancelCounts(cancelled, running)

    async def _all(self, pendings: Sequence[_core.Pending[Any]]) -> list[Any]:
        """Runs operations concurrently and returns their results."""
        mailbox = _core.Mailbox()
        outcomes = {
            number: outcome for number, pending in enumerate(pendings) if (outcome := pending.start(mailbox, number))
        }
        while len(outcomes) < len(pendings):
            await self._wait_readable(mailbox)
            outcomes.update(mailbox.take())
        return [outcomes[number].get() for number in range(len(pendings))]

    async def _cancel_and_report(self) -> None:
        """Cancels the sweep and reports on stderr what happened to its jobs."""
        if self._is_cancelled:
            return
        self._line.clear()
        try:
            ended = await self._cancel()
            self._line.clear()
        except BusError as problem:
            print(f"{self.topic}: cannot cancel the jobs: {problem}", file=sys.stderr)
            return
        running = f"; {ended.running} still running" if ended.running else ""
        print(f"{self.topic}: {ended.cancelled} unstarted jobs cancelled{running}", file=sys.stderr)


_unfinished: set[SweepBase] = set()
"""Keeps the sweeps that may have jobs left to submit, even if the application has dropped them."""


async def finish_sweeps(connection: Connection | None, cause: BaseException | None) -> None:
    """Finishes the sweeps of one client, or of all, and then raises the first error."""
    problems = []
    for sweep in _unfinished.copy():
        if connection in (None, sweep._connection):
            try:
                await sweep._finish(None if isinstance(cause, SystemExit) and not cause.code else cause)
            except BusError as problem:
                problem.add_note(f"Some jobs of a sweep on {sweep.topic} may not be submitted.")
                problems.append(problem)
    if problems:
        raise problems[0]


def _finish_at_exit() -> None:
    # In an interactive session, the last exception did not end the program.
    run_blocking(finish_sweeps(None, None if hasattr(sys, "ps1") else getattr(sys, "last_value", None)))


exit_hooks.append(_finish_at_exit)
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_unfinished.clear)
