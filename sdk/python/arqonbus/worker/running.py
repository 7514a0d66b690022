"""One run of an operator, from the first lease until the last job ends."""

from __future__ import annotations

import asyncio
import os
import threading
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from .. import _core
from ..errors import TimedOut
from ..runtime.connection import logger
from ..runtime.signals import is_main_thread, stop_handlers
from ..runtime.waiting import Wait, blocking
from . import patches
from .current_job import running_workers
from .handlers import ANY_SCHEMA
from .job import Execution

if TYPE_CHECKING:
    from ..capacity.member import Share


@dataclass
class Subscription:
    """The handler and settings for a topic's jobs of one schema."""

    topic: str
    results_topic: str
    handler: Callable[[Any, Any], Any]
    """The only setting that can change during a run."""
    options: Mapping[str, Any]
    """The options as passed to `subscribe`."""
    schemas: Sequence[str]
    """Those that any of the topic's handlers accepts. Empty if one accepts all."""
    group: str
    result_schema: str
    job_timeout: float
    attempts_max: int
    is_exclusive: bool
    provenance: tuple[str | None, str | None, str | None]
    """The default calibration, instrument and commit of results."""
    batch_size: int
    """0 if the handler takes single jobs."""
    linger: float
    captures_logging: bool
    app_version: str | None
    """`APP@VERSION`, to which the jobs that the handler submits are pinned."""
    last_warning: tuple[str, float] = ("", 0.0)
    """Why jobs last had to wait, and when that was logged."""
    result_publisher: _core.ResultPublisher = field(init=False)

    @property
    def may_prefetch(self) -> bool:
        """Not if jobs run at most once, because a crash could then cost the prefetched ones their only attempt."""
        return not self.is_exclusive and self.attempts_max > 1


class Routes:
    """The subscriptions of one topic, which share a worker."""

    def __init__(self, by_schema: Mapping[str, Subscription]) -> None:
        self.by_schema = by_schema
        self.default = by_schema.get(ANY_SCHEMA) or next(iter(by_schema.values()))
        """Gets the jobs without a schema, and handles or rejects those with an unknown one."""
        self.topic = self.default.topic

    def of(self, job: _core.Job) -> Subscription:
        return self.default if len(self.by_schema) == 1 else self.by_schema.get(job.event.schema, self.default)

    def split(self, jobs: list[_core.Job]) -> list[list[_core.Job]]:
        """One batch per subscription."""
        if len(self.by_schema) == 1:
            return [jobs]
        batches: dict[int, list[_core.Job]] = {}
        for job in jobs:
            batches.setdefault(id(self.of(job)), []).append(job)
        return list(batches.values())


class BlockingSemaphore:
    """A semaphore for coroutines that block their thread instead of suspending."""

    def __init__(self, count: int) -> None:
        self._permits = threading.Lock() if count == 1 else threading.Semaphore(count)

    def acquire(self, timeout: float | None) -> bool:
        return self._permits.acquire() if timeout is None else self._permits.acquire(timeout=timeout)

    def release(self) -> None:
        self._permits.release()

    async def __aenter__(self) -> None:
        self._permits.acquire()

    async def __aexit__(self, *_: object) -> None:
        self._permits.release()


class Run:
    """A set of workers and their shutdown state."""

    def __init__(
        self,
        presence: _core.Presence,
        workers: Sequence[tuple[Routes, _core.Worker]],
        job_count_max: int,
        drain: float,
        wakeup: threading.Event,
        wait: Wait,
        share: Share | None = None,
    ) -> None:
        """`wakeup` is set when a timed-out handler returns."""
        self.wait = wait
        self.share = share
        self.process = os.getpid()
        self.workers = workers
        self.drain = drain
        self.job_count_max = job_count_max
        self.shutdown = _core.Shutdown([worker for _, worker in workers], drain)
        subscriptions = [(one, worker) for routes, worker in workers for one in routes.by_schema.values()]
        for subscription, worker in subscriptions:
            subscription.result_publisher = _core.ResultPublisher(
                worker,
                subscription.results_topic,
                subscription.group,
                subscription.result_schema,
                subscription.job_timeout,
                wait is blocking and subscription.may_prefetch and not subscription.batch_size,
                self.shutdown,
                subscription.provenance,
            )
        self.semaphore = BlockingSemaphore if wait is blocking else asyncio.Semaphore
        self.slots = self.semaphore(job_count_max) if len(workers) > 1 else None
        """Limits concurrent handlers across topics. A single worker enforces the limit itself."""
        self.supervisor: threading.Thread | None = None
        """The thread that waits for shutdown when the operator runs in the background."""
        self.handlers: set[asyncio.Task[None]] = set()
        self.is_stopping = False
        """Whether `async` handlers are being cancelled, which can happen without a shutdown."""
        self._presence = presence
        self._wakeup = wakeup
        self._executions: set[Execution] = set()
        self._is_closed = False
        self._failure: BaseException | None = None
        patches.install()
        running_workers.add(self)

    def enter(self, execution: Execution) -> None:
        """Adds an execution and updates the running job count reported to the bus."""
        self._executions.add(execution)
        self._report_running()

    def leave(self, execution: Execution) -> None:
        self._executions.discard(execution)
        if not self._is_closed:
            self._report_running()
        if execution.has_timed_out:
            self._wakeup.set()

    def set_waits_for(self, amounts: str) -> None:
        self._presence.set_waits_for(amounts)

    def _report_running(self) -> None:
        # Repeats if another thread has changed the count. A contended lock would force a thread switch for every job.
        reported = -1
        while (count := len(self._executions)) != reported:
            self._presence.set_running(count)
            reported = count

    @property
    def timed_out_count(self) -> int:
        """The number of handlers still running past their timeout. A batch counts once."""
        return len(
            {execution.batch_id or execution for execution in self._executions.copy() if execution.has_timed_out}
        )

    @property
    def is_stuck(self) -> bool:
        """Whether the run ended only because of stuck handlers."""
        return self._failure is None and self.shutdown.has_failed

    def fail(self, problem: BaseException) -> None:
        """Shuts down after a fatal error. Running jobs may finish."""
        self._failure = self._failure or problem
        if self.supervisor is not None:
            # Log it: in the background, `check` may never be called.
            logger.error("the operator is stopping after an error: %r", problem)
        self.shutdown.begin()

    async def close(self, wait: Wait) -> None:
        """Returns the remaining jobs to the queue."""
        self._is_closed = True
        try:
            for _, worker in self.workers:
                await wait(worker.close(0.0))
        finally:
            self.shutdown.disarm()
            running_workers.discard(self)

    def check(self) -> None:
        """Raises the error that ended the run, unless it was stopped on request."""
        if self._failure is not None:
            raise self._failure
        if self.shutdown.has_failed:
            raise TimedOut("a handler is still running after its job_timeout; restart this process", "TIMED_OUT")

    def signals(self, is_wanted: bool, total_before: int) -> AbstractContextManager[None]:
        """Inside this block SIGINT and SIGTERM stop the run, if `is_wanted` and this is the main thread."""
        return stop_handlers.stopping(self.shutdown, total_before) if is_wanted and is_main_thread() else nullcontext()
