"""The worker loop: takes jobs, calls the handler and settles each job. A single job is a batch of one."""

from __future__ import annotations

import asyncio
import os
from collections import deque
from collections.abc import Awaitable, Iterable, Mapping, Sequence
from contextlib import suppress

from .. import _core
from ..capacity import cuda
from ..errors import BusError
from ..runtime import threads
from ..runtime.connection import logger
from ..runtime.context import current
from ..runtime.effects import current_replay
from ..runtime.process import exit_child
from ..runtime.waiting import blocking
from ..values import tables
from .job import CANCEL_DELAY, LAST_REQUEST_SECONDS, AsyncJobMessage, Execution, JobMessage, Retry, Stopped
from .running import BlockingSemaphore, Routes, Run

Ends = list[tuple[Execution, object]]
"""Jobs, each with what its handler returned or raised."""
Slots = BlockingSemaphore | asyncio.Semaphore

SLOT_SECONDS = 1.0
"""How long a job waits while the operator's other topics fill its slots. It then returns to its queue."""


class WorkerLoop:
    """Processes one topic's jobs. `work` runs in one thread per handler slot, or in one asyncio task."""

    def __init__(self, bus: object, run: Run, routes: Routes, worker: _core.Worker) -> None:
        self._bus, self._run, self._routes, self._worker = bus, run, routes, worker
        self._is_blocking = run.wait is blocking
        self._take_lock = run.semaphore(1)
        self._other_slots = asyncio.Semaphore(run.job_count_max - 1)
        self._returned: deque[tuple[int, int]] = deque(maxlen=run.job_count_max * (routes.default.batch_size or 1))
        """If one of these jobs comes back, no other worker was idle. It then waits here, or a busy topic would starve it."""

    async def work(self) -> None:
        """Returns once the worker has stopped."""
        try:
            while await self._step():
                pass
        except (asyncio.CancelledError, GeneratorExit):
            raise
        except BaseException as problem:  # noqa: BLE001 - `run_forever` raises it
            self._run.fail(problem)

    async def _step(self) -> bool:
        """Takes and processes one batch. Returns whether the worker goes on."""
        if not (jobs := self._take() or await self._gather()):
            return False
        await (self._process(jobs) if self._is_blocking else self._spawn(jobs))
        return True

    async def _spawn(self, jobs: list[_core.Job]) -> None:
        """Processes the jobs in a task of their own, and waits until a slot is free for the next ones."""
        handler = asyncio.create_task(self._process(jobs))
        self._run.handlers.add(handler)
        handler.add_done_callback(self._on_handler_done)
        await self._other_slots.acquire()

    def _on_handler_done(self, handler: asyncio.Task[None]) -> None:
        self._run.handlers.discard(handler)
        self._other_slots.release()

    def _take(self) -> list[_core.Job]:
        if self._routes.default.batch_size:
            return self._worker.take_batch()
        return [] if (job := self._worker.take()) is None else [job]

    async def _gather(self) -> list[_core.Job]:
        """Waits for a job, then up to the linger time for more. Empty once the worker has stopped."""
        size, linger = self._routes.default.batch_size or 1, self._routes.default.linger
        # Finished jobs keep their slots until their results are stored.
        for subscription in self._routes.by_schema.values():
            subscription.result_publisher.flush()
        # One thread gathers at a time, so that batches fill up.
        async with self._take_lock:
            while not (jobs := self._take()):
                if not await self._run.wait(self._worker.ready(None, size, linger)):
                    break
        return jobs

    async def _process(self, jobs: list[_core.Job]) -> None:
        """Settles all jobs."""
        run = self._run
        batches = self._routes.split(jobs)
        is_first = True
        while batches:
            jobs = batches.pop(0)
            singles: list[_core.Job] = []
            if run.slots is None:
                ends = await self._attempt(jobs, singles)
            else:
                # Parts of a split batch keep their leases, or they would form the same batch again.
                may_return = is_first and not batches and _position(jobs[0]) not in self._returned
                if not await _acquire(run.slots, SLOT_SECONDS if may_return else None):
                    await self._return_until_free(jobs, run.slots)
                try:
                    ends = await self._attempt(jobs, singles) if jobs else []
                finally:
                    run.slots.release()
                is_first = False
            if singles:
                batches += [[job] for job in singles]
            while batches and (run.is_stopping or run.shutdown.has_begun):
                for job in batches.pop():
                    ends.append((Execution(run, self._routes.of(job), job), Unstarted(LAST_REQUEST_SECONDS)))
            if self._is_blocking or len(ends) == 1:
                for execution, returned in ends:
                    await execution.end(returned)
            else:
                await asyncio.gather(*(execution.end(returned) for execution, returned in ends))

    async def _return_until_free(self, jobs: list[_core.Job], slots: Slots) -> None:
        """Leaves jobs to other workers, and acquires a slot. Those that cannot be returned stay in `jobs`."""
        returned = []
        try:
            with suppress(BusError):
                while jobs:
                    await self._run.wait(jobs[0].postpone(0.0))
                    returned.append(jobs.pop(0))
            await _acquire(slots, None)
        finally:
            self._returned.extend(map(_position, returned))
            # Until now, the worker has leased no others in their place.
            for job in returned:
                job.release()

    async def _attempt(self, jobs: Sequence[_core.Job], singles: list[_core.Job]) -> Ends:
        """Calls the handler once. Adds to `singles` the jobs that must run alone, under the leases that they have."""
        subscription, batch_id = self._routes.of(jobs[0]), id(jobs) if len(jobs) > 1 else 0
        executions: list[Execution] = []
        ends: Ends = []
        for job in jobs:
            execution = Execution(self._run, subscription, job, batch_id)
            if execution.rejection or job.is_lost:
                ends.append((execution, None if execution.rejection else Unstarted(0.0)))
            else:
                executions.append(execution)
        returned = await self._call(executions) if executions else []
        if os.getpid() != self._run.process:
            exit_child(returned)
        if executions:
            executions[0].has_returned = True
            if (started := executions[0].subprocesses) is not None:
                returned = await started.finish(returned)
            returned = self._after_cuda_error(executions, returned)
        if isinstance(returned, list):
            return [*ends, *zip(executions, returned)]
        is_retried = subscription.attempts_max > 1 and executions[0].retries_on(returned)
        if len(executions) == 1 or is_retried or isinstance(returned, Stopped):
            return ends + [(execution, returned) for execution in executions]
        # The message of the handler's own exception may contain job data.
        why = str(returned) if isinstance(returned, BatchResultError) else type(returned).__name__
        logger.warning("a batch of %s failed and its jobs are retried singly: %s", subscription.topic, why)
        singles += [execution.detach() for execution in executions if not execution.has_result]
        return ends + [(execution, None) for execution in executions if execution.has_result]

    def _after_cuda_error(
        self, executions: Sequence[Execution], returned: list[object] | BaseException
    ) -> list[object] | BaseException:
        """Ends the run if CUDA is broken. The jobs that may not have caused that are retried, as after a crash."""
        ends = returned if isinstance(returned, list) else [returned] * len(executions)
        claim = executions[0].claim
        if not any(isinstance(end, Exception) for end in ends) or not (
            broken := cuda.check(claim.devices if claim else ())
        ):
            return returned
        self._run.fail(broken)
        if broken.is_first and len(ends) == 1:
            return returned
        return [Retry(reason=str(broken)) if isinstance(end, Exception) else end for end in ends]

    async def _call(self, executions: Sequence[Execution]) -> list[object] | BaseException:
        """Returns one result per job, or what the handler raised."""
        subscription, kind = executions[0].subscription, JobMessage if self._is_blocking else AsyncJobMessage
        given: object
        if subscription.batch_size:
            bus, given = self._bus, [kind._of(execution) for execution in executions]
        else:
            # A copy of the client that is bound to the job. `copy.copy` takes ten times as long.
            bus, given = object.__new__(type(self._bus)), kind._of(executions[0])
            bus.__dict__ = self._bus.__dict__ | {"_execution": executions[0]}
        if replay := executions[0].job.replay:
            bound = object.__new__(type(bus))
            bound.__dict__, bus = bus.__dict__ | {"_replay": replay}, bound
        else:
            threads.live_calls += 1
        here, scope = current.set(executions), current_replay.set(replay)
        try:
            if self._is_blocking:
                returned = subscription.handler(bus, given)
            else:
                returned = await _within(subscription.job_timeout, subscription.handler(bus, given))
            for sweep in executions[0].sweeps:
                await sweep._finish()
            if executions[0].sends is not None:
                await executions[0].sends.confirm(self._run.wait)
            return results_of(returned, len(executions)) if subscription.batch_size else [returned]
        except asyncio.CancelledError as problem:
            return problem if self._is_blocking else Stopped(LAST_REQUEST_SECONDS, "its operator stopped")
        except BaseException as problem:  # noqa: BLE001 - user code may raise anything
            if executions[0].sends is not None:
                # Otherwise the client would report their failures to another caller.
                with suppress(BusError, asyncio.CancelledError):
                    await executions[0].sends.confirm(self._run.wait)
            return problem
        finally:
            current.reset(here)
            current_replay.reset(scope)


