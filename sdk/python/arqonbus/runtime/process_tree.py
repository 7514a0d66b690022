"""Finds and ends processes together with those that they have started.

Run as a script, this is the *reaper*, which does that once its parent has died. It must not import the package.
"""

from __future__ import annotations

import os
import select
import signal
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from typing import NamedTuple

POLL_SECONDS = 0.05
PRUNE_SECONDS = 1.0
"""The id of an ended process is forgotten within this time, before the kernel reuses it."""
KILL_SECONDS = 1.0
"""A process that is blocked in a driver, or belongs to another user, may outlast SIGKILL."""
ORPHAN_GRACE = 0.25
"""Seconds between SIGTERM and SIGKILL once the worker has died. They end before the shortest lease can expire."""
MESSAGE_SIZE = 64
MARK_VARIABLE = "ARQONBUS_PROCESS_MARK"
HAS_PROC = sys.platform == "linux" and os.environ.get("ARQON_TEST_PORTABLE") != "1"
"""Without `/proc`, processes are listed by `ps`, and their marks are unknown."""

held_by_reaper: list[int] = []
"""Descriptors whose locks must last until the subprocesses of this process have ended."""


class Status(NamedTuple):
    parent: int
    group: int
    session: int


def _status(pid: int) -> Status | None:
    """`None` if the process has ended, even if it is still a zombie."""
    if not HAS_PROC:
        return _from_ps("-p", str(pid)).get(pid)
    with suppress(OSError, ValueError), open(f"/proc/{pid}/stat", "rb", buffering=0) as file:
        # The name in parentheses may contain any character.
        state, *ids = file.read(512).rpartition(b") ")[2].split()[:4]
        return None if state == b"Z" else Status(*map(int, ids))
    return None


def _processes() -> dict[int, Status]:
    if not HAS_PROC:
        return _from_ps("-A")
    return {pid: status for pid in map(int, filter(str.isdigit, os.listdir("/proc"))) if (status := _status(pid))}


def _from_ps(*selection: str) -> dict[int, Status]:
    """`subprocess` would adopt `ps` for the running job, and a child that another job forks would keep a pipe open."""
    with tempfile.TemporaryFile("w+") as output:
        command = ["ps", *selection, "-o", "stat=", "-o", "pid=", "-o", "ppid=", "-o", "pgid="]
        ps = os.posix_spawn("/bin/ps", command, {}, file_actions=[(os.POSIX_SPAWN_DUP2, output.fileno(), 1)])
        with suppress(ChildProcessError):
            os.waitpid(ps, 0)
        output.seek(0)
        rows = [line.split() for line in output]
    found = {}
    for state, pid, parent, group in rows:
        with suppress(OSError):
            if not state.startswith("Z"):
                found[int(pid)] = Status(int(parent), int(group), os.getsid(int(pid)))
    return found


def terminal_mark() -> str:
    """A new value for `MARK_VARIABLE` if this process has a controlling terminal, and otherwise an empty one.

    A session is the surest way to find a command's orphans. But a command can ask for a password only from the terminal's
    session and foreground group. It then stays in those, and its orphans are found by the mark that they inherit.
    """
    try:
        os.close(os.open("/dev/tty", os.O_RDONLY | os.O_NONBLOCK))
    except OSError:
        return ""
    return f"{os.getsid(0)}-{os.urandom(8).hex()}"


def _marked(every: dict[int, Status], marks: set[str]) -> Iterator[int]:
    """The processes that have one of `marks`, and are still in its session."""
    sessions = {int(mark.partition("-")[0]) for mark in marks}
    entries = {f"{MARK_VARIABLE}={mark}".encode() for mark in marks}
    for pid in (pid for pid, it in every.items() if HAS_PROC and it.session in sessions):
        with suppress(OSError), open(f"/proc/{pid}/environ", "rb") as file:
            if entries.intersection(file.read().split(b"\0")):
                yield pid


def wait_until(condition: Callable[[], object], seconds: float) -> None:
    deadline = time.monotonic() + seconds
    while not condition() and time.monotonic() < deadline:
        time.sleep(POLL_SECONDS)


def _send(number: int, pids: Iterable[int]) -> None:
    for pid in pids:
        with suppress(OSError):
            os.kill(pid, number)


