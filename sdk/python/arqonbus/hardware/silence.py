"""Runs silence hooks in threads of their own, so that a blocked handler or event loop cannot delay them."""

from __future__ import annotations

import inspect
import os
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from .. import _core
from ..errors import Invalid
from ..runtime.connection import logger
from ..runtime.greenlets import is_patched

SilenceHook = Callable[[], object]

ERROR_LENGTH_MAX = 200

_running: dict[int, tuple[threading.Condition, list[SilenceHook]]] = {}
"""The hooks that are running, by process: a forked child must not wait for those of its parent."""


def check_hook(hook: object) -> None:
    is_lazy = inspect.iscoroutinefunction(hook) or inspect.isgeneratorfunction(hook) or inspect.isasyncgenfunction(hook)
    if hook is not None and is_patched("threading"):
        reason = "gevent has patched threading, so any greenlet that does not yield would delay it"
        raise Invalid(f"silence cannot run here: {reason}; use a process without gevent", "INVALID", field="silence")
    if hook is not None and (is_lazy or not callable(hook)):
        raise Invalid("silence must be a plain function, since it runs in a thread", "INVALID", field="silence")


def serve_hook(topic: str, hook: SilenceHook | None) -> _core.Silence | None:
    """Starts a thread that calls `hook` on demand, until the worker or pulse that gets the result is done with it."""
    if hook is None:
        return None
    check_hook(hook)
    silence, calls = _core.silence_channel()
    # Daemon threads still run during `atexit`, where `silence_before_exit` waits for them.
    threading.Thread(target=_answer, args=(topic, hook, calls), name="arqonbus-pulse", daemon=True).start()
    return silence


def _answer(topic: str, hook: SilenceHook, calls: _core.SilenceCalls) -> None:
    error = None
    while calls.wait():
        with _exclusively(hook):
            if not calls.begin():
                continue
            previous, error = error, None
            try:
                if inspect.isawaitable(hook()):
                    raise TypeError("silence returned an awaitable; it must switch the hardware off before it returns")
            except BaseException as problem:  # noqa: BLE001 - user code may raise anything
                error = f"silence raised {_describe(problem)}"
                if error != previous:
                    logger.critical("%s: CANNOT SILENCE THE HARDWARE, it may still be on", topic, exc_info=problem)
            calls.end(error)


def _describe(problem: BaseException) -> str:
    try:
        return repr(problem)[:ERROR_LENGTH_MAX].encode(errors="replace").decode()
    except Exception:  # noqa: BLE001 - `__repr__` is user code
        return type(problem).__name__


@contextmanager
def _exclusively(hook: SilenceHook) -> Iterator[None]:
    """Waits until no other thread runs `hook`, which several workers and pulses may share."""
    changed, running = _running.setdefault(os.getpid(), (threading.Condition(), []))
    with changed:
        changed.wait_for(lambda: hook not in running)
        running.append(hook)
    try:
        yield
    finally:
        with changed:
            running.remove(hook)
            changed.notify_all()
