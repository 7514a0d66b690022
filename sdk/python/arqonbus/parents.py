"""Records in a job which job's handler submitted it."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from ._core import Event, NewEvent
from ._effects import loop_replay, scoped_job
from .event import Payload, new_event
from .job import Execution, current


def executions_of(client: object) -> Sequence[Execution]:
    """The caller's jobs. The client that a handler is given knows them in other threads too."""
    bound = getattr(client, "_execution", None)
    return current.get() or (() if bound is None else (bound,))


def parent_of(client: object) -> Event | None:
    """The job that the caller handles, unless that is a batch of several."""
    if (loop := loop_replay.get()) and loop[1]():
        return loop[2]
    executions = executions_of(client)
    return scoped_job.get() or (executions[0].job.event if len(executions) == 1 else None)


def child(client: object, topic: str, event: NewEvent) -> NewEvent:
    """Gives an event the caller's job as its parent, if it goes to a queue."""
    parent = parent_of(client) if topic.endswith(".jobs") else None
    return event if parent is None else event.with_parent(parent)


def children(client: object, topic: str, payloads: Iterable[Payload | NewEvent]) -> list[bytes | NewEvent]:
    """As `child`, for `publish_many`."""
    if not topic.endswith(".jobs") or (parent := parent_of(client)) is None:
        return [payload if isinstance(payload, (bytes, NewEvent)) else new_event(payload) for payload in payloads]
    return [(job if isinstance(job, NewEvent) else new_event(job)).with_parent(parent) for job in payloads]
