"""Keeps two apps from answering each other's calls on one queue."""

from __future__ import annotations

from contextlib import suppress

from .._core import Topic
from ..bus.sync import BusClient
from ..client.queues import declare_queue
from ..errors import AccessDenied, Invalid
from ..runtime.effects import has_effects


def claim(bus: BusClient, queue: Topic, app: str) -> Topic:
    """Claims the queue for a named app, unless it has an owner. Raises `Invalid` if that is another app."""
    if not _owners(queue) and has_effects(bus):
        # The request that needs the missing permission reports it.
        with suppress(AccessDenied):
            is_reserved = queue._is_reserved is None and _is_unused(bus, queue)
            queue = declare_queue(bus._connection, queue.name, None, app=app, is_reserved=is_reserved).wait()
    if (owners := _owners(queue)) and app not in owners:
        raise _refusal(queue, f"not to {app}; pass namespace=True to App, or name= to the task")
    return queue


def check_unnamed(queue: Topic) -> None:
    """Raises `Invalid` if a named app was the queue's first user. Otherwise, this may be its code from before the name."""
    if queue._is_reserved and _owners(queue):
        advice = "pass name= to the task or, if this is that app, pass its name and version to App"
        raise _refusal(queue, f"and this App has no name; {advice}")


def admit_unnamed(bus: BusClient, queue: Topic) -> bool:
    """Records that an app without a name serves the queue, which may have no job yet. Returns `False` if it may not."""
    try:
        if queue._is_reserved is None and has_effects(bus):
            declare_queue(bus._connection, queue.name, None, is_reserved=False).wait()
    except AccessDenied:
        return False
    return True


def _owners(queue: Topic) -> set[str]:
    """The apps that are released on the queue, or else the one that has used it first."""
    claimant, _, _ = queue._task
    return {version.partition("@")[0] for version in queue._app_versions} or {claimant} - {""}


def _is_unused(bus: BusClient, queue: Topic) -> bool:
    """Whether the queue is known never to have had a job."""
    try:
        return not any(bus.offset_at(queue.name, partition, "latest") for partition in range(queue.partition_count))
    except AccessDenied:
        return False


def _refusal(queue: Topic, reason: str) -> Invalid:
    owner = min(_owners(queue))
    advice = f"If {owner} is no longer used, run `arqon app forget {owner}`"
    return Invalid(f"name: {queue.name} belongs to the app {owner}, {reason}. {advice}", "INVALID", field="name")