def _position(job: _core.Job) -> tuple[int, int]:
    return job.event.partition, job.event.offset


async def _acquire(slots: Slots, timeout: float | None) -> bool:
    if isinstance(slots, BlockingSemaphore):
        return slots.acquire(timeout)
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout):
            return await slots.acquire()
    return False


async def _within(job_timeout: float, call: Awaitable[object]) -> object:
    """Cancels a handler that has timed out. The exception becomes the job's error if the native timer is late."""
    try:
        async with asyncio.timeout(job_timeout + CANCEL_DELAY) as limit:
            return await call
    except TimeoutError as problem:
        if limit.expired():
            problem.args = (f"the handler did not end within {job_timeout:g} s",)
        raise


class Unstarted(Retry):
    """Returns a job to the queue without using an attempt."""

    def settling(self, job: _core.Job) -> _core.Pending[None]:
        return job.postpone(self.delay or 0.0)


class BatchResultError(ValueError):
    """A batched handler did not return one result per job."""


def results_of(returned: object, count: int) -> list[object]:
    if returned is None:
        # The handler may have called `complete` on each job.
        return [None] * count
    if tables.is_reordered(returned):
        raise BatchResultError("the index of the returned rows is not in the order of the jobs; use sort_index()")
    if (rows := tables.rows_of(returned, keeps_nan=True)) is not None:
        returned = rows
    if isinstance(returned, str | bytes | Mapping | set | frozenset) or not isinstance(returned, Iterable):
        raise BatchResultError(f"the handler returned {type(returned).__name__}, not a list with one result per job")
    results = list(returned)
    if len(results) != count:
        raise BatchResultError(f"the handler returned {len(results)} results for a batch of {count}")
    return results
