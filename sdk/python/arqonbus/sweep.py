"""Parameter sweeps: one job per parameter set, and a table of the results."""

from __future__ import annotations

import asyncio
import importlib
import itertools
import json
import selectors
import sys
import time
from abc import ABC, abstractmethod
from collections import Counter, deque
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Mapping, Sequence, Sized
from dataclasses import dataclass
from functools import cached_property
from hashlib import sha256
from types import TracebackType
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol, Self, TypeVar, cast, overload

from . import _core, typed
from ._effects import require_effects
from .connection import logger
from .errors import BusError, Invalid, JobFailed, NoResult
from .event import JobOptions, new_event
from .handles import result_of
from .job import run_blocking
from .listing import Pager, warn_of_fired
from .signals import DeferredInterrupts
from .wakeup import watch

if TYPE_CHECKING:
    from _typeshed import DataclassInstance

    Parameters = Mapping[str, Any] | DataclassInstance
else:
    Parameters = object

T = TypeVar("T")

CANCEL_BATCH_SIZE = 100
"""Batch size for inspecting and cancelling jobs."""
LINGER_COUNT_MIN = 500
"""With this many jobs in flight, the next ones wait a few milliseconds, so that they share a log entry."""
NAME_SIZE_MAX = 900
"""Limit on a sweep's name in bytes. The name is part of its job ids."""
QUIET_SECONDS = 0.1
"""The progress line is drawn after this delay."""
REPEAT_NOTE = (
    "Jobs that were already submitted may still run, and would run again if you repeat this sweep. "
    "A sweep with a `name` runs each job once."
)
NOT_STARTED = {"scheduled", "waiting", "retrying"}
FINISHED = {"done", "gone"}


class Bar(Protocol):
    """A `tqdm`-style progress bar."""

    def update(self, n: int) -> object: ...
    def close(self) -> object: ...


Progress = bool | Callable[..., Bar]


@dataclass(frozen=True)
class SweepPoint:
    """One parameter set and the outcome of its job."""

    number: int
    """The index of the parameter set, starting at 0."""
    parameters: Mapping[str, Any]
    """For a dataclass, its fields."""
    result: _core.Event | None
    """The result event, even if the job failed."""
    error: BusError | None
    """`JobFailed`, `NoResult`, or `Invalid` if the parameters could not be submitted."""

    @property
    def operator_version(self) -> str | None:
        """The version of the operator that produced the result."""
        return None if self.result is None else self.result.operator_version

    @overload
    def json(self, /) -> Any: ...
    @overload
    def json(self, kind: type[T], /) -> T: ...

    def json(self, kind: Any = None, /) -> Any:
        """Returns the result parsed as JSON, or into the type `kind`. Raises the job's error if it failed."""
        if self.error is not None:
            raise self.error
        return None if self.result is None else self.result.json(kind)

    def row(self) -> dict[str, Any]:
        """Returns the parameters, the result's fields and `error` as one dict.

        A result field with the same name as a parameter gets the prefix `result_`.
        """
        fields: dict[str, Any] = {"error": None if self.error is None else str(self.error)}
        if self.result is not None and self.error is None:
            try:
                result = self.result.json()
            except ValueError:
                result = self.result.payload
            members = result if isinstance(result, dict) else {"result": result}
            if members.get("error") is not None:
                # It is a value here, such as the error of a fit. The column `error` says whether the job failed.
                members["result_error"] = members.pop("error")
            fields = members | fields
        if len(row := {**self.parameters, **fields}) == len(self.parameters) + len(fields):
            return row
        names = {name: f"result_{name}" if name in self.parameters else name for name in fields}
        return {**self.parameters, **{names[name]: value for name, value in fields.items()}}