class ProcessTree:
    """Some processes, the groups and sessions that they lead, and their descendants except in other sessions."""

    def __init__(self) -> None:
        self.roots: set[int] = set()
        self.marks: set[str] = set()
        self._pruned_at = time.monotonic()

    def add(self, pid: int, mark: str = "") -> None:
        """Any thread may call this."""
        self.roots.add(pid)
        if mark:
            self.marks.add(mark)

    def members(self) -> list[int]:
        """The running processes. They become roots, so that they are still found once their parents have ended."""
        roots = self.roots.copy()
        every = _processes() if roots or self.marks else {}
        roots.update(_marked(every, self.marks.copy()))
        found: dict[int, Status] = {}
        new = {pid: it for pid, it in every.items() if roots & {pid, it.group, it.session}}
        while new:
            found |= new
            children = ((pid, it) for pid, it in every.items() if it.parent in new and pid not in found)
            new = {pid: it for pid, it in children if it.session == found[it.parent].session}
        self.roots -= roots - {used for pid, it in found.items() for used in (pid, it.group, it.session)}
        self.roots.update(found)
        # Parents first, or a shell would go on to its next command.
        return sorted(found, key=lambda pid: (found[pid].parent in found, pid))

    def prune(self) -> None:
        if time.monotonic() >= self._pruned_at + PRUNE_SECONDS:
            self._pruned_at = time.monotonic()
            if not all(map(_status, self.roots.copy())):
                self.members()

    def end(self, grace: float) -> None:
        """Sends SIGTERM, and SIGKILL after `grace` seconds. Returns when the processes have ended."""
        _send(signal.SIGTERM, self.members())
        wait_until(lambda: not self.members(), grace)
        self.kill(KILL_SECONDS)

    def kill(self, seconds: float) -> None:
        """Sends SIGKILL, and waits at most `seconds` for the processes to end."""

        def have_ended() -> bool:
            _send(signal.SIGKILL, members := self.members())
            return not members

        wait_until(have_ended, seconds)


class Reaper:
    """Starts a reaper. When this process has ended, the watched ones have `delay` seconds to exit by themselves."""

    def __init__(self, delay: float = 0.0) -> None:
        if getattr(sys, "frozen", False):
            raise OSError("a frozen application cannot run Python scripts")
        reader, self._writer = os.pipe()
        try:
            self._process = subprocess.Popen(
                [sys.executable, "-I", "-S", __file__, str(delay)],
                stdin=reader,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                pass_fds=held_by_reaper,
                start_new_session=True,
            )
        except OSError:
            self.close()
            raise
        finally:
            os.close(reader)
        # It outlives this process on purpose, so `Popen` must not warn of that.
        self._process.returncode = 0

    def watch(self, owner: object, pid: int, mark: str) -> None:
        # A short write to a pipe is atomic.
        os.write(self._writer, f"{id(owner)} {pid} {mark}".encode().ljust(MESSAGE_SIZE))

    def release(self, owner: object) -> None:
        """Lets the processes of `owner` outlive this one."""
        with suppress(BrokenPipeError):
            self.watch(owner, 0, "")

    def close(self) -> None:
        os.close(self._writer)


def _reap(delay: float) -> None:
    for number in signal.SIGHUP, signal.SIGINT, signal.SIGTERM:
        signal.signal(number, signal.SIG_IGN)
    trees: defaultdict[str, ProcessTree] = defaultdict(ProcessTree)
    watched: set[int] = set()
    while True:
        if select.select([0], [], [], PRUNE_SECONDS if trees else None)[0]:
            if not (message := os.read(0, MESSAGE_SIZE)):
                break
            owner, digits, *mark = message.decode().split()
            if pid := int(digits):
                trees[owner].add(pid, *mark)
                watched.add(pid)
            else:
                trees.pop(owner, None)
        for tree in trees.values():
            tree.prune()
        watched &= {pid for tree in trees.values() for pid in tree.roots}
    if delay:
        # A worker that saw its subprocesses die would store that as its jobs' results.
        wait_until(lambda: not any(map(_status, watched)), delay)
        _send(signal.SIGKILL, filter(_status, watched))
    orphans = ProcessTree()
    for tree in trees.values():
        orphans.roots |= tree.roots
        orphans.marks |= tree.marks
    orphans.end(ORPHAN_GRACE)


if __name__ == "__main__":
    _reap(float(sys.argv[1]))
