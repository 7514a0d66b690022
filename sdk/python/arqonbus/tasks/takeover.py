"""Lets the code that still runs decide the limits and schedules, once the workers of other code are gone.

Every worker applies its own when it starts, even an old one that restarts during a deploy. Its registration has a digest
of them, which tells the others whether the code that a queue has recorded still runs.
"""

from __future__ import annotations

import json
import threading
import time
from contextlib import suppress
from typing import TYPE_CHECKING, Any, NamedTuple

from ..admin.operations import Admin
from ..errors import AccessDenied, BusError, Closed, NotFound
from ..runtime.connection import logger
from ..worker.subscription import ServedQueue
from .options import Record, TaskOptions, apply
from .origins import ScheduleOrigin, origin_of, would_define
from .ownership import admit_unnamed
from .running import Queues
from .task import Task

if TYPE_CHECKING:
    from .app import App

CHECK_SECONDS = 10.0


class Leftover(NamedTuple):
    """What other code has set on the queue of a task."""

    name: str
    topic: str
    record: Record


class RunningTask:
    def __init__(self, task: Task[..., Any, Any], queue: ServedQueue) -> None:
        self.task, self.origin = task, origin_of(task)
        self.record = Record.of_code(task._options, self.origin)
        self.admits_unnamed = task.app.name is None
        self._queue = queue.core

    def live_jobs(self) -> str | None:
        """Which live jobs its version gets, or `None` once it has stopped."""
        return None if self._queue.is_stopping else self._queue.live_jobs


class Takeover:
    def __init__(self, app: App, running: list[RunningTask]) -> None:
        self._app, self._bus = app, app.bus
        self._running = {it.task.name: it for it in running}
        self._dropped: set[str] | None = None
        """The scheduled tasks that this code lacked at its start. A later schedule may be that of newer code."""
        self._abandoned: set[Leftover] = set()
        """Those without a worker at the last check. One check is not enough, since a worker registers last."""
        self._tried: set[Leftover] = set()
        self._problem = ""

    def watch(self) -> None:
        """Returns once the tasks have stopped."""
        while self._running:
            try:
                self._check()
                self._problem = ""
            except Closed:
                return
            except BusError as problem:
                self._abandoned.clear()
                if not problem.retryable and str(problem) != self._problem:
                    logger.error("cannot replace the limits and schedules that other code has set: %s", problem)
                self._problem = str(problem)
            time.sleep(CHECK_SECONDS)
            self._running = {name: it for name, it in self._running.items() if it.live_jobs() is not None}

    def _check(self) -> None:
        if self._dropped is None:
            self._dropped = {it.name for it in self._dropped_schedules()}
        takes_live_jobs = ("ALL",) if self._app.name else ("ALL", "UNSPECIFIED")
        if not (live := [it for it in self._running.values() if it.live_jobs() in takes_live_jobs]):
            self._abandoned.clear()
            return
        leftovers = {leftover for it in live if (leftover := self._leftover_of(it))}
        if self._dropped:
            leftovers |= {it for it in self._dropped_schedules() if it.name in self._dropped}
        self._tried &= leftovers
        earlier, self._abandoned = self._abandoned, self._without_workers(leftovers - self._tried)
        for leftover in earlier & self._abandoned:
            self._replace(leftover)

    def _leftover_of(self, running: RunningTask) -> Leftover | None:
        with suppress(NotFound):
            queue = self._bus.describe_topic(running.task.topic)
            if running.admits_unnamed:
                # The cluster may have finished its upgrade since the worker started.
                running.admits_unnamed = admit_unnamed(self._bus, queue)
            if (record := Record.of_queue(queue)) and record != running.record:
                return Leftover(running.task.name, queue.name, record)
        return None

    def _dropped_schedules(self) -> list[Leftover]:
        try:
            schedules = self._bus.schedules()
        except AccessDenied:
            return []
        dropped = []
        for schedule in schedules:
            if schedule.name in self._app.tasks or schedule.topic != f"{schedule.name}.jobs" or schedule.paused:
                continue
            queue = self._bus.describe_topic(schedule.topic)
            record, (claimant, _, _) = Record.of_queue(queue), queue._task
            # A release removes the schedules of its own tasks.
            if record is None or record.cron != schedule.cron or queue._app_versions:
                continue
            origin: ScheduleOrigin | None = json.loads(record.settings).get("origin")
            if origin and (claimant == self._app.name if claimant else would_define(self._app, origin)):
                dropped.append(Leftover(schedule.name, schedule.topic, record))
        return dropped

    def _without_workers(self, leftovers: set[Leftover]) -> set[Leftover]:
        workers = Admin(self._bus._connection, None).run("live_workers") if leftovers else None
        if workers is None:
            return set()
        types = {worker["type"] for worker in workers}
        options = {(worker["type"], option) for worker in workers for option in worker["options"]}
        return {
            it
            for it in leftovers
            if ((it.name, it.record.label) not in options if it.name in self._running else it.name not in types)
        }

    def _replace(self, leftover: Leftover) -> None:
        running = self._running.get(leftover.name)
        options: TaskOptions = running.task._options if running else {}
        try:
            apply(self._bus, leftover.name, leftover.topic, options, running.origin if running else None)
        except AccessDenied as problem:
            logger.error("%s", problem)
        # Without permission the record stays, and another try would only repeat the error.
        if Record.of_queue(self._bus.describe_topic(leftover.topic)) == leftover.record:
            self._tried.add(leftover)


def take_over_when_alone(app: App, queues: Queues, replays: str | None) -> None:
    """Watches the queues of these started tasks in a thread, until they have stopped."""
    running = [
        RunningTask(task, queue)
        for task, queue in queues.items()
        if app.name or (replays or task._options.get("replays")) != "only"
    ]
    if running:
        threading.Thread(target=Takeover(app, running).watch, name="arqonbus-takeover", daemon=True).start()
