"""What a process of the `worker` command and its supervisor tell each other, and when the process ends by itself."""

from __future__ import annotations

import math
import select
import socket
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress

from ..bus.sync import BusClient
from ..capacity.member import Member
from ..errors import BusError
from ..runtime.connection import logger
from ..runtime.context import current
from ..runtime.signals import stop_handlers

# From a process to its supervisor.
READY = b"R"
RETIRING = b"X"
"""A call is stuck. The replacement starts at once."""
SPENT = b"M"
"""It has reached `--max-jobs`, or CUDA is broken. The replacement waits briefly for its exit, to save memory."""
IDLE, BUSY = b"I", b"B"
"""Whether it has been idle for the time of `--idle-exit`."""
DRAINED = b"D"
"""All of its jobs have ended in time."""

# From the supervisor.
STOP = b"S"
"""Take no more jobs. Running ones have the drain time."""
FINISH = b"F"
"""Take no more jobs. Running ones have all their time."""
OVERLAPS, ALONE = b"O", b"A"
"""Whether a process that it replaces still runs."""

POLL_SECONDS = 0.1
PROBE_INTERVAL_MAX = 10.0
"""Seconds between two checks that the bus is up, while a process with `--idle-exit` has no job."""
OUTAGE_SECONDS = 1.0
"""A check that takes longer has been retried through an outage."""


class Lifetime:
    """The process's side."""

    def __init__(self, supervisor: socket.socket, drain: float, job_count_max: int | None, idle: float | None) -> None:
        self._supervisor = supervisor
        self._drain = drain
        self._job_count_max = job_count_max
        self._idle_seconds = idle
        self._finish: Callable[[], object] = lambda: None
        self._lock = threading.Lock()
        self._job_count = 0
        self._call_count = 0
        """Of running calls."""
        self._busy_at = 0.0
        self._is_idle = False
        self._is_spent = False
        self._overlaps = False
        self._time_left = math.inf

    @property
    def counts_calls(self) -> bool:
        return self._job_count_max is not None or self._idle_seconds is not None

    def ready(self, finish: Callable[[], object], bus: BusClient, topics: Sequence[str], member: Member | None) -> None:
        """Call it before any job runs, since one that crashes the process is no failure to start.

        `finish` stops the taking of jobs, from any thread, and sets no deadline for those that run.
        """
        self._finish = finish
        self._receive()
        self._note_busy()
        self.notify(READY)
        if self._idle_seconds is not None:
            arguments = (self._idle_seconds, bus, topics, member)
            threading.Thread(target=self._watch_idleness, args=arguments, name="arqonbus-idle", daemon=True).start()

    def notify(self, message: bytes) -> None:
        with suppress(OSError):
            self._supervisor.send(message)

    def time_left(self) -> float:
        """For running jobs: the drain time after a request to stop, and none once the supervisor has died."""
        self._receive()
        return min(self._time_left, self._drain if stop_handlers.total else math.inf)

    def _receive(self) -> None:
        if not select.select([self._supervisor], [], [], 0)[0]:
            return
        message = b""
        with suppress(OSError):
            message = self._supervisor.recv(1)
        if message == FINISH:
            self._finish()
        elif message in (OVERLAPS, ALONE):
            self._overlaps = message == OVERLAPS
            self._retire_if_spent()
        elif message == STOP:
            if not stop_handlers.total:
                logger.info("stopping; waiting for running jobs to finish")
            self._time_left = self._drain
        else:
            self._time_left = 0.0

    def count_call(self, _job: object) -> Iterator[None]:
        """A hook for `App.around`."""
        with self._lock:
            self._call_count += 1
            self._job_count += len(current.get())
        self._note_busy()
        self._retire_if_spent()
        try:
            yield
        finally:
            with self._lock:
                self._call_count -= 1
                self._busy_at = time.monotonic()
            self._retire_if_spent()

    def _retire_if_spent(self) -> None:
        """While its predecessor runs, it retires only between calls. Long jobs would otherwise pile up processes."""
        if self._job_count_max is None or self._job_count < self._job_count_max:
            return
        with self._lock:
            if self._is_spent or (self._overlaps and self._call_count):
                return
            self._is_spent = True
        self._finish()
        self.notify(SPENT)
        logger.info("this process has reached --max-jobs; it finishes its jobs and is replaced")

    def _note_busy(self) -> None:
        with self._lock:
            self._busy_at = time.monotonic()
            if self._is_idle:
                self._is_idle = False
                self.notify(BUSY)

    def _watch_idleness(self, seconds: float, bus: BusClient, topics: Sequence[str], member: Member | None) -> None:
        probe_at = 0.0
        while True:
            time.sleep(POLL_SECONDS)
            now = time.monotonic()
            if self._call_count or (member is not None and member.has_demand):
                self._note_busy()
            elif now >= probe_at or (now >= self._busy_at + seconds and not self._is_idle):
                probe_at = now + min(seconds / 4, PROBE_INTERVAL_MAX)
                if not all(self._is_reachable(bus, topic) for topic in topics):
                    self._note_busy()
                with self._lock:
                    if now >= self._busy_at + seconds and not self._is_idle:
                        self._is_idle = True
                        self.notify(IDLE)

    def _is_reachable(self, bus: BusClient, topic: str) -> bool:
        """A listing needs the leaders of the queue, and no more than a worker's permissions."""
        # The request blocks during an outage, in which an earlier `IDLE` must not count.
        outage = threading.Timer(OUTAGE_SECONDS, self._note_busy)
        outage.daemon = True
        outage.start()
        started = time.monotonic()
        try:
            bus.list_jobs_page(topic, limit=1, state="running", pipeline=False)
        except BusError:
            return False
        finally:
            outage.cancel()
        return time.monotonic() < started + OUTAGE_SECONDS
