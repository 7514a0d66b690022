"""The worker loop of a task that shares capacity: it gets room first, and leases a job then."""

from __future__ import annotations

import math
import time
from collections.abc import Sequence
from contextlib import suppress
from contextvars import ContextVar
from functools import partial

from .. import _core
from ..capacity import offloaded
from ..capacity.claims import Claim
from ..capacity.member import Share, names_of
from ..errors import BusError
from ..runtime.connection import WARNING_INTERVAL, logger
from .batch import WorkerLoop
from .job import Execution
from .running import Routes, Run

SHORT_SECONDS = 0.1
"""Behind calls that take less, the next job is leased early, so that the device does not idle during that request."""
CHECK_SECONDS = 0.25
"""How often a waiting claim checks for members that have died."""
ABSENT_CHECK_COUNT = 4
"""After this many checks without demand, other workers have emptied the queue."""
LOG_SECONDS = 2.0
"""A shorter wait is not logged."""

_granted: ContextVar[Claim] = ContextVar("arqonbus_claim")


class SharingLoop(WorkerLoop):
    """Its threads block. One of them at a time has a waiting claim."""

    def __init__(self, bus: object, run: Run, routes: Routes, worker: _core.Worker, share: Share) -> None:
        super().__init__(bus, run, routes, worker)
        self._share = share
        self._member = share.member
        self._seconds = math.inf
        """The longest recent call. It decays with each shorter one."""
        self._logged_at = -math.inf
        self._was_full = False

    async def _step(self) -> bool:
        self._routes.default.result_publisher.flush()
        claim_id = None
        try:
            async with self._take_lock:
                if not self._worker.wanted().wait():
                    return False
                self._linger()
                short_seconds = SHORT_SECONDS if self._seconds < SHORT_SECONDS else 0.0
                is_tentative = not self._worker.is_demand_confirmed
                claim_id = self._member.claim(self._share, short_seconds, is_tentative=is_tentative)
                jobs = self._lease_in_turn(claim_id)
            if jobs:
                started = time.monotonic()
                await self._process(jobs)
                self._seconds = max(time.monotonic() - started, 0.0 if self._seconds == math.inf else self._seconds / 2)
        finally:
            if claim_id is not None:
                offloaded.after_abandoned_work(claim_id, partial(self._member.release, claim_id))
        return True

    def _linger(self) -> None:
        """A batch fills up in its queue, while other tasks may run."""
        if self._routes.default.batch_size and not self._was_full:
            time.sleep(self._routes.default.linger)

    def _lease_in_turn(self, claim_id: str) -> list[_core.Job]:
        """Empty if the queue has no job after all, or the worker stops."""
        may_lease_early = True
        while self._await_turn(claim_id, may_lease_early):
            self._worker.ready(None, self._routes.default.batch_size or 1, 0.0).wait()
            jobs = self._worker.take_batch()
            self._was_full = len(jobs) == self._routes.default.batch_size
            if not jobs:
                break
            if (claim := self._member.wait(claim_id, SHORT_SECONDS)).granted_at is not None:
                _granted.set(claim)
                return jobs
            may_lease_early = False
            for job in jobs:
                # After an error, dropping the job returns it.
                with suppress(BusError):
                    job.postpone(0.0).wait()
                job.release()
        return []

    def _await_turn(self, claim_id: str, or_next: bool) -> bool:
        started = time.monotonic()
        absent_count = 0
        try:
            while absent_count < ABSENT_CHECK_COUNT and not self._run.shutdown.has_begun:
                claim = self._member.wait(claim_id, CHECK_SECONDS, or_next=or_next)
                if claim.granted_at is not None or (or_next and claim.is_next):
                    return True
                # What is left of an earlier turn, such as jobs that could not join its batch.
                self._worker.put_back().wait()
                is_tentative = not self._worker.is_demand_confirmed
                self._member.renew(claim_id, is_tentative=is_tentative)
                absent_count = 0 if self._worker.has_demand else absent_count + 1
                if not is_tentative:
                    self._report(names_of(claim.lacks), started)
            return False
        finally:
            self._run.set_waits_for("")

    def _report(self, amounts: str, started: float) -> None:
        self._run.set_waits_for(amounts)
        now = time.monotonic()
        if now > max(started + LOG_SECONDS, self._logged_at + WARNING_INTERVAL):
            self._logged_at = now
            logger.info("jobs of %s wait for %s", self._share.topic, amounts)

    async def _call(self, executions: Sequence[Execution]) -> list[object] | BaseException:
        for execution in executions:
            execution.claim = _granted.get()
        returned = await super()._call(executions)
        if not isinstance(returned, list):
            offloaded.abandon(_granted.get().id)
        return returned
