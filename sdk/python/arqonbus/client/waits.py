"""Reports handlers that wait for a job while they hold the room that it needs."""

from __future__ import annotations

import math
import os
import threading
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import TYPE_CHECKING

from ..capacity.member import members
from ..runtime.connection import WARNING_INTERVAL, logger
from ..runtime.locks import new_lock
from ..runtime.threads import starters

if TYPE_CHECKING:
    from ..runtime.context import Execution

CHECK_SECONDS = 1.0
"""A wait counts once it has lasted this long."""


@dataclass(eq=False)
class Wait:
    execution: Execution
    topic: str
    since: float
    is_long: bool = False

    def set_awaited(self, topic: str) -> list[str]:
        """A call without a claim counts too, because one with a claim may be waiting for it."""
        claim_id = self.execution.claim.id if self.execution.claim else ""
        return [name for member in list(members) for name in member.set_awaited(claim_id, topic)]


_waits: set[Wait] = set()
_lock = new_lock()
_watched_process = 0
_logged_at: dict[tuple[str, str], float] = {}


@contextmanager
def for_job(topic: str) -> Iterator[None]:
    """Wraps a wait for a job of `topic`."""
    global _watched_process
    executions = starters()
    if not executions or executions[0].has_returned or executions[0].run.process != os.getpid():
        yield
        return
    wait = Wait(executions[0], topic, time.monotonic())
    with _lock:
        _waits.add(wait)
        if _watched_process != os.getpid():
            _watched_process = os.getpid()
            threading.Thread(target=_watch, name="arqonbus-waits", daemon=True).start()
    try:
        yield
    finally:
        with _lock:
            _waits.discard(wait)
            if wait.is_long:
                wait.set_awaited("")


def _watch() -> None:
    global _watched_process
    while True:
        time.sleep(CHECK_SECONDS)
        with _lock:
            if not _waits:
                _watched_process = 0
                return
            waits = [wait for wait in _waits if wait.since + CHECK_SECONDS < time.monotonic()]
            blocked = _without_slots(waits)
            for wait in waits:
                wait.is_long = True
                lacks = {name.partition("/")[0] for name in wait.set_awaited(wait.topic)}
                if lacks or wait.topic in blocked:
                    _report(wait, ", ".join(sorted(lacks)) or "parallelism")


def _without_slots(waits: list[Wait]) -> set[str]:
    """The topics whose slots are all taken by calls that wait for such topics."""
    operators = {wait.execution.subscription.registration for wait in waits}
    while True:
        topics = {topic for operator in operators for topic in operator.topics}
        stalled = {wait.execution for wait in waits if wait.topic in topics}
        counts = Counter(execution.subscription.registration for execution in stalled)
        full = {operator for operator in operators if counts[operator] >= operator.slot_count}
        if full == operators:
            return topics
        operators = full


def _report(wait: Wait, lacking: str) -> None:
    key = wait.execution.subscription.topic, wait.topic
    if time.monotonic() > _logged_at.get(key, -math.inf) + WARNING_INTERVAL:
        _logged_at[key] = time.monotonic()
        logger.error(
            "%s waits for a job of %s, which cannot start here because waiting calls hold the %s (or a larger call has "
            "reserved the rest). Unless another worker runs it, this is a deadlock; "
            "return `task.call(...)` or `task.join(...)` instead of waiting for the result",
            wait.execution,
            wait.topic,
            lacking,
        )
