"""Keeps the processes of the `worker` command running. It never imports the application."""

from __future__ import annotations

import json
import math
import os
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path

from ..capacity.capacity import Capacity
from ..capacity.member import Member
from ..capacity.pool import Pool
from ..runtime.process_tree import MARK_VARIABLE, ORPHAN_GRACE, ProcessTree, Reaper, held_by_reaper, terminal_mark
from .lifetime import ALONE, BUSY, DRAINED, FINISH, IDLE, OVERLAPS, POLL_SECONDS, READY, RETIRING, SPENT, STOP
from .sources import Sources

# From sysexits.h. The `os` module of Windows lacks them.
EX_SOFTWARE = 70
EX_TEMPFAIL = 75
EX_CONFIG = 78
SOCKET_VARIABLE = "ARQONBUS_SUPERVISOR_FD"
MEMBER_VARIABLE = "ARQONBUS_POOL_MEMBER"
RESTART_DELAY = 1.0
SPENT_GRACE = 2.0
"""Seconds for which a replacement waits for the jobs of a spent process. They may be waiting for the replacement."""
EXIT_GRACE = 15.0
"""Seconds after the drain time until a process is killed."""


class Members:
    """Joins the pool for each process. Its claims last until it and the processes that it has left behind have ended."""

    def __init__(self, capacity: Capacity) -> None:
        self.capacity = capacity
        self.pool = Pool(Path(capacity.directory))
        self.descriptors: dict[str, int] = {}

    def add(self) -> str:
        name, descriptor = self.pool.join(self.capacity)
        self.descriptors[name] = descriptor
        return name

    def remove(self, name: str) -> None:
        if name in self.descriptors:
            os.close(self.descriptors.pop(name))


def inherited_member() -> Member | None:
    """In a process that the supervisor has started."""
    if (text := os.environ.pop(MEMBER_VARIABLE, None)) is None:
        return None
    capacity, name, descriptor = json.loads(text)
    os.set_inheritable(descriptor, False)
    held_by_reaper.append(descriptor)
    return Member(Capacity(**capacity), name)


class Child:
    """A new interpreter rather than a fork, which CUDA and threads do not survive.

    If it ends before its jobs do, so do the processes whose job is unknown, such as those that C code has started.
    """

    def __init__(self, index: int, reaper: Reaper, members: Members | None) -> None:
        self.socket, theirs = socket.socketpair()
        self.socket.setblocking(False)
        self.messages: set[bytes] = set()
        self.index = index
        self.started = time.monotonic()
        self._spent_at = math.inf
        self._overlaps = False
        mark = terminal_mark()
        self._members = members
        with theirs:
            environment = os.environ | {SOCKET_VARIABLE: str(theirs.fileno()), "ARQONBUS_PROCESS_INDEX": str(index)}
            descriptors = [theirs.fileno()]
            if members is not None:
                self._member = members.add()
                descriptors.append(members.descriptors[self._member])
                environment[MEMBER_VARIABLE] = json.dumps([vars(members.capacity), self._member, descriptors[-1]])
            self.process = subprocess.Popen(
                [sys.executable, *sys.orig_argv[1:]],
                env=environment | {MARK_VARIABLE: mark},
                pass_fds=descriptors,
                start_new_session=not mark,
            )
        self._reaper = reaper
        self._tree = ProcessTree()
        self._tree.add(self.process.pid, mark)
        with suppress(BrokenPipeError):
            reaper.watch(self, self.process.pid, mark)

    def poll(self) -> int | None:
        code = self.process.poll()
        with suppress(OSError):
            for message in map(int.to_bytes, self.socket.recv(4_096)):
                self.messages.add(message)
                if message == BUSY:
                    self.messages.discard(IDLE)
                elif message == SPENT:
                    self._spent_at = min(self._spent_at, time.monotonic())
        if code is not None and self.socket.fileno() != -1:
            self.socket.close()
            if DRAINED not in self.messages:
                self._tree.end(ORPHAN_GRACE)
            self._reaper.release(self)
            if self._members is not None:
                self._members.remove(self._member)
        return code

    @property
    def needs_replacement(self) -> bool:
        """Although it still runs. One that has ended its jobs has the time to clean up."""
        grace = EXIT_GRACE if DRAINED in self.messages else SPENT_GRACE
        return RETIRING in self.messages or time.monotonic() > self._spent_at + grace

    def set_overlap(self, overlaps: bool) -> None:
        if overlaps != self._overlaps:
            self._overlaps = overlaps
            self.send(OVERLAPS if overlaps else ALONE)

    def send(self, message: bytes) -> None:
        with suppress(OSError):
            self.socket.send(message)

    def stop(self) -> None:
        self.send(STOP)
        if self.poll() is None and READY not in self.messages:
            # It has no jobs yet, and its import may take minutes.
            self.process.terminate()


