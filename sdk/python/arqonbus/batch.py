"""Batched handlers: gathering jobs, and giving each its own result."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Iterable, Mapping, Sequence

from . import _core
from .connection import logger
from .job import (
    CANCEL_DELAY,
    LAST_REQUEST_SECONDS,
    AsyncJobMessage,
    JobMessage,
    Retry,
    Task,
    Wait,
    blocking,
    current_batch,
)
from .process import exit_child
from .running import Run, Subscription


class Batcher:
    """Runs one subscription's jobs in batches, in threads or in an event loop, depending on `wait`."""

    def __init__(self, bus: object, run: Run, subscription: Subscription, worker: _core.Worker, wait: Wait) -> None:
        self._bus, self._run, self._subscription, self._worker, self._wait = bus, run, subscription, worker, wait

    async def gather(self) -> list[_core.Job]:
        """Waits for a job, then up to the linger time for more. Empty once the worker has stopped.

        A batch never mixes live and replayed jobs, and a crash suspect forms a batch of its own.
        """
        while not (jobs := self._worker.take_batch()):
            if not await self._wait(self._worker.ready(None, self._subscription.batch_size, self._subscription.linger)):
                break
        return jobs

    async def process(self, jobs: Sequence[_core.Job]) -> None:
        """Settles all jobs."""
        singles = await self._attempt(jobs)
        while singles and not (self._run.is_stopping or self._run.shutdown.has_begun):
            await self._attempt([singles.pop(0)])
        await self._end([(self._task(job), Unstarted(LAST_REQUEST_SECONDS)) for job in singles])

    def _task(self, job: _core.Job) -> Task:
        return Task(self._run, self._subscription, job, self._wait)

    async def _attempt(self, jobs: Sequence[_core.Job]) -> list[_core.Job]:
        """Calls the handler once. Returns the jobs that must be retried singly, under the leases that they have."""
        tasks: list[Task] = []
        ends: list[tuple[Task, object]] = []
        for task in map(self._task, jobs):
            if task.rejection or task.job.is_lost:
                ends.append((task, None if task.rejection else Unstarted(0.0)))
            else:
                task.batch_id = id(jobs)
                tasks.append(task)
        returned = await self._call(tasks) if tasks else []
        if os.getpid() != self._run.process:
            exit_child(returned)
        singles = []
        if isinstance(returned, list):
            ends += zip(tasks, returned, strict=True)
        elif len(tasks) == 1 or tasks[0].has_timed_out or isinstance(returned, Stopped):
            ends += [(task, returned) for task in tasks]
        else:
            # The message of the handler's own exception may contain job data.
            why = str(returned) if isinstance(returned, BatchResultError) else type(returned).__name__
            logger.warning("a batch of %s failed and its jobs are retried singly: %s", self._subscription.topic, why)
            ends += [(task, None) for task in tasks if task.has_result]
            singles = [task.detach() for task in tasks if not task.has_result]
        await self._end(ends)
        return singles

    async def _call(self, tasks: Sequence[Task]) -> list[object] | BaseException:
        """Returns one result per job, or what the handler raised."""
        subscription, here = self._subscription, current_batch.set(tasks)
        try:
            if self._wait is blocking:
                returned = subscription.handler(self._bus, [JobMessage._of(task) for task in tasks])
            else:
                async with asyncio.timeout(subscription.job_timeout + CANCEL_DELAY):
                    returned = await subscription.handler(self._bus, [AsyncJobMessage._of(task) for task in tasks])
            return _results(returned, len(tasks))
        except asyncio.CancelledError as problem:
            if self._wait is blocking:
                return problem
            return Stopped(LAST_REQUEST_SECONDS, "its operator stopped")
        except BaseException as problem:  # noqa: BLE001 - user code may raise anything
            return problem
        finally:
            current_batch.reset(here)

    async def _end(self, ends: Sequence[tuple[Task, object]]) -> None:
        if self._wait is blocking:
            for task, returned in ends:
                await task.end(returned)
        else:
            await asyncio.gather(*(task.end(returned) for task, returned in ends))


class Unstarted(Retry):
    """Returns a job to the queue without using an attempt."""

    def settling(self, job: _core.Job) -> _core.Pending[None]:
        return job.postpone(self.delay or 0.0)


class Stopped(Retry):
    """An `async` handler was cancelled by the shutdown."""


class BatchResultError(ValueError):
    """A batched handler did not return one result per job."""


def _results(returned: object, count: int) -> list[object]:
    if returned is None:
        # The handler may have called `complete` on each job.
        return [None] * count
    if isinstance(returned, str | bytes | Mapping) or not isinstance(returned, Iterable):
        raise BatchResultError(f"the handler returned {type(returned).__name__}, not a list with one result per job")
    results = list(returned)
    if len(results) != count:
        raise BatchResultError(f"the handler returned {len(results)} results for a batch of {count}")
    return results
