"""Keeps the handler of a replayed job from writing to the bus."""

from __future__ import annotations

import os
from collections.abc import Callable
from contextvars import ContextVar
from typing import NamedTuple, TypeVar

from .._core import Event, Pending
from ..errors import Invalid
from . import threads

T = TypeVar("T")


class Replay(NamedTuple):
    """The replay that a replayed job belongs to."""

    id: str
    results_topic: str
    """Receives the result, regardless of the topic that the worker specifies."""
    effects: bool
    """Whether external side effects are allowed, such as payments, email or hardware."""


current_replay: ContextVar[tuple[str, str, bool] | None] = ContextVar("arqonbus_replay", default=None)
"""The replay whose job is handled in this context, as in `Replay`."""

loop_replay: ContextVar[tuple[tuple[str, str, bool] | None, Callable[[], object], Event] | None] = ContextVar(
    "arqonbus_loop_replay", default=None
)
"""The same for the body of `for job in worker`, a weak reference to its iterator, which a `break` clears, and the job."""

scoped_job: ContextVar[Event | None] = ContextVar("arqonbus_scoped_job", default=None)
"""The job of `with job.scope():`."""

EFFECTS_VARIABLE = "ARQON_JOB_EFFECTS"
"""Set in the processes that a worker starts: 0 for a replay without effects, and otherwise 1."""
_process_has_effects = os.environ.get(EFFECTS_VARIABLE) != "0"


def _set_process_effects(value: str) -> None:
    global _process_has_effects
    _process_has_effects = value != "0"
    os.environ[EFFECTS_VARIABLE] = value


class ChildEffects(NamedTuple):
    """Sets `EFFECTS_VARIABLE` in the process that unpickles it. A fork server's children get no environment from us."""

    value: str

    def __reduce__(self) -> tuple[Callable[[str], None], tuple[str]]:
        return _set_process_effects, (self.value,)


def replay_of(client: object) -> tuple[str, str, bool] | None:
    """The caller's replay. The client that a handler is given knows it in other threads too."""
    loop = loop_replay.get()
    replay = getattr(client, "_replay", None) or current_replay.get() or (loop[0] if loop and loop[1]() else None)
    return replay or (None if (origin := threads.origin()) is None else origin.replay)


def has_effects(client: object = None) -> bool:
    replay = replay_of(client)
    return _process_has_effects and (replay is None or replay[2])


def guarded(change: Pending[T], client: object) -> Pending[T]:
    """In a replay without effects, the returned operation succeeds only if the bus is in the wanted state already."""
    return change if has_effects(client) else change.without_effects()


def require_effects(action: str, client: object = None) -> None:
    """Raises `Invalid` in a replay without effects. `action` completes "the job cannot"."""
    if not has_effects(client):
        remedy = "check job.has_effects first, or use `arqon replay start --allow-effects`"
        raise Invalid(f"replay allows no effects, so the job cannot {action}; {remedy}", "INVALID", field="replay")
