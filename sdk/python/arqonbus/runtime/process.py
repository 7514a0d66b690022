"""Forks, and exits that skip `atexit`."""

from __future__ import annotations

import os
import signal
import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import NoReturn

from .. import _core
from . import signals

EXIT_SECONDS = 5.0
"""Longest wait for unacknowledged events when the process exits."""

_forking = threading.local()
"""State shared by the hooks around one `fork`."""
_is_forked = False
_is_guarded = False
_os_exit: Callable[[int], NoReturn] | None = None


def _before_fork() -> None:
    # A pool may terminate its child before that has restored its handlers. The signal must stay pending until then.
    _forking.mask = signal.pthread_sigmask(signal.SIG_BLOCK, signals.STOP_SIGNALS)
    _forking.sockets = _core.sockets()


def _after_fork_in_parent() -> None:
    signal.pthread_sigmask(signal.SIG_SETMASK, _forking.mask)


def _after_fork_in_child() -> None:
    global _is_forked, _is_guarded
    _is_forked, _is_guarded = True, False
    try:
        _core.after_fork()
        signals.after_fork()
        # Otherwise the bus would not notice that the parent has died for as long as a child lives.
        for descriptor, inode in _forking.sockets.items():
            with suppress(OSError):
                if os.fstat(descriptor).st_ino == inode:
                    os.close(descriptor)
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, _forking.mask)


if hasattr(os, "register_at_fork"):
    os.register_at_fork(before=_before_fork, after_in_parent=_after_fork_in_parent, after_in_child=_after_fork_in_child)


def is_child() -> bool:
    """Whether this process was forked, or started by `multiprocessing`."""
    # Another thread may be importing it.
    current_process = getattr(sys.modules.get("multiprocessing"), "current_process", None)
    # A spawned child imports the main module before it knows its parent, but it has its name by then.
    return _is_forked or (current_process is not None and current_process().name != "MainProcess")


def guard_exit() -> None:
    """Makes `os._exit` silence hardware and flush buffered events, and in a child process SIGTERM too.

    That is how `multiprocessing` and most other users of `fork` end a child, and Python has no hook for either. Call
    this only once the process has something to lose.
    """
    global _is_guarded, _os_exit
    if _is_guarded:
        return
    _is_guarded = True
    if _os_exit is None:
        _os_exit, os._exit = os._exit, _exit
    if is_child() and hasattr(_core, "flush_on_sigterm"):
        _core.flush_on_sigterm()


def guard_child_exit() -> None:
    """For a process that holds leases or offsets, which a `multiprocessing` child settles when it exits."""
    if is_child():
        guard_exit()


def _exit(status: int) -> NoReturn:
    """`os._exit`, after the events that were sent with arqonbus are flushed. A loss turns the status 0 into 1."""
    is_written = True
    try:
        util = sys.modules.get("multiprocessing.util")
        if _is_guarded and is_child() and util is not None and util.is_exiting():
            # A `multiprocessing` child is exiting normally: also requeue its jobs and commit its offsets.
            from .connection import close_all

            is_written = close_all()
        elif status == 0:
            from .connection import exit_hooks, run_at_exit

            # Hardware must not stay on while jobs are being submitted.
            _core.silence_before_exit()
            is_written = run_at_exit(exit_hooks)
        _core.silence_before_exit()
        is_written &= _core.flush_before_exit(EXIT_SECONDS)
    finally:
        # This function may have been pickled to a process that has not installed it.
        (_os_exit or os._exit)(status or int(not is_written))


def exit_child(raised: object) -> NoReturn:
    """Ends a child that was forked in a handler and has left it, with the exit code that Python would use."""
    code = raised.code if isinstance(raised, SystemExit) else int(isinstance(raised, BaseException))
    if isinstance(raised, BaseException) and not isinstance(raised, SystemExit):
        sys.excepthook(type(raised), raised, raised.__traceback__)
    for stream in (sys.stdout, sys.stderr):
        with suppress(Exception):
            stream.flush()
    os._exit(code if isinstance(code, int) else int(code is not None))
