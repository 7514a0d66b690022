"""Applies the limits and schedules of a named app's tasks whenever their version becomes the live one."""

from __future__ import annotations

import math
import threading
import time
from typing import Any

from ..errors import BusError, Closed
from ..runtime.connection import logger
from ..worker.subscription import ServedQueue
from .options import apply
from .origins import origin_of
from .running import Queues
from .task import Task

POLL_SECONDS = 0.25
RETRY_SECONDS = 10.0
REPORT_TIMEOUT = 60.0
"""Seconds that the bus may take to say whether a version is live."""


class Settings:
    """The queue settings of one running task."""

    def __init__(self, task: Task[..., Any, Any], queue: ServedQueue, is_first: bool) -> None:
        """The first task of a process also applies the types of the app's questions."""
        self._task = task
        self._questions = [it for it in task.app._questions if is_first and it.topic in task.app._queues]
        self._queue = queue
        self._client = task.app.bus
        self._origin = origin_of(task)
        self._started = time.monotonic()
        self._due = 0.0
        self._problem = ""

    def update(self) -> bool:
        """Applies them if that is due. Returns whether the task still runs."""
        if self._queue.core.is_stopping:
            return False
        now, live_jobs = time.monotonic(), self._queue.core.live_jobs
        if not self._queue.has_asked:
            # It waits for capacity.
            self._started = now
        elif live_jobs == "UNSPECIFIED" and now > self._started + REPORT_TIMEOUT:
            self._report("it is unknown whether its version is live; check the connection")
        elif live_jobs != "ALL":
            self._due = 0.0
        elif now >= self._due:
            try:
                apply(self._client, self._task.name, self._task.topic, self._task._options, self._origin)
                for question in self._questions:
                    question._apply()
                self._due = math.inf
                self._problem = ""
            except Closed:
                return False
            except BusError as problem:
                # Stopping would leave the queue without a worker, since no other version gets its jobs.
                self._due = now + RETRY_SECONDS
                self._report(str(problem))
        return True

    def _report(self, problem: str) -> None:
        if problem != self._problem:
            logger.error("the limits and schedule of %s are not applied yet: %s", self._task.name, problem)
        self._problem = problem


def apply_when_live(queues: Queues) -> None:
    """Watches these started tasks in a thread, until they have stopped. Does nothing for an app without a name."""

    def watch(running: list[Settings]) -> None:
        while running := [settings for settings in running if settings.update()]:
            time.sleep(POLL_SECONDS)

    if named := [
        Settings(task, queue, index == 0) for index, (task, queue) in enumerate(queues.items()) if task.app.name
    ]:
        threading.Thread(target=watch, args=(named,), name="arqonbus-release", daemon=True).start()
