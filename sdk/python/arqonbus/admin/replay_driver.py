"""Drives a pipeline replay in a thread, so that it keeps its lease and its open jobs when a wait times out."""

from __future__ import annotations

import os
import threading
from collections.abc import Callable
from concurrent import futures
from typing import Any
from weakref import WeakKeyDictionary

from ..errors import TimedOut
from ..runtime.connection import Connection
from .operations import TICK_SECONDS

Tick = Callable[[], None]
_drivers: WeakKeyDictionary[Connection, dict[tuple[int, str], futures.Future[dict[str, Any]]]] = WeakKeyDictionary()
"""By process and replay id, until a wait has returned the outcome. A driver stops when its entry is removed."""


def drive(connection: Connection, replay_id: str, run: Callable[[Tick], dict[str, Any]], tick: Tick) -> dict[str, Any]:
    """Waits for `run`, which it starts unless an earlier call has. Any exception of `tick` but `TimedOut` stops it."""
    drivers = _drivers.setdefault(connection, {})
    key = (os.getpid(), replay_id)
    new: futures.Future[dict[str, Any]] = futures.Future()
    outcome = drivers.setdefault(key, new)

    def check() -> None:
        _ = connection.core  # Raises once the client is closed.
        if drivers.get(key) is not outcome:
            raise TimedOut("another wait for this replay was interrupted; call wait() again", "TIMED_OUT", True)

    def work() -> None:
        try:
            outcome.set_result(run(check))
        except BaseException as error:  # noqa: BLE001 - the next wait raises it
            outcome.set_exception(error)

    has_timed_out = False
    try:
        if outcome is new:
            threading.Thread(target=work, name="arqonbus-replay", daemon=True).start()
        while not futures.wait([outcome], TICK_SECONDS).done:
            tick()
    except TimedOut:
        has_timed_out = True
        raise
    finally:
        if not has_timed_out and drivers.get(key) is outcome:
            drivers.pop(key, None)
    return outcome.result()