def supervise(process_count: int, drain: float, members: Members | None, sources: Sources | None) -> int:
    """Runs the processes until the worker ends, and returns its exit code. A change of `sources` restarts them."""
    signals = _catch_stop_signals()
    reaper = Reaper(EXIT_GRACE)
    while True:
        processes = Processes(process_count, partial(Child, reaper=reaper, members=members))
        changed = None
        while not (signals or processes.has_ended or (changed := sources and sources.changed())):
            processes.tend(signals)
            time.sleep(POLL_SECONDS)
        if changed:
            _say(f"{changed} has changed; reloading")
        is_drained = processes.stop(time.monotonic() + drain + EXIT_GRACE, signals)
        if sources and processes.has_failed:
            _say("the worker has failed; it starts again when a file changes")
            while not (signals or (changed := sources.changed())):
                time.sleep(POLL_SECONDS)
        if signals or not changed:
            return int(processes.has_failed or not is_drained)


class Processes:
    """Replaces those that crash, hang or are spent, until all are idle or a restart cannot help."""

    def __init__(self, count: int, start: Callable[[int], Child]) -> None:
        self._start = start
        self._children = [start(index) for index in range(count)]
        self._retired: list[Child] = []
        self._has_run = False
        self._is_finishing = False
        self.has_failed = False

    @property
    def has_ended(self) -> bool:
        return self.has_failed or (self._is_finishing and all(child.poll() is not None for child in self._children))

    def tend(self, signals: list[int]) -> None:
        for index, child in enumerate(self._children):
            code = child.poll()
            self._has_run |= READY in child.messages
            if not (signals or self._is_finishing) and (code is not None or child.needs_replacement):
                self._replace(index, code)
        self._retired = [child for child in self._retired if child.poll() is None]
        for child in self._children:
            child.set_overlap(any(retired.index == child.index for retired in self._retired))
        if not (self._is_finishing or self._retired) and all(IDLE in child.messages for child in self._children):
            _say("no job has come for the time of --idle-exit; exiting")
            self._is_finishing = True
            for child in self._children:
                child.send(FINISH)
        _reap_orphans({child.process.pid for child in self._children + self._retired})

    def _replace(self, index: int, code: int | None) -> None:
        child = self._children[index]
        is_spent = code == 0 and SPENT in child.messages
        # A process that fails at its start would do so again, unless it was killed or a service is down.
        is_transient = self._has_run and code is not None and (code < 0 or code == EX_TEMPFAIL)
        if code == EX_CONFIG or (READY not in child.messages and not is_transient):
            self.has_failed = True
        elif is_spent or time.monotonic() > child.started + RESTART_DELAY:
            if code is not None and not is_spent:
                _say(f"process {child.process.pid} ended with code {code}; restarting it")
            self._retired.append(child)
            self._children[index] = self._start(index)

    def stop(self, deadline: float, signals: list[int]) -> bool:
        """Returns whether all processes have cleaned up before the deadline and a second signal. Kills the others."""
        children = self._children + self._retired
        for child in children:
            child.stop()
        while running := [child for child in children if child.poll() is None]:
            if len(signals) > 1 or time.monotonic() > deadline:
                break
            time.sleep(POLL_SECONDS)
        for child in running:
            child.process.kill()
            child.process.wait()
            child.poll()
        return not running and all(child.process.returncode != EX_SOFTWARE for child in children)


def _catch_stop_signals() -> list[int]:
    """Returns the list to which they are added."""
    signals: list[int] = []
    for number in signal.SIGINT, signal.SIGTERM:
        signal.signal(number, lambda number, _: signals.append(number))
    if signal.getsignal(signal.SIGHUP) == signal.SIG_DFL:
        # A closing terminal may send it twice, which must not cut the drain short.
        signal.signal(signal.SIGHUP, lambda number, _: None if signals else signals.append(number))
    return signals


def _say(text: str) -> None:
    print(f"arqonbus: {text}", file=sys.stderr)


def _reap_orphans(children: set[int]) -> None:
    """The first process of a container inherits all orphans."""
    with suppress(ChildProcessError):
        while os.getpid() == 1 and (ended := os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)):
            if ended.si_pid in children:
                return
            os.waitpid(ended.si_pid, 0)
