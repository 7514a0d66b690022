"""Tracks this process's background operators. A new operator replaces an equivalent older one.

Rerunning a notebook cell creates a new client and leaves no reference with which to stop the old one.
"""

from __future__ import annotations

import logging
import threading
from typing import TYPE_CHECKING

from ..runtime.connection import logger

if TYPE_CHECKING:
    from .operator import Operator

_running: dict[tuple[object, ...], Operator] = {}
"""Keyed by the identity from `Operator.identities`."""
_has_started = threading.Event()


def _is_shown(record: logging.LogRecord) -> bool:
    """A program that compares versions in the background prints their notices only if it has configured logging."""
    is_unwanted = _has_started.is_set() and not logger.hasHandlers()
    return not (is_unwanted and record.getMessage().startswith(("no live jobs from", "this worker takes live jobs")))


logger.addFilter(_is_shown)


def enter(operator: Operator) -> None:
    """Records a started operator, and stops an equivalent older one from leasing jobs."""
    _has_started.set()
    for topic, identity in operator.identities().items():
        before, _running[identity] = _running.get(identity), operator
        if before is not None and before is not operator:
            before.hand_over(topic)


def leave(operator: Operator) -> None:
    """Removes an operator that has ended."""
    for identity, other in list(_running.items()):
        if other is operator:
            del _running[identity]