class ProgressLine:
    """The terminal progress line. Shown only during a wait, so it never mixes with the application's output."""

    def __init__(self, topic: str, total: int | None, shows: bool) -> None:
        self._of = "" if total is None else f" of {total}"
        self._topic, self._shows = topic, shows and sys.stderr is not None and sys.stderr.isatty()
        self._is_drawn, self._started, self._drawn = False, time.monotonic(), 0.0
        self.count, self.failed = 0, 0

    def draw(self) -> None:
        if self._shows:
            failed = f", {self.failed} failed" if self.failed else ""
            print(
                f"\r\x1b[K{self._topic}: {self.count}{self._of} jobs done{failed}", end="", file=sys.stderr, flush=True
            )
            self._is_drawn, self._drawn = True, time.monotonic()

    def refresh(self) -> None:
        """Redraws periodically when results arrive continuously."""
        if self._shows and time.monotonic() - max(self._drawn, self._started) > QUIET_SECONDS:
            self.draw()

    def clear(self) -> None:
        if self._is_drawn:
            print("\r\x1b[K", end="", file=sys.stderr, flush=True)
            self._is_drawn = False

    def end(self) -> None:
        """Prints the final state if the line was ever shown."""
        if self._drawn:
            self.draw()
            print(file=sys.stderr)
            self._shows, self._is_drawn, self._drawn = False, False, 0.0


@dataclass(slots=True)
class SweepJob:
    """A job of a sweep."""

    number: int
    parameters: Mapping[str, Any]
    job_id: str = ""
    repeats: int = 0
    """The last part of its id. Clients up to 0.3.0 retry a point under the next number, without a link."""
    awaited_run: tuple[int, int] | None = None
    """The existing run whose result it waits for, if it was not submitted."""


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


