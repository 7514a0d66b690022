"""Keeps the processes of the `worker` command running. It never imports the application."""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import sys
import time
from contextlib import suppress

from .serving import POLL_SECONDS, READY, RETIRING

SOCKET_VARIABLE = "ARQONBUS_SUPERVISOR_FD"
RESTART_DELAY = 1.0
EXIT_GRACE = 15.0
"""Seconds after the drain time until a process is killed."""


class Child:
    """A new interpreter rather than a fork, which CUDA and threads do not survive."""

    def __init__(self, index: int) -> None:
        self.socket, theirs = socket.socketpair()
        self.socket.setblocking(False)
        self.messages, self.started = b"", time.monotonic()
        with theirs:
            environment = os.environ | {SOCKET_VARIABLE: str(theirs.fileno()), "ARQONBUS_PROCESS_INDEX": str(index)}
            self.process = subprocess.Popen(
                [sys.executable, *sys.orig_argv[1:]], env=environment, pass_fds=[theirs.fileno()]
            )

    def poll(self) -> int | None:
        code = self.process.poll()
        with suppress(OSError):
            self.messages += self.socket.recv(16)
        return code


def supervise(process_count: int, drain: float) -> int:
    """Replaces processes that crash or hang, until a signal or an error that a restart cannot fix. Returns the exit code."""
    signals: list[int] = []
    for number in signal.SIGINT, signal.SIGTERM:
        signal.signal(number, lambda number, _: signals.append(number))
    children, has_run, has_failed = [Child(index) for index in range(process_count)], False, False
    retired: list[Child] = []
    while not signals and not has_failed:
        for index, child in enumerate(children):
            code = child.poll()
            has_run |= READY in child.messages
            if signals or (code is None and RETIRING not in child.messages):
                continue
            # A process that fails at its start would do so again, unless it was killed or the bus is down.
            is_transient = has_run and code is not None and (code < 0 or code == os.EX_TEMPFAIL)
            if code == os.EX_CONFIG or (READY not in child.messages and not is_transient):
                has_failed = True
            elif time.monotonic() > child.started + RESTART_DELAY:
                if code is not None:
                    print(
                        f"arqonbus: process {child.process.pid} ended with code {code}; restarting it", file=sys.stderr
                    )
                retired = [other for other in (*retired, child) if other.poll() is None]
                children[index] = Child(index)
        time.sleep(POLL_SECONDS)
    is_drained = _stop(children + retired, time.monotonic() + drain + EXIT_GRACE, signals)
    return int(has_failed or not is_drained)


def _stop(children: list[Child], deadline: float, signals: list[int]) -> bool:
    """Returns whether all processes ended before the deadline and a second signal. The others are killed."""
    for child in children:
        child.socket.close()
    while (
        (running := [it for it in children if it.poll() is None]) and len(signals) < 2 and time.monotonic() < deadline
    ):
        time.sleep(POLL_SECONDS)
    for child in running:
        child.process.kill()
        child.process.wait()
    return not running
