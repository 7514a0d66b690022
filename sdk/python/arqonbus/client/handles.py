"""Handles to submitted jobs."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass
from typing import NamedTuple

from .. import _core
from ..errors import JobFailed, NoResult
from ..runtime.dispatcher import outcome
from ..runtime.effects import require_effects
from ..runtime.waiting import blocking, run_blocking
from ..values import codec
from . import waits
from .events import EventReader, JobEvent
from .pipelines import CancelledPipeline, Pipeline, cancelled_of, pipeline_of
from .reports import JobProgress
from .steps import JobSteps, steps_of

HANDOVER_SCHEMA = "arqonbus.handover.v1"
"""The schema of a result that refers to another job."""
HANDOVER_HEADER = "arqonbus-handover"
"""On such a result: `TOPIC/PARTITION/OFFSET/JOB_ID` of that job."""


class JobReport(NamedTuple):
    """A part of a job's log, a progress report, or both."""

    text: str
    """Continues the log of this attempt. It may hold several lines, part of one, or nothing."""
    progress: JobProgress | None
    attempt: int
    worker: str
    group: str
    time_ms: int


@dataclass(frozen=True)
class JobState:
    """The status of a job."""

    state: str
    """`scheduled`, `waiting`, `running`, `retrying`, `ending`, `done`, or `gone` (no longer retained)."""
    job_id: str
    priority: int
    due_ms: int
    expires_ms: int
    attempt: int
    worker: str
    reasons: list[str]
    progress: JobProgress | None
    """The latest report of the latest attempt, until the job ends."""
    needs: list[str]
    """The labels that a worker must have."""
    latest_run: int | None
    """The offset of its last retry in the same partition, if it was retried."""
    retry_of: int | None
    """The offset of the run that it retries."""
    wait_reason: str | None
    """Why the job is not running; `None` if it runs or has ended.

    One of `delay`, `join`, `paused`, `no_workers`, `no_matching_worker`, `key_order`, `key_limit`, `queue_limit`,
    `quota`, `retry_delay`, `workers_busy` and `answer`.
    """
    wait_message: str | None
    """The same as a sentence."""

    def __hash__(self) -> int:
        # The generated hash would fail on the lists.
        return hash((self.state, self.job_id, self.due_ms, self.attempt, self.worker))

    def __repr__(self) -> str:
        wait = f", wait_message={self.wait_message!r}" if self.wait_message else ""
        return f"JobState({self.state!r}, attempt={self.attempt}, reasons={self.reasons}{wait})"


class HandleBase:
    """Properties shared by `JobHandle` and `AsyncJobHandle`."""

    def __init__(self, core: _core.JobHandle, receipt: _core.Receipt | None = None) -> None:
        """Use `BusClient.submit` or `BusClient.job`."""
        self._core = core
        self.receipt = receipt

    @property
    def location(self) -> tuple[str, int, int]:
        """Topic, partition and offset, by which `BusClient.job_at` finds the job again."""
        return self._core.location

    def __repr__(self) -> str:
        return f"{type(self).__name__}({'/'.join(map(str, self.location))})"


