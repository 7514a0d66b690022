"""The handle of a task's job. Each method that waits has an `_async` form, which does not block the event loop."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Generator, Iterator
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Generic, TypeVar, cast

from .. import _core
from ..client.events import EventReader, JobEvent, RawEvent
from ..client.handles import AsyncJobHandle, JobHandle, JobReport, JobState, result_of
from ..client.listing import retry_all
from ..client.pipelines import CancelledPipeline, Pipeline
from ..client.steps import JobSteps, RerunSteps, decode, steps_of
from ..errors import Invalid, Restarted, TimedOut
from ..runtime.dispatcher import outcome
from ..runtime.effects import require_effects
from ..runtime.waiting import Wait, blocking, run_blocking

if TYPE_CHECKING:
    from .task import Task

R_co = TypeVar("R_co", covariant=True)
T = TypeVar("T")

ITEMS_HEADER = "arqonbus-items"


class TaskHandle(Generic[R_co]):
    """A submitted job of a task. In a coroutine, `await handle` gives its result."""

    def __init__(self, task: Task[..., R_co, Any], job: JobHandle) -> None:
        """Use `Task.submit` or `Task.job`."""
        self._task, self._job = task, job
        # Where `status` continues. A step that has handed over has succeeded, so it is not retried.
        self._last_handover: _core.JobHandle | None = None

    @property
    def reference(self) -> str:
        """`TOPIC/PARTITION/OFFSET`, which `Task.job`, the CLI and the console accept."""
        return "/".join(map(str, self._job.location))

    @property
    def _async_job(self) -> AsyncJobHandle:
        return AsyncJobHandle(self._job._core)

    def result(self, timeout: float | None = None) -> R_co:
        """Waits for the function's value, through outages and handovers. Raises `JobFailed`, `NoResult` or `TimedOut`."""
        return cast(R_co, self._task._signature.decode_result(self._job.result(timeout)))

    async def result_async(self, timeout: float | None = None) -> R_co:
        """See `result`."""
        try:
            async with asyncio.timeout(timeout) as limit:
                return await self
        except TimeoutError:
            if limit.expired():
                raise TimedOut(f"{self.reference} has no result after {timeout:g} s", "TIMED_OUT", True) from None
            raise

    def __await__(self) -> Generator[Any, None, R_co]:
        result = yield from self._async_job.result().__await__()
        return cast(R_co, self._task._signature.decode_result(result))

    def stream(
        self: TaskHandle[list[T]], *, on_restart: Callable[[], object] | None = None, timeout: float | None = None
    ) -> Iterator[T]:
        """Yields the items of a generator task from the first on, as they come. It ends or raises as `result` does.

        If the job runs again after some items, it calls `on_restart` and yields the new attempt's from the first.
        Without `on_restart`, it raises `Restarted`. It raises `TimedOut` if the job has no event for `timeout` seconds.
        """
        reader = EventReader(self._job._core, None, timeout)
        while events := run_blocking(reader.next_raw(blocking)):
            for event in events:
                yield from run_blocking(self._items(blocking, event, on_restart))

    async def stream_async(
        self: TaskHandle[list[T]], *, on_restart: Callable[[], object] | None = None, timeout: float | None = None
    ) -> AsyncIterator[T]:
        """See `stream`. `on_restart` may be `async`."""
        reader = EventReader(self._job._core, None, timeout)
        while events := await reader.next_raw(outcome):
            for event in events:
                for item in await self._items(outcome, event, on_restart):
                    yield item

    async def _items(self, wait: Wait, event: RawEvent, on_restart: Callable[[], object] | None) -> list[Any]:
        """What `stream` yields for an event."""
        kind, _, content = event
        if kind == "item":
            return [self._task._signature.decode_item(content)]
        if kind == "restart":
            if on_restart is None:
                advice = "discard its items and call stream() again, or pass on_restart="
                raise Restarted(f"{self.reference} has started over; {advice}", "RESTARTED")
            if asyncio.iscoroutine(called := on_restart()):
                if wait is blocking:
                    called.close()
                    raise Invalid("on_restart is async; use stream_async", "INVALID", field="on_restart")
                await called
        if kind == "end" and result_of(content)._header(ITEMS_HEADER) is None:
            # Another version of the task may have returned its items at once.
            items = self._task._signature.decode_result(result_of(await wait(self._job._core.result())))
            if not isinstance(items, list):
                raise Invalid(f"{self._task.name} yields no items; use result()", "INVALID", field="stream")
            return items
        return []

    def events(self, *, after: str | None = None, timeout: float | None = None) -> Iterator[JobEvent]:
        """Yields the jobs, reports, items and outcome of the pipeline, with typed values. See `JobHandle.events`."""
        reader, signature = EventReader(self._job._core, after, timeout), self._task._signature
        while events := run_blocking(reader.next(blocking, signature.decode_item, signature.decode_result)):
            yield from events

    async def events_async(self, *, after: str | None = None, timeout: float | None = None) -> AsyncIterator[JobEvent]:
        """See `events`."""
        reader, signature = EventReader(self._job._core, after, timeout), self._task._signature
        while events := await reader.next(outcome, signature.decode_item, signature.decode_result):
            for event in events:
                yield event

    def status(self) -> JobState:
        """The job's state and progress. After a handover, those of the pipeline's current job."""
        return run_blocking(self._status(blocking))

    async def status_async(self) -> JobState:
        """See `status`."""
        return await self._status(outcome)

    async def _status(self, wait: Wait) -> JobState:
        step = self._last_handover or self._job._core
        status = await wait(step.describe())
        if status["state"] == "gone" and step is not self._job._core:
            self._last_handover = None
            return await self._status(wait)
        # The broker follows many handovers in one request. Unlike this handle, it starts at the job's latest run.
        is_unretried = status["state"] == "done" and status["latest_run"] is None
        if is_unretried and len(steps := (await wait(step.pipeline()))["steps"]) > 1:
            job_at = self._task.app.bus.job_at
            self._last_handover, step = (job_at(it["topic"], it["partition"], it["offset"])._core for it in steps[-2:])
            status = await wait(step.describe())
        while status["state"] == "done" and (later := await _later_step(wait, step)):
            step, status = later, await wait(later.describe())
        return JobState(**status)

    def logs(self, *, follow: bool = False) -> Iterator[JobReport]:
        """Yields this job's log and progress reports; with `follow`, until it ends. Later jobs have their own."""
        return self._job.logs(follow=follow)

    def logs_async(self, *, follow: bool = False) -> AsyncIterator[JobReport]:
        """See `logs`."""
        return self._async_job.logs(follow=follow)

    def steps(self, *, values: bool = True) -> JobSteps:
        """This job's recorded steps, whose results have the types that the app declares. See `JobHandle.steps`."""
        return steps_of(self._job._core.steps(values).wait(), self._step_result)

    async def steps_async(self, *, values: bool = True) -> JobSteps:
        """See `steps`."""
        return steps_of(await outcome(self._job._core.steps(values)), self._step_result)

    def _step_result(self, name: str, result: _core.Event) -> Any:
        # Another version may have recorded it.
        with suppress(KeyError, Invalid):
            return self._task.app._steps[name]._signature.decode_result(result)
        return decode(result)

    def cancel(self, reason: str = "") -> bool:
        """Cancels the job, or after a handover the pipeline's current job. Returns `False` if it was already done."""
        return run_blocking(self._cancel(blocking, reason))

    async def cancel_async(self, reason: str = "") -> bool:
        """See `cancel`."""
        return await self._cancel(outcome, reason)

    async def _cancel(self, wait: Wait, reason: str) -> bool:
        require_effects("cancel a job")
        step: _core.JobHandle | None = self._job._core
        while step is not None and not await wait(step.cancel(reason)):
            step = await _later_step(wait, step)
        return step is not None

    def pipeline(self) -> Pipeline:
        """The pipeline's jobs so far, and the state of the last one."""
        return self._job.pipeline()

    async def pipeline_async(self) -> Pipeline:
        """See `pipeline`."""
        return await self._async_job.pipeline()

    def cancel_pipeline(self, reason: str = "") -> CancelledPipeline:
        """Like `cancel`, but also for the members of joins. See `JobHandle.cancel_pipeline`."""
        return self._job.cancel_pipeline(reason)

    async def cancel_pipeline_async(self, reason: str = "") -> CancelledPipeline:
        """See `cancel_pipeline`."""
        return await self._async_job.cancel_pipeline(reason)

    def retry_pipeline(self, *, live: bool = False, rerun_steps: RerunSteps = "safe") -> int:
        """Resumes a failed pipeline at its failed steps, and returns their count. `result()` then waits for those.

        With `live`, they run on the app's live version instead of the pipeline's. Raises `BusError` with the code
        `INCOMPLETE` if a step cannot be retried, after retrying the others. For `rerun_steps`, see `FailedJobs.retry`.
        """
        count = retry_all(self._task.app.bus.failed_steps(self._job), live, rerun_steps)
        self._job = self._task.job(self.reference)._job
        return count

    async def retry_pipeline_async(self, *, live: bool = False, rerun_steps: RerunSteps = "safe") -> int:
        """See `retry_pipeline`."""
        return await asyncio.to_thread(self.retry_pipeline, live=live, rerun_steps=rerun_steps)

    def __reduce__(self) -> tuple[object, ...]:
        return self._task.app._definitions[self._task.name].job, (self.reference,)

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self.reference})"


async def _later_step(wait: Wait, ended: _core.JobHandle) -> _core.JobHandle | None:
    step, _ = await wait(ended.follow(None, 0.0))
    return None if step.location == ended.location else step
