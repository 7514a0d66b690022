"""The claims of one process of a worker."""

from __future__ import annotations

import itertools
import os
import threading
import weakref
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path

from ..errors import Invalid, Unavailable
from .capacity import Capacity
from .claims import UNIT, Claim, amounts_of, shown
from .pool import Pool


class Member:
    """A process in its pool."""

    def __init__(self, capacity: Capacity, name: str | None = None) -> None:
        """With a `name`, the supervisor has joined the pool for this process."""
        self.capacity = capacity
        self._pool = Pool(Path(capacity.directory))
        if name is None:
            name, descriptor = self._pool.join(capacity)
            weakref.finalize(self, os.close, descriptor)
        self.name = name
        members.add(self)
        self._numbers = itertools.count()
        self._own: dict[str, Claim] = {}
        self._changed = threading.Condition()
        self._fifo = self._pool.open_fifo(name)
        threading.Thread(
            target=_listen, args=(self._fifo, weakref.ref(self)), name="arqonbus-pool", daemon=True
        ).start()
        weakref.finalize(self, os.write, self._fifo, b".").atexit = False

    @contextmanager
    def _claims(self) -> Iterator[list[Claim]]:
        with self._changed:
            with self._pool.claims(self.name) as claims:
                yield claims
            self._own = {claim.id: claim for claim in claims if claim.member == self.name}
            self._changed.notify_all()

    @property
    def has_demand(self) -> bool:
        """Whether a job of this process runs or waits for its turn."""
        return any(not claim.is_tentative for claim in self._own.values())

    def refresh(self) -> None:
        with self._claims():
            pass

    def renew(self, claim_id: str, topics: Sequence[str]) -> None:
        """Keeps a waiting claim in the wait list, for the `topics` that are known to have a job."""
        with self._claims() as claims:
            if not self._pool.fifo(self.name).exists():
                problem = f"the pool {self._pool.directory} was deleted while in use; its devices may be overbooked"
                raise Unavailable(problem, "UNAVAILABLE", retryable=True)
            claims[:] = [
                replace(it, topic=",".join(topics), is_tentative=not topics) if it.id == claim_id else it
                for it in claims
            ]

    def claim(self, share: Share, topic: str, short_seconds: float, *, is_tentative: bool) -> str:
        """Joins the wait list, and returns the claim's id."""
        limits = {name: self.capacity.limits[name] for name in share.uses}
        claim_id = f"{self.name}-{next(self._numbers)}"
        claim = Claim(claim_id, self.name, topic, share.uses, limits, short_seconds, is_tentative, seen_at=0.0)
        with self._claims() as claims:
            claims.append(claim)
        return claim.id

    def wait(self, claim_id: str, timeout: float, *, or_next: bool = False) -> Claim:
        """The claim, once it is granted or the time is up."""
        with self._changed:
            self._changed.wait_for(
                lambda: self._own[claim_id].granted_at is not None or (or_next and self._own[claim_id].is_next), timeout
            )
            return self._own[claim_id]

    def release(self, claim_id: str) -> None:
        with self._claims() as claims:
            claims[:] = [claim for claim in claims if claim.id != claim_id]

    def set_awaited(self, claim_id: str, topic: str) -> list[str]:
        """Records that a call waits for a job of `topic`. Returns what that job lacks, if only such calls hold it."""
        with self._claims() as claims:
            claims[:] = [replace(claim, awaits=topic) if claim.id == claim_id else claim for claim in claims]
            stalled = [claim for claim in claims if claim.awaits]
            waiting = [claim for claim in claims if claim.granted_at is None and not claim.is_tentative]
            # An earlier claim also blocks those behind it.
            blocked = {name for claim in waiting if claim.shortages(stalled) for name in claim.uses}
            return [name for claim in waiting if topic in claim.topics for name in claim.lacks if name in blocked]


members: weakref.WeakSet[Member] = weakref.WeakSet()
"""Those of this process."""


def _listen(fifo: int, member: weakref.ref[Member]) -> None:
    while os.read(fifo, 4_096) and (alive := member()):
        alive.refresh()
        del alive
    os.close(fifo)


@dataclass(frozen=True)
class Share:
    """What one call of a task takes."""

    member: Member
    uses: dict[str, int]


def share_of(member: Member | None, topic: str, uses: Mapping[str, float]) -> Share | None:
    """`None` if nothing limits the task. Raises `Invalid` if it can never fit."""
    amounts = amounts_of(uses, "uses")
    limits = {} if member is None else member.capacity.limits
    if missing := {name: amount for name, amount in amounts.items() if amount > limits.get(name, 0)}:
        offered = shown({name: limits.get(name, 0) for name in missing})
        task = topic.removesuffix(".jobs")
        message = f"{task} uses {shown(missing)}, but this worker offers {offered}; raise --offer, or choose tasks with --task"
        raise Invalid(message, "INVALID", field="uses")
    amounts |= {name: UNIT for name in limits if "/" in name}
    return Share(member, amounts) if member is not None and amounts else None


def names_of(lacks: list[str]) -> str:
    return ",".join(sorted({name.partition("/")[0] for name in lacks}))
