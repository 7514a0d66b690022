"""Keeps the processes of the `worker` command running. It never imports the application."""

from __future__ import annotations

import json
import os
import signal
import socket
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

from ..capacity.member import Capacity, Member
from ..capacity.pool import Pool
from ..runtime.process_tree import MARK_VARIABLE, ORPHAN_GRACE, ProcessTree, Reaper, held_by_reaper, terminal_mark
from .serving import DRAINED, POLL_SECONDS, READY, RETIRING, STOP

# From sysexits.h. The `os` module of Windows lacks them.
EX_TEMPFAIL = 75
EX_CONFIG = 78
SOCKET_VARIABLE = "ARQONBUS_SUPERVISOR_FD"
MEMBER_VARIABLE = "ARQONBUS_POOL_MEMBER"
RESTART_DELAY = 1.0
EXIT_GRACE = 15.0
"""Seconds after the drain time until a process is killed."""


class Members:
    """Joins the pool for each process. Its claims last until it and the processes that it has left behind have ended."""

    def __init__(self, capacity: Capacity) -> None:
        self.capacity = capacity
        self.pool = Pool(Path(capacity.directory))
        self.descriptors: dict[str, int] = {}

    def add(self) -> str:
        name, descriptor = self.pool.join(self.capacity.offers)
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
        self.messages, self.started = b"", time.monotonic()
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
            self.messages += self.socket.recv(16)
        if code is not None:
            if DRAINED not in self.messages:
                self._tree.end(ORPHAN_GRACE)
            self._reaper.release(self)
            if self._members is not None:
                self._members.remove(self._member)
        return code

    def stop(self) -> None:
        with suppress(OSError):
            self.socket.send(STOP)
        if self.poll() is None and READY not in self.messages:
            # It has no jobs yet, and its import may take minutes.
            self.process.terminate()


def supervise(process_count: int, drain: float, members: Members | None = None) -> int:
    """Replaces processes that crash or hang, until a signal or an error that a restart cannot fix. Returns the exit code."""
    signals: list[int] = []
    for number in signal.SIGINT, signal.SIGTERM:
        signal.signal(number, lambda number, _: signals.append(number))
    if signal.getsignal(signal.SIGHUP) == signal.SIG_DFL:
        # A closing terminal may send it twice, which must not cut the drain short.
        signal.signal(signal.SIGHUP, lambda number, _: None if signals else signals.append(number))
    reaper = Reaper(EXIT_GRACE)
    children, has_run, has_failed = [Child(index, reaper, members) for index in range(process_count)], False, False
    retired: list[Child] = []
    while not signals and not has_failed:
        for index, child in enumerate(children):
            code = child.poll()
            has_run |= READY in child.messages
            if signals or (code is None and RETIRING not in child.messages):
                continue
            # A process that fails at its start would do so again, unless it was killed or the bus is down.
            is_transient = has_run and code is not None and (code < 0 or code == EX_TEMPFAIL)
            if code == EX_CONFIG or (READY not in child.messages and not is_transient):
                has_failed = True
            elif time.monotonic() > child.started + RESTART_DELAY:
                if code is not None:
                    print(
                        f"arqonbus: process {child.process.pid} ended with code {code}; restarting it", file=sys.stderr
                    )
                retired.append(child)
                children[index] = Child(index, reaper, members)
        retired = [child for child in retired if child.poll() is None]
        _reap_orphans({child.process.pid for child in children + retired})
        time.sleep(POLL_SECONDS)
    is_drained = _stop(children + retired, time.monotonic() + drain + EXIT_GRACE, signals)
    return int(has_failed or not is_drained)


def _reap_orphans(children: set[int]) -> None:
    """The first process of a container inherits all orphans."""
    with suppress(ChildProcessError):
        while os.getpid() == 1 and (ended := os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)):
            if ended.si_pid in children:
                return
            os.waitpid(ended.si_pid, 0)


def _stop(children: list[Child], deadline: float, signals: list[int]) -> bool:
    """Returns whether all processes ended before the deadline and a second signal. The others are killed."""
    for child in children:
        child.stop()
    while (
        (running := [it for it in children if it.poll() is None]) and len(signals) < 2 and time.monotonic() < deadline
    ):
        time.sleep(POLL_SECONDS)
    for child in running:
        child.process.kill()
        child.process.wait()
        child.poll()
    return not running
