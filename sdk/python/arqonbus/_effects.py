"""Keeps the handler of a replayed job from writing to the bus."""

from __future__ import annotations

import os
from collections.abc import Callable
from contextvars import ContextVar

from ._core import Event
from .errors import Invalid

current_replay: ContextVar[tuple[str, str, bool] | None] = ContextVar("arqonbus_replay", default=None)
"""The replay whose job is handled in this context, as in `Replay`."""

loop_replay: ContextVar[tuple[tuple[str, str, bool] | None, Callable[[], object], Event] | None] = ContextVar(
    "arqonbus_loop_replay", default=None
)
"""The same for the body of `for job in worker`, a weak reference to its iterator, which a `break` clears, and the job."""

scoped_job: ContextVar[Event | None] = ContextVar("arqonbus_scoped_job", default=None)
"""The job of `with job.scope():`."""

_PROCESS_HAS_EFFECTS = os.environ.get("ARQON_JOB_EFFECTS") != "0"
"""`arqon work` sets the variable for its command."""


def replay_of(client: object) -> tuple[str, str, bool] | None:
    """The caller's replay. The client that a handler is given knows it in other threads too."""
    loop = loop_replay.get()
    return getattr(client, "_replay", None) or current_replay.get() or (loop[0] if loop and loop[1]() else None)


def require_effects(action: str, client: object = None) -> None:
    """Raises `Invalid` in a replay without effects. `action` completes "the job cannot"."""
    replay = replay_of(client)
    if not _PROCESS_HAS_EFFECTS or (replay is not None and not replay[2]):
        remedy = "check job.has_effects first, or start the replay with --allow-effects"
        raise Invalid(f"replay allows no effects, so the job cannot {action}; {remedy}", "INVALID", field="replay")