class JobHandle(HandleBase):
    """A handle to a submitted job: inspect it, wait for its result, or cancel it."""

    def result(self, timeout: float | None = None) -> _core.Event:
        """Waits for the result, retrying through outages. If a task hands over, this is the result of the last step.

        Raises `JobFailed` (which carries the result) if the job failed, `NoResult` if it ended without a result, or
        `TimedOut`.
        """
        with waits.for_job(self.location[0]):
            return result_of(self._core.result().wait(timeout))

    def status(self) -> JobState:
        """Returns the job's state, worker, progress and needs, why it waits, and the reasons for failed attempts."""
        return JobState(**self._core.describe().wait())

    describe = status

    def logs(self, *, follow: bool = False, replay_id: str = "") -> Iterator[JobReport]:
        """Yields the log output and progress reports of all attempts. With `follow`, continues until the job ends.

        `replay_id` selects the attempts in a replay: it is the `id` in its status, such as `embed-2-1@7`.
        """
        log = self._core.log(follow, replay_id).wait()
        while (report := log.next().wait()) is not None:
            yield JobReport(*report)

    def events(self, *, after: str | None = None, timeout: float | None = None) -> Iterator[JobEvent]:
        """Yields the steps, reports, items and outcome of the job's pipeline, from the start or `after` an event's `id`.

        Raises `TimedOut` if there is no event for `timeout` seconds. The `value` of the end is the result's `Event`.
        """
        reader = EventReader(self._core, after, timeout)
        while events := run_blocking(reader.next(blocking, codec.loads, _unchanged)):
            yield from events

    def steps(self, *, values: bool = True) -> JobSteps:
        """Returns the recorded steps of all attempts, and the checkpoint. Values need permission to read the queue."""
        return steps_of(self._core.steps(values).wait())

    def cancel(self, reason: str = "") -> bool:
        """Cancels the job and revokes any lease on it. Returns `False` if it was already done."""
        require_effects("cancel a job")
        return self._core.cancel(reason).wait()

    def pipeline(self) -> Pipeline:
        """Returns the jobs that this one has handed over to so far, and the state of the last one."""
        return pipeline_of(self._core.pipeline().wait())

    def cancel_pipeline(self, reason: str = "") -> CancelledPipeline:
        """Cancels the open steps and the members of all joins, except jobs with a `job_id`, which others may share.

        If a part cannot be read or cancelled, it cancels the rest and raises `BusError` with the code `INCOMPLETE`.
        """
        require_effects("cancel a job")
        return cancelled_of(self._core.cancel_pipeline(reason).wait())


class AsyncJobHandle(HandleBase):
    """The asyncio version of `JobHandle`."""

    async def result(self) -> _core.Event:
        """See `JobHandle.result`."""
        with waits.for_job(self.location[0]):
            return result_of(await outcome(self._core.result()))

    async def status(self) -> JobState:
        """See `JobHandle.status`."""
        return JobState(**await outcome(self._core.describe()))

    describe = status

    async def logs(self, *, follow: bool = False, replay_id: str = "") -> AsyncIterator[JobReport]:
        """See `JobHandle.logs`."""
        log = await outcome(self._core.log(follow, replay_id))
        while (report := await outcome(log.next())) is not None:
            yield JobReport(*report)

    async def events(self, *, after: str | None = None, timeout: float | None = None) -> AsyncIterator[JobEvent]:
        """See `JobHandle.events`."""
        reader = EventReader(self._core, after, timeout)
        while events := await reader.next(outcome, codec.loads, _unchanged):
            for event in events:
                yield event

    async def steps(self, *, values: bool = True) -> JobSteps:
        """See `JobHandle.steps`."""
        return steps_of(await outcome(self._core.steps(values)))

    async def cancel(self, reason: str = "") -> bool:
        """See `JobHandle.cancel`."""
        require_effects("cancel a job")
        return await outcome(self._core.cancel(reason))

    async def pipeline(self) -> Pipeline:
        """See `JobHandle.pipeline`."""
        return pipeline_of(await outcome(self._core.pipeline()))

    async def cancel_pipeline(self, reason: str = "") -> CancelledPipeline:
        """See `JobHandle.cancel_pipeline`."""
        require_effects("cancel a job")
        return cancelled_of(await outcome(self._core.cancel_pipeline(reason)))


def _unchanged(result: _core.Event) -> _core.Event:
    return result


def result_of(ended: _core.Event | str) -> _core.Event:
    """Returns the result of a successful job. Otherwise raises `JobFailed` or `NoResult`."""
    if isinstance(ended, str):
        raise NoResult(f"the job is {ended} and has no result", ended.upper())
    error = ended.job_error
    if error is None:
        return ended
    code = "EFFECT_UNKNOWN" if error.startswith("EFFECT_UNKNOWN: ") else "JOB_FAILED"
    failed = JobFailed(error, "CANCELLED" if ended.is_cancelled else code)
    failed.result = ended
    if traceback := failed.traceback:
        failed.add_note(f"\nIn the operator:\n{traceback.rstrip()}")
    raise failed
