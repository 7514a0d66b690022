"""Watches the extension's wakeup sockets from an event loop."""

from __future__ import annotations

import asyncio
import select
import threading
from collections.abc import Callable
from contextlib import suppress

CHECK_SECONDS = 1.0
"""How often a watcher thread checks whether it is still needed."""


def watch(loop: asyncio.AbstractEventLoop, socket: int, callback: Callable[[], object]) -> Callable[[], object]:
    """Calls `callback` in the loop while the socket is readable. Returns a function that stops watching."""
    with suppress(NotImplementedError):
        loop.add_reader(socket, callback)
        return lambda: loop.remove_reader(socket)

    # The default loop on Windows has no `add_reader`.
    stopped, handled = threading.Event(), threading.Event()

    def handle() -> None:
        try:
            if not stopped.is_set():
                callback()
        finally:
            handled.set()

    def poll() -> None:
        handled.set()
        # The socket or the loop may be closed at any time.
        with suppress(OSError, RuntimeError):
            while not (stopped.is_set() or loop.is_closed()):
                if handled.wait(CHECK_SECONDS) and select.select([socket], [], [], CHECK_SECONDS)[0]:
                    handled.clear()
                    loop.call_soon_threadsafe(handle)

    threading.Thread(target=poll, name="arqonbus-wakeup", daemon=True).start()
    return stopped.set