class SweepBase(ABC):
    """Logic shared by `Sweep` and `AsyncSweep`, which differ in how they wait."""

    def __init__(
        self,
        core: _core.Client,
        producer: _core.Producer,
        queue: _core.Topic,
        parameters: Iterable[Parameters],
        name: str | None,
        operator_version: str | None,
        under_way: int,
        progress: Progress,
        refire: bool,
        options: JobOptions,
    ) -> None:
        """Use `BusClient.map`."""
        topic = queue.name
        for option in ("job_id", "event_id"):
            if option in options:
                raise Invalid(
                    f"{option} identifies a single job; give the sweep a name instead", "INVALID", field=option
                )
        if name is not None and not 0 < len(name.encode()) <= NAME_SIZE_MAX:
            raise Invalid(f"name must have 1 to {NAME_SIZE_MAX} bytes", "INVALID", field="name")
        if under_way < 1:
            raise Invalid("under_way must be 1 or more", "INVALID", field="under_way")
        self.topic, self._name, self._options = topic, name, options
        self._operator_version = operator_version
        self._is_exclusive, self._refire = queue.exclusive, refire
        self.may_have_fired = 0
        """How many failed or outdated points so far may have fired before. They run again only with `refire=True`."""
        self._reported_fired = 0
        self.operator_versions: Counter[str] = Counter()
        """How many of the successful results so far each operator version has produced."""
        self._parameters: Iterator[Parameters] | None = iter(parameters)
        self._waiting: dict[int, SweepJob] = {}
        self._occurrences: Counter[str] = Counter()
        self._client, self._listing = core, Pager(topic, None, {})
        self._listed: dict[str, tuple[int, int]] = {}
        """The latest runs of the jobs of this name, and of unlinked retries, by id, as far as they are listed."""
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
        total = len(parameters) if isinstance(parameters, Sized) else None
        self._line = ProgressLine(topic, total, progress is True)
        self._bar = progress(total=total, desc=topic) if callable(progress) else None

    async def _start(self) -> None:
        """Submits the first jobs."""
        if self._is_exclusive and self._name is not None:
            # The bus deduplicates an id only for a day. After that, submitting a point would fire it again.
            await self._list_back_to(None)
        self._submit_more()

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
            if type(parameters) is not dict and typed.is_instance(parameters):
                parameters = typed.fields_of(parameters)
            if not isinstance(parameters, dict) and not isinstance(parameters, Mapping):
                given = f"parameters must be dicts or dataclasses, not {type(parameters).__name__}"
                self._fatal_error = Invalid(given, "INVALID", field="parameters")
                raise self._fatal_error
            job = SweepJob(len(self._points), parameters)
            self._points.append(None)
            try:
                if self._name is not None:
                    job.job_id = self._job_id(self._name, parameters)
                self._submit(job, job.job_id and f"{job.job_id}/0")
            except Invalid as problem:
                self._end(job, None, problem)

    def _job_id(self, name: str, parameters: Mapping[str, Any]) -> str:
        """Returns an id that is stable across sweeps with this name. Repeated parameter sets get distinct ids."""
        text = json.dumps(json.loads(new_event(parameters).payload), sort_keys=True)
        digest = sha256(text.encode()).hexdigest()[:32]
        self._occurrences[digest] += 1
        return f"{name}/{digest}/{self._occurrences[digest]}"

    def _submit(self, job: SweepJob, job_id: str = "", retry_of: tuple[str, int, int] | None = None) -> None:
        job.awaited_run = self._listed.get(job_id) if self._is_exclusive else None
        if job.awaited_run is None:
            options = self._options.copy()
            if job_id:
                options["job_id"] = job_id
            self._submitter.submit(job.number, new_event(job.parameters, **options), retry_of)
        elif outcome := self._client.job(self.topic, *job.awaited_run).result().start(self._mailbox, job.number):
            self._ready.append((job.number, outcome))
        self._waiting[job.number] = job

    async def _on_outcome(self, job: SweepJob, outcome: _core.Outcome) -> None:
        """Ends a job, or retries it if its latest run is not from this sweep and has an outdated result."""
        try:
            answer = (outcome.get(), job.awaited_run) if job.awaited_run else outcome.get()
            ended, earlier_run = cast("tuple[_core.Event | str, tuple[int, int] | None]", answer)
        except Invalid as problem:
            self._end(job, None, problem)
            return
        error: BusError | None = None
        try:
            version = result_of(ended).operator_version
            is_outdated = self._operator_version not in (None, version)
        except (JobFailed, NoResult) as problem:
            error, is_outdated = problem, problem.code != "SETTLED"
        try:
            if job.job_id and earlier_run and is_outdated and not self._is_cancelled:
                await self._retry(job, ended, *earlier_run)
        finally:
            if job.number not in self._waiting:
                self._end(job, ended if isinstance(ended, _core.Event) else None, error)

    async def _retry(self, job: SweepJob, ended: _core.Event | str, partition: int, offset: int) -> None:
        """Retries a run. If an older client has done so without a link, submits that job's id to get its outcome."""
        can_list = await self._list_back_to(f"{job.job_id}/0")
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
        elif retry_id not in self._listed and (repeat_id in self._listed or not can_list):
            job.repeats += 1
            self._submit(job, repeat_id)
        else:
            self._submit(job, retry_of=(self.topic, partition, offset))

    async def _may_have_fired(self, ended: _core.Event | str) -> bool:
        if not self._is_exclusive or isinstance(ended, str):
            return self._is_exclusive
        (answers,) = await self._all([_core.may_have_fired(self._client, self.topic, [ended])])
        return any(answers)

    async def _list_back_to(self, job_id: str | None) -> bool:
        """Continues the listing, newest first, to this job or its end. Returns `False` if the cluster cannot list jobs."""
        while job_id not in self._listed and not self._listing.is_finished:
            try:
                (page,) = await self._all([self._listing.request(self._client)])
            except BusError as problem:
                if problem.code == "UPGRADE_UNFINISHED":
                    return False
                if problem.retryable:
                    continue
                raise
            for listed in self._listing.advance(page).jobs:
                if listed.retry_of is None and listed.job_id.startswith((f"{self._name}/", "retry-")):
                    self._listed.setdefault(listed.job_id, (listed.partition, listed.latest_run or listed.offset))
        return True

    def _count_version(self, version: str) -> None:
        """Warns once for each operator version that differs from the expected one, or from those of earlier results."""
        is_new = version not in self.operator_versions
        self.operator_versions[version] += 1
        if not is_new or version == self._operator_version:
            return
        sweep = f"a sweep on {self.topic}" if self._name is None else f"sweep {self._name!r} on {self.topic}"
        if self._operator_version is not None:
            logger.warning("%s has results of operator version %s, expected %s", sweep, version, self._operator_version)
        elif len(self.operator_versions) > 1:
            advice = "see point.operator_version, and pass operator_version= to recompute the results of the others"
            logger.warning(
                "%s mixes operator versions %s: %s", sweep, ", ".join(sorted(self.operator_versions)), advice
            )

    def _end(self, job: SweepJob, result: _core.Event | None, error: BusError | None) -> None:
        point = SweepPoint(job.number, job.parameters, result, error)
        self._points[job.number] = point
        self._arrived.append(point)
        if error is None and (version := point.operator_version) is not None:
            self._count_version(version)
        self._line.count += 1
        self._line.failed += error is not None
        if self._bar is not None:
            self._bar.update(1)

    # All jobs

    async def _advance(self) -> bool:
        """Waits for progress. Returns `False` if nothing is pending. Raises errors that affect all jobs."""
        if self._fatal_error is not None:
            raise self._fatal_error
        self._submit_more()
        if not self._waiting:
            self._line.end()
            warn_of_fired(self.topic, self.may_have_fired - self._reported_fired, self._refire)
            self._reported_fired = self.may_have_fired
            if self._bar is not None:
                self._bar.close()
                self._bar = None
            return False
        self._line.refresh()
        while not self._ready:
            self._ready.extend(self._mailbox.take())
            if not self._ready:
                await self._wait_readable(self._mailbox)
        while self._ready:
            number, outcome = self._ready.popleft()
            try:
                await self._on_outcome(self._waiting.pop(number), outcome)
            except BusError as problem:
                if self._name is None:
                    problem.add_note(REPEAT_NOTE)
                self._fatal_error = problem
                raise
        return True

    async def _wait(self, is_ready: Callable[[], bool]) -> bool:
        """Waits until `is_ready()`, or returns `False` if it cannot become true. An interrupt cancels the sweep."""
        try:
            while not is_ready():
                if not await self._advance():
                    return is_ready()
        except (KeyboardInterrupt, asyncio.CancelledError):
            await self._cancel_and_report()
            raise
        finally:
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

    async def _rows(self) -> list[dict[str, Any]]:
        await self._wait(lambda: False)
        points = [point for point in self._points if point is not None]
        if len(self.operator_versions) > 1:
            return [{"operator_version": point.operator_version} | point.row() for point in points]
        return [point.row() for point in points]

    async def _cancel(self) -> CancelCounts:
        self._parameters, self._is_cancelled = None, True
        (jobs,) = await self._all([self._submitter.handles()])
        jobs += [self._client.job(self.topic, *job.awaited_run) for job in self._waiting.values() if job.awaited_run]
        cancelled, running = 0, 0
        for first in range(0, len(jobs), CANCEL_BATCH_SIZE):
            handles = jobs[first : first + CANCEL_BATCH_SIZE]
            states = await self._all([handle.describe() for handle in handles])
            waiting = [handle for handle, state in zip(handles, states, strict=True) if state.state in NOT_STARTED]
            # A job that can no longer be cancelled is already done.
            cancelled += sum(await self._all([handle.cancel("the sweep was cancelled") for handle in waiting]))
            running += sum(state.state not in NOT_STARTED | FINISHED for state in states)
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


