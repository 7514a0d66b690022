"""Ends the processes that a handler has started, when its job times out, is lost or is requeued.

If the handler merely raises, only the orphans of its failed commands end before the retry. Any other process may be a server
that it keeps for later jobs.

`patches.py` routes `subprocess.Popen` (which asyncio uses), `os.system` and `multiprocessing` through this module.
"""

from __future__ import annotations

import asyncio
import importlib
import math
import os
import subprocess
import threading
import time
from collections import deque
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from contextlib import suppress
from functools import cache
from itertools import count, takewhile
from typing import Any

from .._core import NewEvent
from ..client.handles import HANDOVER_SCHEMA
from ..runtime.connection import logger
from ..runtime.context import current
from ..runtime.effects import EFFECTS_VARIABLE, ChildEffects, has_effects
from ..runtime.process_tree import MARK_VARIABLE, POLL_SECONDS, ProcessTree, Reaper, terminal_mark, wait_until
from ..runtime.threads import starters
from .job import CANCEL_DELAY, Execution, Retry, Stopped

GRACE, BATCH_GRACE = 2.0, 0.5
"""Seconds between SIGTERM and SIGKILL. A batch is requeued 1 s after its timeout."""
CLEANUP_SECONDS = 5.0
"""For the commands that a handler starts after its interruption, such as `docker rm`. It counts from the first."""
POOL_PACKAGES = ("multiprocessing", "concurrent", "joblib", "loky")
"""A pool starts processes during one job, and may use them for others."""
CTRL_C_SECONDS = {-2: 2.0, 130: 2.0, 255: 0.1}
"""By the exit code with which a command reports Ctrl-C, how long the worker may take to notice it too. ffmpeg and ssh use
255, but also for other failures."""
RECENT_COMMAND_COUNT = 64
"""Bounded because a `Popen` may hold pipes."""

_lock = threading.RLock()
"""Also held during a fork. A child would inherit the pipes of a starting reaper, and `Popen` would wait for it to exit."""
_reaper: Reaper | None = None


class Subprocesses:
    """The processes of one call of a handler, and the thread that watches its jobs."""

    def __init__(self, executions: Sequence[Execution]) -> None:
        self.on_terminal: deque[subprocess.Popen[Any]] = deque(maxlen=RECENT_COMMAND_COUNT)
        """The latest commands that Ctrl-C reaches."""
        self.commands: deque[tuple[subprocess.Popen[Any], str]] = deque(maxlen=RECENT_COMMAND_COUNT)
        """The latest commands, with their marks."""
        self._interruption: BaseException | None = None
        self._executions = executions
        first = executions[0]
        self._queue = first.run.queues[first.subscription.topic].core
        self._work = ProcessTree()
        self._cleanup = ProcessTree()
        self._cleanup_deadline = math.inf
        self._is_retried = False
        self._is_interrupted = False
        self._returned = threading.Event()
        self._ended: Future[None] = Future()
        self._ended.set_running_or_notify_cancel()
        self._queue.hold_requeue()
        threading.Thread(target=self._watch, name="arqonbus-subprocesses", daemon=True).start()

    @property
    def interruption(self) -> BaseException | None:
        """Why a process was signalled, if one was. It replaces the handler's outcome, which may rest on partial output."""
        seconds = max((CTRL_C_SECONDS.get(it.returncode, 0) for it in self.on_terminal.copy()), default=0)
        if seconds and self._interruption is None:
            wait_until(lambda: self._queue.is_stopping, seconds)
            if self._queue.is_stopping:
                self._interruption = Stopped()
            self.on_terminal.clear()
        return self._interruption

    def add(self, pid: int, mark: str) -> None:
        """The caller holds `_lock`."""
        if self._reason() is None:
            self._work.add(pid, mark)
        else:
            self._cleanup_deadline = min(self._cleanup_deadline, time.monotonic() + CLEANUP_SECONDS)
            self._cleanup.add(pid, mark)

    async def finish(self, returned: list[object] | BaseException) -> list[object] | BaseException:
        """Takes what the handler returned or raised, and gives the call's outcome once its jobs may run again."""
        ends = returned if isinstance(returned, list) else [returned]
        # The jobs of a batch that has raised run again singly.
        self._is_retried = len(ends) < len(self._executions) or any(
            isinstance(end, Retry) or (isinstance(end, BaseException) and execution.retries_on(end))
            for execution, end in zip(self._executions, ends)
        )
        self._is_interrupted = self.interruption is not None or any(isinstance(end, Stopped) for end in ends)
        self._returned.set()
        if self._is_retried or self.interruption or self._reason():
            if self._executions[0].subscription.is_async:
                await asyncio.wrap_future(self._ended)
            else:
                self._ended.result()
        with _lock:
            for execution in self._executions:
                execution.subprocesses = None
            if _reaper is not None:
                # What is left, such as `nohup server &`, may be meant for later jobs.
                _reaper.release(self)
        # A task hands over only while it is uninterrupted. Its next step is cancelled only if the bus refuses that result.
        return returned if self.interruption is None or any(map(_is_handover, ends)) else self.interruption

    def _reason(self) -> BaseException | None:
        """Why the handler must stop, if it must. A batch goes on while any of its jobs needs it."""
        first = self._executions[0]
        if time.monotonic() > first.deadline + CANCEL_DELAY:
            return TimeoutError(f"the handler did not end within {first.subscription.job_timeout:g} s")
        if self._queue.is_overdue:
            return Stopped()
        if {execution.job.is_lost for execution in self._executions if not execution.has_result} == {True}:
            return Stopped(reason="the job was cancelled, or its lease was lost")
        return None

    def _watch(self) -> None:
        try:
            try:
                while not self._returned.wait(POLL_SECONDS) and self._reason() is None:
                    self._work.prune()
                with _lock:
                    must_end = self._is_interrupted or self._reason()
                if must_end or self._is_retried:
                    tree = self._work if must_end else self._failed_commands()
                    self._end(tree, GRACE if len(self._executions) == 1 else BATCH_GRACE)
            finally:
                self._queue.release_requeue()
            while not self._returned.wait(POLL_SECONDS):
                if time.monotonic() > self._cleanup_deadline:
                    self._end(self._cleanup, 0.0)
            self._end(self._cleanup, 0.0)
        finally:
            self._ended.set_result(None)

    def _failed_commands(self) -> ProcessTree:
        tree = ProcessTree()
        for command, mark in self.commands.copy():
            if command.returncode:
                tree.add(command.pid, mark)
        # The ids that have been pruned may belong to other processes by now.
        tree.roots &= self._work.roots
        return tree

    def _end(self, tree: ProcessTree, grace: float) -> None:
        if members := tree.members():
            reason = self._reason()
            if not self._returned.is_set():
                self._interruption = reason
            logger.warning("%s: terminating processes %s: %s", self._executions[0], members, reason or "it is retried")
            tree.end(grace)


