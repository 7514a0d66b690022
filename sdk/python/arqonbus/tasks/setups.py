"""The hooks of `App.setup`."""

from __future__ import annotations

import atexit
import inspect
import os
from collections.abc import Callable, Hashable, Iterator, Mapping
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    ExitStack,
    asynccontextmanager,
    contextmanager,
)
from typing import Any

from .event_loop import entered_on_loop, run_on_loop

Setup = Callable[[], object]

_running: list[None] = []
"""One item for each set-up or clean-up that is running in this process."""


def is_running() -> bool:
    return bool(_running)


@contextmanager
def _counted() -> Iterator[None]:
    _running.append(None)
    try:
        yield
    finally:
        _running.pop()


def key_of(hook: Callable[..., Any]) -> Hashable:
    """Running a notebook's cell again replaces its hook. Closures, lambdas and methods share names, and never do."""
    is_named = inspect.isfunction(hook) and "<" not in hook.__qualname__
    return (hook.__module__, hook.__qualname__) if is_named else hook


class Setups:
    """The set-ups that have run in one process, and their clean-ups."""

    def __init__(self, stop: Callable[[], None]) -> None:
        """`stop` ends the tasks and then calls `clean_up`. It runs at the exit, if a set-up is left."""
        self._stop = stop
        self._process = os.getpid()
        self._done: dict[Hashable, tuple[Setup, ExitStack]] = {}

    @_counted()
    def run(self, hooks: Mapping[Hashable, Setup]) -> None:
        """Runs those that are new or have been replaced."""
        for key, hook in hooks.items():
            if key in self._done and self._done[key][0] != hook:
                self._done.pop(key)[1].close()
            if key not in self._done:
                self._done[key] = hook, _run(hook)
                # Last, so that it runs before the exit functions of the libraries that the set-up has imported.
                atexit.unregister(self._at_exit)
                atexit.register(self._at_exit)

    @_counted()
    def clean_up(self) -> None:
        """In reverse order. If one clean-up fails, the others still run."""
        atexit.unregister(self._at_exit)
        done, self._done = self._done, {}
        with ExitStack() as stack:
            for _, cleanup in done.values():
                stack.callback(cleanup.close)

    def _at_exit(self) -> None:
        if os.getpid() == self._process:
            self._stop()


def _run(hook: Setup) -> ExitStack:
    """Returns the clean-up."""
    cleanup = ExitStack()
    manager = started = hook()
    if inspect.isgenerator(started):
        manager = contextmanager(lambda: started)()
    elif inspect.isasyncgen(started):
        manager = asynccontextmanager(lambda: started)()
    if inspect.iscoroutine(started):
        run_on_loop(started)
    elif isinstance(manager, AbstractContextManager):
        cleanup.enter_context(manager)
    elif isinstance(manager, AbstractAsyncContextManager):
        cleanup.enter_context(entered_on_loop(manager))
    return cleanup