class Sweep(SweepBase):
    """The jobs of `BusClient.map`. Iterating yields one `SweepPoint` per parameter set, in input order.

    More jobs are submitted while the caller waits for results. Use it from one thread at a time. Ctrl-C during a
    wait cancels the jobs that have not started; in a `with` block, so does any exception.
    """

    @cached_property
    def _interrupts(self) -> DeferredInterrupts:
        return DeferredInterrupts()

    async def _wait_readable(self, mailbox: _core.Mailbox) -> None:
        # Windows has no `poll`, and Ctrl-C does not interrupt its `select`.
        selector = getattr(selectors, "PollSelector", selectors.SelectSelector)()
        selector.register(mailbox.fileno(), selectors.EVENT_READ)
        with self._interrupts.allowed():
            if not selector.select(QUIET_SECONDS):
                self._line.draw()
                while not selector.select(QUIET_SECONDS):
                    pass

    async def _advance(self) -> bool:
        with self._interrupts.allowed():
            pass
        return await super()._advance()

    async def _wait(self, is_ready: Callable[[], bool]) -> bool:
        with self._interrupts:
            return await super()._wait(is_ready)

    def _iterate(self, known: Callable[[int], SweepPoint | None]) -> Iterator[SweepPoint]:
        for index in itertools.count():
            # A wait installs a signal handler, which costs more than all other work for a job.
            point = known(index) or run_blocking(self._await_point(known, index))
            if point is None:
                return
            yield point

    def __iter__(self) -> Iterator[SweepPoint]:
        return self._iterate(self._known_point)

    def as_completed(self) -> Iterator[SweepPoint]:
        """Yields the points in completion order."""
        return self._iterate(self._known_arrival)

    def rows(self) -> list[dict[str, Any]]:
        """Waits for all jobs and returns one dict per job: see `SweepPoint.row`.

        If operator versions are mixed, each row includes `operator_version`.
        """
        return run_blocking(self._rows())

    def to_pandas(self) -> Any:
        """Returns the rows as a `pandas.DataFrame`. Requires pandas."""
        pandas = importlib.import_module("pandas")
        return pandas.DataFrame(self.rows())

    def cancel(self) -> int:
        """Stops submitting, cancels the jobs that have not started, and returns their count. Running jobs continue."""
        require_effects("cancel jobs")
        return run_blocking(self._cancel()).cancelled

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        if error is not None:
            run_blocking(self._cancel_and_report())


