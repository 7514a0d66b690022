"""Takes the jobs of tasks that share capacity: it gets room first, and leases a job then (ADR 64).

All tasks of a process that use the same amounts wait with one claim, and take turns when it is granted.
"""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Iterable, Sequence
from functools import partial
from typing import TYPE_CHECKING

from .. import _core
from ..capacity import offloaded
from ..capacity.claims import Claim
from ..capacity.member import Share, names_of
from ..runtime.connection import WARNING_INTERVAL, logger
from .subscription import ServedQueue
from .thread_pool import Work, run_calls

if TYPE_CHECKING:
    from .running import Run

SHORT_SECONDS = 0.1
"""Behind calls that take less, the next job is leased early, so that the device does not idle during that request."""
CHECK_SECONDS = 0.25
"""How often a waiting claim checks for members that have died."""
ABSENT_CHECK_COUNT = 4
"""After this many checks without demand, other workers have emptied a queue."""
LOG_SECONDS = 2.0
"""A shorter wait is not logged."""


class Taker:
    """One queue that takes turns."""

    def __init__(self, queue: ServedQueue) -> None:
        self.queue = queue
        self.core = queue.core
        self.seconds = math.inf
        """The longest recent call. It decays with each shorter one."""
        self.was_full = False
        """Whether its last batch was."""
        self.absent_count = ABSENT_CHECK_COUNT
        self.logged_at = -math.inf


class Turns:
    def __init__(self, run: Run, share: Share, queues: Sequence[ServedQueue]) -> None:
        self._run = run
        self._share = share
        self._member = share.member
        self._takers = [Taker(queue) for queue in queues]
        """The one that has waited longest comes first."""
        self._lock = threading.Lock()
        """Held by the thread that has the waiting claim."""
        self.slot_count = sum(queue.default.registration.slot_count for queue in queues)

    @classmethod
    def of(cls, run: Run, queues: Iterable[ServedQueue]) -> list[Turns]:
        """A batched task takes turns alone, because the others must not wait while its batch fills up."""
        groups: dict[object, tuple[Share, list[ServedQueue]]] = {}
        for queue in queues:
            if (share := queue.share) is not None:
                key = queue if queue.default.batch_size else frozenset(share.uses.items())
                groups.setdefault(key, (share, []))[1].append(queue)
        return [cls(run, share, members) for share, members in groups.values()]

    def take(self, timeout: float) -> Work | None:
        """The next call for a thread. Those of `async` tasks go to the event loop."""
        if not self._lock.acquire(timeout=timeout):
            return None
        try:
            while (index := self._run.executor.first_wanted([it.core for it in self._takers]).wait()) is not None:
                if (work := self._take_turn(self._takers[index])) is not None:
                    return work
            return None
        finally:
            self._lock.release()

    def _take_turn(self, first: Taker) -> Work | None:
        if first.queue.default.batch_size and not first.was_full:
            # The batch fills up in its queue, while other tasks may run.
            time.sleep(first.queue.default.linger)
        short_seconds = SHORT_SECONDS if first.seconds < SHORT_SECONDS else 0.0
        is_tentative = not first.core.is_demand_confirmed
        claim_id = self._member.claim(self._share, first.queue.topic, short_seconds, is_tentative=is_tentative)
        leased = None
        try:
            leased = self._lease_in_turn(first, claim_id)
        finally:
            if leased is None:
                self._member.release(claim_id)
        if leased is None:
            return None
        taker, call, claim = leased
        on_end = partial(self._ended, taker, claim, time.monotonic())
        if not taker.queue.default.is_async:
            return partial(self._run_in_thread, call, claim, on_end)
        calls = self._run.loop_calls
        calls.loop.call_soon_threadsafe(calls.start, call, None, claim, on_end)
        return None

    def _run_in_thread(self, call: _core.Call, claim: Claim, on_end: Work) -> None:
        try:
            run_calls(self._run, call, None, claim)
        finally:
            on_end()

    def _ended(self, taker: Taker, claim: Claim, started: float) -> None:
        taker.seconds = max(time.monotonic() - started, 0.0 if taker.seconds == math.inf else taker.seconds / 2)
        offloaded.after_abandoned_work(claim.id, partial(self._member.release, claim.id))

    def _lease_in_turn(self, first: Taker, claim_id: str) -> tuple[Taker, _core.Call, Claim] | None:
        """`None` if the queues have no job after all, or the run stops."""
        may_lease_early = True
        while self._await_turn(first, claim_id, may_lease_early) and (leased := self._lease(first)):
            taker, call = leased
            if (claim := self._member.wait(claim_id, SHORT_SECONDS)).granted_at is not None:
                return taker, call, claim
            may_lease_early = False
            for attempt in call.attempts:
                attempt.postpone(0.0)
            call.finish(False, None)
        return None

    def _lease(self, first: Taker) -> tuple[Taker, _core.Call] | None:
        """Asks the queues with demand in turn, until one has a job."""
        for taker in list(self._takers):
            if taker is first or taker.core.has_demand:
                self._takers.remove(taker)
                self._takers.append(taker)
                call = taker.core.take_turn().wait()
                taker.queue.has_asked = True
                taker.was_full = call is not None and len(call.attempts) == taker.queue.default.batch_size
                if call is not None:
                    return taker, call
        return None

    def _await_turn(self, first: Taker, claim_id: str, or_next: bool) -> bool:
        started = time.monotonic()
        waiting = [first]
        reported: list[Taker] = []
        first.absent_count = 0
        try:
            while waiting and not self._run.executor.is_stopping:
                claim = self._member.wait(claim_id, CHECK_SECONDS, or_next=or_next)
                if claim.granted_at is not None or (or_next and claim.is_next):
                    return True
                # What is left of an earlier turn, such as jobs that could not join its batch.
                first.core.put_back().wait()
                for taker in self._takers:
                    taker.absent_count = 0 if taker.core.has_demand else taker.absent_count + 1
                waiting = [taker for taker in self._takers if taker.absent_count < ABSENT_CHECK_COUNT]
                confirmed = [taker for taker in waiting if taker.core.is_demand_confirmed]
                self._member.renew(claim_id, [taker.queue.topic for taker in confirmed])
                self._report(set(reported) - set(confirmed), "", started)
                self._report(reported := confirmed, names_of(claim.lacks), started)
            return False
        finally:
            self._report(reported, "", started)

    def _report(self, takers: Iterable[Taker], amounts: str, started: float) -> None:
        now = time.monotonic()
        for taker in takers:
            taker.queue.presence.set_waits_for(amounts)
            if amounts and now > max(started + LOG_SECONDS, taker.logged_at + WARNING_INTERVAL):
                taker.logged_at = now
                logger.info("jobs of %s wait for %s", taker.queue.topic, amounts)