def _is_handover(end: object) -> bool:
    return isinstance(end, NewEvent) and end.as_event("").schema == HANDOVER_SCHEMA


def _owners() -> Sequence[Execution]:
    """The jobs whose handler is the caller. A gateway's commands are left alone, since one may switch hardware off."""
    executions = current.get()
    if not executions or executions[0].has_returned or executions[0].subscription.is_exclusive:
        return ()
    return executions if executions[0].run.process == os.getpid() else ()


def _adopt(pid: int, executions: Sequence[Execution], mark: str = "") -> Subprocesses | None:
    """Makes a process end with the attempt of these jobs or, if there are none, with this process."""
    global _reaper
    subprocesses = None
    with _lock:
        if executions and executions[0].has_returned:
            return None
        if executions:
            subprocesses = executions[0].subprocesses or Subprocesses(executions)
            for execution in executions:
                execution.subprocesses = subprocesses
            subprocesses.add(pid, mark)
        try:
            _reaper = _reaper or Reaper()
            _reaper.watch(subprocesses, pid, mark)
        except OSError as problem:
            _warn_unwatched(str(problem))
    return subprocesses


@cache
def _warn_unwatched(problem: str) -> None:
    logger.warning("subprocesses would survive a crash of this worker, because its reaper is not running: %s", problem)


def _child_variables(environment: Any) -> dict[str, str]:
    """What a process that the caller starts must know of its job, and would not find in `environment`."""
    effects = "0" if not has_effects() else "1" if starters() else None
    inherited = os.environ if environment is None else environment
    return {} if effects is None or inherited.get(EFFECTS_VARIABLE) == effects else {EFFECTS_VARIABLE: effects}


def _with_variables(environment: Any, variables: dict[str, str]) -> dict[bytes, Any]:
    if environment is None:
        import ctypes

        # `os.environ` lacks what `os.putenv` and C code have set.
        entries = ctypes.POINTER(ctypes.c_char_p).in_dll(ctypes.CDLL(None), "environ")
        environment = dict(entry.partition(b"=")[::2] for entry in takewhile(bool, (entries[i] for i in count())))
    return {os.fsencode(name): value for name, value in [*environment.items(), *variables.items()]}


def popen(plain: Callable[..., None], process: Any, /, *arguments: Any, **options: Any) -> None:
    executions = () if options.get("start_new_session") else _owners()
    # `preexec_fn` is the seventh parameter, and `env` the eleventh. The leader of a session could not change its group.
    has_own_setup = len(arguments) > 6 or options.get("preexec_fn") or options.get("process_group") is not None
    variables = _child_variables(options.get("env")) if len(arguments) <= 10 else {}
    if mark := terminal_mark() if executions and len(arguments) <= 6 else "":
        variables[MARK_VARIABLE] = mark
    elif executions and not has_own_setup:
        # A session keeps orphans together, and keeps signals for the worker's group from them.
        options["start_new_session"] = True
    if variables:
        options["env"] = _with_variables(options.get("env"), variables)
    plain(process, *arguments, **options)
    with suppress(ProcessLookupError):
        is_owned = executions and not (has_own_setup and os.getsid(process.pid) == process.pid)
        if is_owned and (subprocesses := _adopt(process.pid, executions, mark)):
            subprocesses.commands.append((process, mark))
            if mark:
                subprocesses.on_terminal.append(process)


def system(plain: Callable[[Any], int], command: Any) -> int:
    if not _owners() and not _child_variables(None):
        return plain(command)
    code = subprocess.call(os.fspath(command), shell=True, close_fds=False)
    return -code if code < 0 else code << 8


def start_process(plain: Callable[[Any], None], process: Any) -> None:
    module = getattr(getattr(process, "_target", None), "__module__", None) or ""
    if variables := _child_variables(None):
        process._arqonbus_effects = ChildEffects(variables[EFFECTS_VARIABLE])
    plain(process)
    if executions := _owners():
        _adopt(process.pid, () if module.partition(".")[0] in POOL_PACKAGES else executions)


def watch_forks() -> None:
    # A child that is forked while another thread imports a module hangs when it imports that too.
    with suppress(ImportError):
        importlib.import_module("ctypes")
    os.register_at_fork(before=_lock.acquire, after_in_parent=_lock.release, after_in_child=_after_fork_in_child)


def _after_fork_in_child() -> None:
    global _reaper
    _lock.release()
    if _reaper is not None:
        # The reaper acts when the last copy of its pipe is closed.
        _reaper.close()
    _reaper = None
