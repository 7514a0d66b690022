"""Tracks this process's background runs. A new one takes over the queues of an equivalent older one.

Rerunning a notebook cell creates a new client and leaves no reference with which to stop the old one.
"""

from __future__ import annotations

import logging
import os
import threading
from typing import TYPE_CHECKING

from ..runtime.connection import logger

if TYPE_CHECKING:
    from .running import Run
    from .subscription import ServedQueue

_running: dict[tuple[object, ...], tuple[Run, ServedQueue]] = {}
"""Keyed by `_identity`."""
_has_started = threading.Event()


def _is_shown(record: logging.LogRecord) -> bool:
    """A program that compares versions in the background prints their notices only if it has configured logging."""
    is_unwanted = _has_started.is_set() and not logger.hasHandlers()
    return not (is_unwanted and record.getMessage().startswith(("no live jobs from", "this worker takes live jobs")))


logger.addFilter(_is_shown)


def _identity(run: Run, queue: ServedQueue) -> tuple[object, ...]:
    """Equal for duplicates."""
    subscription = queue.default
    return (
        os.getpid(),
        run.connection.target,
        subscription.registration.fields["operator_id"],
        subscription.app_version,
        queue.topic,
        subscription.group,
        subscription.options.get("replays") == "only",
    )


def enter(run: Run) -> None:
    """Records a started run, and stops equivalent older ones from leasing jobs."""
    _has_started.set()
    for queue in run.queues.values():
        identity = _identity(run, queue)
        before, _running[identity] = _running.get(identity), (run, queue)
        if before is not None and not before[1].core.is_stopping:
            hand_over(before[1])


def hand_over(queue: ServedQueue) -> None:
    """Its running jobs may finish."""
    name = queue.default.registration.fields["operator_id"]
    logger.warning("operator %s was started again for %s; the previous one stops leasing jobs", name, queue.topic)
    queue.core.stop()


def leave(run: Run) -> None:
    """Removes a run that has ended."""
    for identity, (other, _) in list(_running.items()):
        if other is run:
            del _running[identity]
