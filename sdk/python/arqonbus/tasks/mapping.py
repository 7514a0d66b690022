"""`Task.map`: a sweep that is submitted at once, and that other processes can attach to."""

from __future__ import annotations

import sys
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Any, Generic, TypeVar, cast
from uuid import uuid4

from .. import _core
from ..client.listing import ListedJob, retry_all
from ..client.pipelines import CancelledPipeline, cancelled_of
from ..client.progress import Progress
from ..client.steps import RerunSteps
from ..errors import BusError, Invalid, NotFound
from ..runtime.connection import logger
from ..runtime.effects import require_effects
from ..runtime.waiting import run_blocking
from ..sweeps.base import ANY_VERSION, CANCEL_BATCH_SIZE, SWEEP_HEADER, SweepJob, named, of_item
from ..sweeps.point import SweepPoint
from ..sweeps.sweep import Sweep
from ..values import packing, tables
from ..values.event import JobOptions, new_event
from .calls import Call, Origin

if TYPE_CHECKING:
    from .task import Task

R_co = TypeVar("R_co", covariant=True)

POINT_HEADER = "arqonbus-sweep-point"
"""`INDEX/COUNT`: a job's position among the inputs of its map."""
GAP_COUNT_MAX = 5_000
"""`attach` reads over this many other jobs between two of a map, and seeks past more."""


class EagerSweep(Sweep):
    """A sweep of calls that are already encoded. An interrupt only ends the wait."""

    name: str
    calls: Sequence[Call[Any]]
    _checked: Sequence[_core.NewEvent] = ()
    """The jobs without an id, while they are being submitted."""

    def check_limits(self, producer: _core.Producer) -> None:
        """Raises `Invalid` for the first call that the producer would refuse."""
        events = [self._new_event(number, {}) for number in range(len(self.calls))]
        if invalid := producer.first_invalid(events).wait():
            try:
                invalid[1].get()
            except Invalid as problem:
                raise refusal_of(invalid[0], problem) from None
        self._checked = events

    def _event(self, job: SweepJob, options: JobOptions) -> _core.NewEvent:
        return self._checked[job.number] if self._checked and not options else self._new_event(job.number, options)

    def _new_event(self, number: int, options: JobOptions) -> _core.NewEvent:
        call = self.calls[number]
        own, headers = call.task._job_options, {SWEEP_HEADER: self.name, POINT_HEADER: f"{number}/{len(self.calls)}"}
        if not own and not options:
            return _core.NewEvent(call.payload, headers=headers)
        headers = {**own.get("headers", {}), **options.get("headers", {}), **headers}
        return new_event(call.payload, **own | options | {"headers": headers})

    def _content(self, job: SweepJob) -> packing.Content:
        return self.calls[job.number].payload

    def _is_ordered(self, job: SweepJob) -> bool:
        return bool(self.calls[job.number].task._job_options.get("in_order"))

    async def _cancel_and_report(self) -> None:
        self._line.clear()
        print(f"{self.topic}: the jobs keep running; use attach({self.name!r}) to wait or cancel", file=sys.stderr)


class TaskMap(Generic[R_co]):
    """The jobs of `Task.map`. Iterating yields their values in input order, and raises at a job that failed."""

    def __init__(self, task: Task[..., R_co, Any], sweep: EagerSweep, index: Any = None) -> None:
        """Use `Task.map` or `Task.attach`."""
        self._task, self._sweep, self._index = task, sweep, index
        self.name = sweep.name
        """For `Task.attach`, and the console's search."""

    def __len__(self) -> int:
        return len(self._sweep._points)

    def __iter__(self) -> Iterator[R_co]:
        return map(self._value, self._sweep)

    def results(self) -> list[R_co]:
        """Waits for all values, and returns them in input order. Raises `JobFailed` at a failed job."""
        return list(self)

    def as_completed(self) -> Iterator[tuple[int, R_co]]:
        """Yields the index of each input with its value, as the jobs end."""
        return ((point.number, self._value(point)) for point in self._sweep.as_completed())

    def _value(self, point: SweepPoint) -> R_co:
        if point.error is not None:
            raise point.error
        assert point.result is not None, "a point without an error has a result"
        value: R_co = self._task._signature.decode_result(point.result)
        return value

    def rows(self) -> list[dict[str, Any]]:
        """Waits for all jobs, and returns the arguments, result and `error` of each. A failure does not raise."""
        return run_blocking(self._sweep._rows(self._task._signature.decode_result))

    def to_pandas(self) -> Any:
        """Returns the rows as a DataFrame, with the index of the input if that was one."""
        return tables.frame_of(self.rows(), self._index)

    def cancel(self) -> int:
        """Cancels the jobs that have not started, and returns their count."""
        return self._sweep.cancel()

    def cancel_pipelines(self, reason: str = "") -> CancelledPipeline:
        """Calls `TaskHandle.cancel_pipeline` for all jobs under this name, including those that are running."""
        require_effects("cancel a job")
        bus = self._task.app.bus
        # Otherwise a later wait would retry the jobs that are from an earlier map of this name.
        self._sweep._is_cancelled = True
        runs = [run for run in _runs_of(self._task, self.name) if run.latest_run is None]
        reports = []
        for first in range(0, len(runs), CANCEL_BATCH_SIZE):
            jobs = [bus.job_at(run.topic, run.partition, run.offset) for run in runs[first : first + CANCEL_BATCH_SIZE]]
            reports += run_blocking(self._sweep._all([job._core.cancel_pipeline(reason) for job in jobs]))
        return cancelled_of(*reports)

    def retry_pipelines(self, *, live: bool = False, rerun_steps: RerunSteps = "safe") -> int:
        """Resumes the failed jobs under this name at their failed steps, and returns the count of those steps.

        This map keeps the outcomes that it has. `Task.attach` gives the new ones. See `TaskHandle.retry_pipeline`.
        """
        steps = self._task.app.bus.failed_jobs(self._task.topic, **named(self.name))
        return retry_all(steps, live, rerun_steps)

    def __repr__(self) -> str:
        return f"TaskMap({self.name!r}, {len(self)} jobs)"


