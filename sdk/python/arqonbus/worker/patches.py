"""What a worker wraps in the standard library, because Python has no hook for it. `os._exit` is in `runtime/process.py`.

Handlers share a process, so only the call that starts a thread or a process shows which job it works for. Outside a
handler, the wrappers change nothing.

| wrapped | so that |
|---|---|
| `Thread.start`, `ThreadPoolExecutor.submit` | threads know their job, and those of a replay cannot write |
| `submit` of thread and process pools | a failed call keeps its GPU until the work that it has submitted ends |
| `Popen`, `os.system`, `Process.start` | processes end with their job, and those of a replay cannot write |
"""

from __future__ import annotations

import os
import subprocess
import sys
import threading
from collections.abc import Callable
from concurrent import futures
from functools import cache, wraps
from typing import Any

from ..capacity import offloaded
from ..runtime import threads
from ..runtime.context import current
from ..runtime.effects import current_replay
from ..runtime.locks import new_lock
from ..runtime.process import guard_child_exit
from ..values.arrays import class_of
from . import subprocesses

_install_lock = new_lock()


def install() -> None:
    """Called when a worker starts. The wrappers stay, because the threads of its jobs may outlive it."""
    guard_child_exit()
    with _install_lock:
        _wrap_all()


@cache
def _wrap_all() -> None:
    _wrap(threading.Thread, "start", _start_thread)
    _wrap(futures.ThreadPoolExecutor, "submit", _submit)
    _wrap(futures.ProcessPoolExecutor, "submit", _submit)
    if sys.platform != "win32":
        from multiprocessing.process import BaseProcess

        _wrap(subprocess.Popen, "__init__", subprocesses.popen)
        _wrap(os, "system", subprocesses.system)
        _wrap(BaseProcess, "start", subprocesses.start_process)
        subprocesses.watch_forks()


def _wrap(owner: Any, name: str, around: Callable[..., Any]) -> None:
    """`around` gets the original function as its first argument."""
    plain = getattr(owner, name)

    @wraps(plain)
    def wrapper(*args: Any, **kwargs: Any) -> Any:
        return around(plain, *args, **kwargs)

    # pickle finds a function by its name, and `os.system` is defined in `posix`.
    wrapper.__module__ = getattr(owner, "__module__", owner.__name__)
    setattr(owner, name, wrapper)


def _start_thread(start: Callable[..., None], thread: threading.Thread) -> None:
    threads.set_origin(thread, threads.origin_for(is_one_off=isinstance(thread, threading.Timer)))
    start(thread)


def _submit(
    submit: Callable[..., futures.Future[Any]], pool: futures.Executor, /, *args: Any, **kwargs: Any
) -> futures.Future[Any]:
    # An interpreter pool is a thread pool that pickles its work.
    interpreter_pool = class_of("concurrent.futures.interpreter", "InterpreterPoolExecutor")
    if isinstance(pool, futures.ThreadPoolExecutor) and not isinstance(pool, interpreter_pool):
        args = (_run_for, threads.origin_for(is_one_off=True), *args)
    future = submit(pool, *args, **kwargs)
    offloaded.record(future)
    return future


def _run_for(submitter: threads.Origin | None, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    """Runs one piece of work in a pool's thread."""
    # With `-X thread_inherit_context`, the thread has the variables of the job during which it was started.
    current.set(())
    current_replay.set(None)
    thread = threading.current_thread()
    threads.set_origin(thread, submitter)
    try:
        return function(*args, **kwargs)
    finally:
        threads.set_origin(thread, None)
