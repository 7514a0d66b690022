"""Records in a job which job's handler submitted it, and pins it to that handler's app version."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING

from .._core import Event, NewEvent
from ..runtime.context import current
from ..runtime.effects import loop_replay, scoped_job
from ..values.event import Payload, new_event

if TYPE_CHECKING:
    from ..runtime.context import Execution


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


def child_marker(client: object) -> Callable[[NewEvent], NewEvent] | None:
    """A function that gives a job the caller's job as its parent, and its app version. `None` if it has neither."""
    parent = parent_of(client)
    executions = executions_of(client)
    app_version = executions[0].subscription.app_version if executions else None

    def mark(event: NewEvent) -> NewEvent:
        event = event if app_version is None else event.pinned_to(app_version)
        return event if parent is None else event.with_parent(parent)

    return None if parent is None and app_version is None else mark


def child(client: object, topic: str, event: NewEvent) -> NewEvent:
    """Marks an event as a child of the caller's job, if it goes to a queue."""
    mark = child_marker(client) if topic.endswith(".jobs") else None
    return event if mark is None else mark(event)


def children(client: object, topic: str, payloads: Iterable[Payload | NewEvent]) -> list[bytes | NewEvent]:
    """As `child`, for `publish_many`."""
    if not topic.endswith(".jobs") or (mark := child_marker(client)) is None:
        return [payload if isinstance(payload, (bytes, NewEvent)) else new_event(payload) for payload in payloads]
    return [mark(job if isinstance(job, NewEvent) else new_event(job)) for job in payloads]
