"""How the SDK uses SIGINT and SIGTERM without taking them from the application."""

from __future__ import annotations

import asyncio
import logging
import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import FrameType, TracebackType
from typing import Any

from .. import _core

STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM)

_SIGINT_WAS_IGNORED = signal.getsignal(signal.SIGINT) == signal.SIG_IGN
"""A shell script starts background commands like this, and may still stop them with `kill -INT`."""

logger = logging.getLogger("arqonbus")


def is_main_thread() -> bool:
    """Only the main thread can install handlers, and only it runs them."""
    return threading.current_thread() is threading.main_thread()


def is_main_task() -> bool:
    """Whether the current task is the one that `asyncio.run` or `run_until_complete` waits for.

    asyncio has no public way to ask. Both stop the loop from a done callback of that task.
    """
    callbacks = getattr(asyncio.current_task(), "_callbacks", None) or ()
    return any(
        getattr(callback, "__name__", "") == "_run_until_complete_cb"
        or getattr(callback, "__module__", "") == "uvloop.loop"
        for callback, _ in callbacks
    )


def _is_default(number: int, handler: Any) -> bool:
    """Whether the handler was set by Python, `asyncio.run` or the shell, rather than by the application."""
    if handler == signal.SIG_IGN:
        return number == signal.SIGINT and _SIGINT_WAS_IGNORED
    owner = getattr(getattr(handler, "func", None), "__self__", None)
    return handler in (signal.SIG_DFL, signal.default_int_handler) or isinstance(owner, asyncio.Runner)


class StopHandlers:
    """Stops the operators in `run_forever` on SIGINT and SIGTERM.

    | the signal | while an operator runs |
    |---|---|
    | has its default action | stops the operator; the second one ends the process |
    | has a handler of the application | runs that handler and stops the operator; never ends the process |
    | is ignored by the application, or handled by C code | is left alone |

    Rust learns of signals through the wakeup fd, which works while other code holds the GIL.
    """

    def __init__(self) -> None:
        self.count = 0
        """The number of signals received that would have ended the process."""
        self.total = 0
        """The number of stop signals handled so far. It is never reset."""
        self._executors: list[_core.Executor] = []
        self._replaced: dict[int, Any] = {}
        self._wakeup: int | None = None

    @contextmanager
    def stopping(self, executor: _core.Executor, total_before: int) -> Iterator[None]:
        """Stops `executor` on a stop signal inside this block. Must be called in the main thread.

        `total_before` is the value of `total` before the operator was opened. A signal that another operator has
        handled since then stops this one too.
        """
        self._uninstall(keeps_catching=bool(self._executors))
        self._executors.append(executor)
        self.count = 0
        try:
            self._install()
            if self.total != total_before:
                executor.stop()
            yield
        finally:
            # The list is empty in a child forked inside the block.
            if executor in self._executors:
                self._uninstall(keeps_catching=len(self._executors) > 1)
                self._executors.remove(executor)
                self._install()

    def reset(self) -> None:
        self._uninstall()
        self._executors.clear()

    def _install(self) -> None:
        if not self._executors:
            return
        first = self._executors[0]
        handlers = {number: signal.getsignal(number) for number in STOP_SIGNALS}
        handlers |= {number: self._replaced[number] for number, handler in handlers.items() if handler == self._handle}
        first.exit_on([number for number, handler in handlers.items() if _is_default(number, handler)])
        self._wakeup = first.fileno()
        if (previous := signal.set_wakeup_fd(self._wakeup, warn_on_full_buffer=False)) != -1:
            # An event loop depends on it.
            signal.set_wakeup_fd(previous)
            self._wakeup = None
        wakeup_reaches_all = self._wakeup is not None and len(self._executors) == 1
        for number, handler in handlers.items():
            if _is_default(number, handler) or (callable(handler) and not wakeup_reaches_all):
                self._replaced[number] = handler
                signal.signal(number, self._handle)

    def _uninstall(self, *, keeps_catching: bool = False) -> None:
        """Restores what the application has not replaced in the meantime.

        With `keeps_catching`, default actions stay replaced: another operator runs, and a signal must not kill it.
        """
        for number, handler in self._replaced.items():
            if signal.getsignal(number) == self._handle and not (keeps_catching and _is_default(number, handler)):
                signal.signal(number, handler)
        # Python restores the default action, since it does not know of the handlers in Rust.
        _core.silence_on_signals()
        wakeup, self._wakeup = self._wakeup, None
        if wakeup is not None and (current := signal.set_wakeup_fd(-1)) != wakeup:
            signal.set_wakeup_fd(current)

    def _handle(self, number: int, frame: FrameType | None) -> None:
        self.total += 1
        for executor in self._executors:
            executor.stop()
        replaced = self._replaced[number]
        if not _is_default(number, replaced):
            replaced(number, frame)
            return
        self.count += 1
        if self.count == 1 and self._executors:
            logger.info("stopping; waiting for running jobs to finish")
        elif number == signal.SIGINT:
            raise KeyboardInterrupt
        else:
            raise SystemExit(128 + number)


stop_handlers = StopHandlers()


class DeferredInterrupts:
    """Defers Ctrl-C until the current step of a sweep is done. Interrupting a step would lose a job."""

    def __init__(self) -> None:
        self._before: Callable[[int, FrameType | None], object] | None = None
        self._is_allowed, self._is_pending = False, False

    def __enter__(self) -> None:
        before = signal.getsignal(signal.SIGINT)
        # Only Python-level handlers can be deferred.
        if callable(before) and is_main_thread():
            self._before = before
            signal.signal(signal.SIGINT, self._on_signal)

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        before = self.uninstall()
        if before is not None and self._is_pending:
            self._is_pending = False
            before(signal.SIGINT, None)

    def uninstall(self) -> Callable[[int, FrameType | None], object] | None:
        """Restores the previous handler, and returns it."""
        if self._before is not None and signal.getsignal(signal.SIGINT) == self._on_signal:
            signal.signal(signal.SIGINT, self._before)
        before, self._before = self._before, None
        return before

    def _on_signal(self, number: int, frame: FrameType | None) -> None:
        if self._is_allowed and self._before is not None:
            self._before(number, frame)
        else:
            self._is_pending = True

    @contextmanager
    def allowed(self) -> Iterator[None]:
        """Allows interrupts inside this block, including one that was deferred."""
        self._is_allowed = True
        try:
            if self._is_pending and self._before is not None:
                self._is_pending = False
                self._before(signal.SIGINT, None)
            yield
        finally:
            self._is_allowed = False


def after_fork() -> None:
    """Restores the application's signal handlers in a forked child."""
    while isinstance(interrupts := getattr(signal.getsignal(signal.SIGINT), "__self__", None), DeferredInterrupts):
        if interrupts.uninstall() is None:
            break
    stop_handlers.reset()