class AsyncSweep(SweepBase):
    """The asyncio version of `Sweep`. Cancelling a waiting task cancels the jobs that have not started."""

    async def _wait_readable(self, mailbox: _core.Mailbox) -> None:
        loop = asyncio.get_running_loop()
        readable = asyncio.Event()
        stop_watching = watch(loop, mailbox.fileno(), readable.set)
        line = loop.call_later(QUIET_SECONDS, self._line.draw)
        try:
            await readable.wait()
        finally:
            line.cancel()
            stop_watching()

    @cached_property
    def _lock(self) -> asyncio.Lock:
        return asyncio.Lock()

    async def _advance(self) -> bool:
        known = len(self._arrived)
        async with self._lock:
            # Another task may already have received the result that this one needs.
            return len(self._arrived) > known or await super()._advance()

    async def _iterate(self, known: Callable[[int], SweepPoint | None]) -> AsyncIterator[SweepPoint]:
        for index in itertools.count():
            point = known(index) or await self._await_point(known, index)
            if point is None:
                return
            yield point

    def __aiter__(self) -> AsyncIterator[SweepPoint]:
        return self._iterate(self._known_point)

    def as_completed(self) -> AsyncIterator[SweepPoint]:
        return self._iterate(self._known_arrival)

    async def rows(self) -> list[dict[str, Any]]:
        return await self._rows()

    async def to_pandas(self) -> Any:
        pandas = importlib.import_module("pandas")
        return pandas.DataFrame(await self.rows())

    async def cancel(self) -> int:
        require_effects("cancel jobs")
        return (await self._cancel()).cancelled

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None
    ) -> None:
        if error is not None:
            await self._cancel_and_report()
