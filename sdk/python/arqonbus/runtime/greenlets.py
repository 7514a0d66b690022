"""Lets gevent run its other greenlets while one waits for the bus. The extension calls this for every blocking wait."""

from __future__ import annotations

import itertools
import os
import sys
import threading
from collections.abc import Callable
from importlib import import_module
from typing import Any

from .. import _core

READ = 1
"""The event mask of a watcher."""


def is_patched(module: str) -> bool:
    """Whether gevent has monkey-patched this module of the standard library."""
    is_module_patched = getattr(sys.modules.get("gevent.monkey"), "is_module_patched", None)
    return is_module_patched is not None and bool(is_module_patched(module))


def waiter() -> Callable[[_core.Pending[None]], None] | None:
    """The function with which the calling greenlet waits. `None` if the caller is to block its thread."""
    gevent = import_module("gevent")
    current = gevent.getcurrent()
    is_main = is_patched("socket") and threading.current_thread() is threading.main_thread()
    if not (isinstance(current, gevent.Greenlet) or is_patched("threading") or is_main):
        return None
    # The hub itself cannot be suspended. It runs callbacks and signal handlers.
    return None if current is gevent.get_hub() else _wait


class HubDispatcher:
    """Wakes the waiting greenlets of one thread, through one file descriptor."""

    def __init__(self, hub: Any) -> None:
        self._mailbox = _core.Mailbox()
        self._numbers = itertools.count()
        self.waiting: dict[int, Any] = {}
        self._watcher = hub.loop.io(self._mailbox.fileno(), READ)
        self._watcher.start(self._deliver)

    def _deliver(self) -> None:
        for number, _ in self._mailbox.take():
            if (done := self.waiting.get(number)) is not None:
                done.set()

    def wait(self, pending: _core.Pending[None]) -> None:
        number = next(self._numbers)
        done = self.waiting[number] = import_module("gevent.event").Event()
        try:
            if pending.start(self._mailbox, number) is None:
                done.wait()
            else:
                # Work that is always ready must not starve the other greenlets.
                import_module("gevent").sleep(0)
        finally:
            self._mailbox.cancel(number)
            del self.waiting[number]

    def close(self) -> None:
        self._watcher.stop()
        self._watcher.close()


_dispatchers: dict[Any, HubDispatcher] = {}
"""By hub, while any of its greenlets waits."""


def _wait(pending: _core.Pending[None]) -> None:
    hub = import_module("gevent").get_hub()
    dispatcher = _dispatchers.get(hub) or _dispatchers.setdefault(hub, HubDispatcher(hub))
    try:
        dispatcher.wait(pending)
    finally:
        if not dispatcher.waiting and _dispatchers.get(hub) is dispatcher:
            _dispatchers.pop(hub).close()


def _after_fork_in_child() -> None:
    """A child has its parent's greenlets and file descriptors, but must not take its wakeups."""
    while _dispatchers:
        _dispatchers.popitem()[1].close()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_after_fork_in_child)