def refusal_of(index: int, problem: Invalid) -> Invalid:
    return of_item(index, problem, "; nothing was submitted")


def _current_version(task: Task[..., Any, Any]) -> str:
    """The version whose stored results a named map reuses."""
    # Running the jobs again would repeat their effects.
    if task._options.get("replay_safe") is False:
        return ANY_VERSION
    released = task.app.bus.describe_topic(task.topic)._app_versions
    return released[0].partition("@")[2] if released else task.version


def _runs_of(task: Task[..., Any, Any], name: str) -> list[ListedJob]:
    """The jobs of a map and their retries, without their later steps."""
    return list(task.app.bus.list_jobs(task.topic, **named(name) | {"pipeline": False}))


def submit(
    task: Task[..., Any, Any], calls: Sequence[Call[Any]], name: str | None, version: str | None, progress: Progress
) -> EagerSweep:
    """Stores a job for each call. With a name, only for those without a successful result of the current version."""
    bus, queue, may_exist = task.app.bus, task._queue(), name is not None
    is_version_named = version is not None
    version = version or (ANY_VERSION if name is None else _current_version(task))
    if name is None and (origin := Origin.of_caller(bus)):
        name, may_exist = origin.next_id(task.topic), origin.is_repeated
    for option in {option for call in calls for option in call.task._job_options} & {"job_id", "event_id"}:
        raise Invalid(f"{option} identifies a single job; give the map a name instead", "INVALID", field=option)
    producer, arguments = bus._producer(queue.name), [call.arguments for call in calls]
    sweep = EagerSweep(bus, producer, queue, arguments, name, version, 1, progress, False, {})
    sweep.name, sweep.calls = name or f"{task.name}-{uuid4().hex[:12]}", calls
    sweep._may_repeat_effects = is_version_named
    # The app may have a later definition of this task.
    known = [*task.app._definitions.values(), task]
    sweep._safety = {it.topic: it._options.get("replay_safe") for it in known}
    sweep.check_limits(producer)
    if may_exist:
        run_blocking(sweep._list_earlier_jobs())
    try:
        if refusal := run_blocking(sweep._submit_rest()):
            raise refusal
    except BaseException as problem:
        problem.add_note(
            f"The jobs of {sweep.name!r} that were stored will run. A map with a name can be repeated safely."
        )
        raise
    finally:
        sweep._checked = ()
        sweep._line.clear()
    return sweep


def attach(task: Task[..., Any, Any], name: str, progress: Progress) -> EagerSweep:
    bus, topic = task.app.bus, task.topic
    jobs = {(job.partition, job.offset): job for job in _runs_of(task, name) if job.retry_of is None}
    if not jobs:
        raise NotFound(f"{topic} has no jobs of a map named {name!r}", "TARGET_NOT_FOUND", field="name")
    found, expected_count = [], len(jobs)
    for event in _read(task, sorted(jobs)):
        index, count = map(int, event.headers.get(POINT_HEADER, "0/0").split("/"))
        found.append((index, event.time_ms, (event.partition, event.offset), _arguments(task, event)))
        expected_count = max(expected_count, count)
    if len(found) < expected_count:
        reason = "it is still being submitted, was interrupted, or is past the queue's retention"
        raise BusError(
            f"{name!r} has only {len(found)} of its {expected_count} jobs: {reason}", "INCOMPLETE", True, "name"
        )
    found.sort(key=lambda job: job[:3])
    if any(job[0] != number for number, job in enumerate(found)):
        logger.warning("%r was not submitted from one list of inputs, so its order is unknown; use rows()", name)
    producer, arguments = bus._core.producer(topic).wait(), [job[3] for job in found]
    sweep = EagerSweep(bus, producer, bus.describe_topic(topic), arguments, None, None, 1, progress, False, {})
    sweep.name, sweep._parameters, sweep._points = name, None, [None] * len(found)
    for number, (_, time_ms, (partition, offset), given) in enumerate(found):
        run = partition, jobs[partition, offset].latest_run or offset
        sweep._listed_ms[run] = time_ms
        sweep._await(SweepJob(number, given, None), run)
    return sweep


def _read(task: Task[..., Any, Any], positions: list[tuple[int, int]]) -> Iterator[_core.Event]:
    """The jobs at these sorted partitions and offsets."""
    bus, wanted = task.app.bus, set(positions)
    spans: list[tuple[int, int, int]] = []
    for partition, offset in positions:
        is_near = spans and spans[-1][0] == partition and offset - spans[-1][2] <= GAP_COUNT_MAX
        spans.append((partition, spans.pop()[1] if is_near else offset, offset))
    for partition, first, last in spans:
        with bus.consume(
            task.topic, start=first, partitions=[partition], stop_at_end=True, payload_references=True
        ) as events:
            for event in events:
                if (partition, event.offset) in wanted:
                    yield event if event._content else bus.resolve_payload(event)
                if event.offset >= last:
                    break


def _arguments(task: Task[..., Any, Any], job: _core.Event) -> dict[str, Any]:
    try:
        return task._signature.read(job._content)
    except Invalid:
        # The function has changed since.
        return cast("dict[str, Any]", job.json())
