"""One process of the `worker` command."""

from __future__ import annotations

import importlib
import logging
import math
import select
import socket
import sys
import threading
import time
from argparse import Namespace
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from pathlib import Path

from ..capacity.claims import shown
from ..capacity.member import Member
from ..errors import Invalid
from ..runtime.connection import logger
from ..runtime.signals import stop_handlers
from ..runtime.waiting import blocking, run_blocking
from ..values.event import seconds
from ..worker.running import Run
from .app import THREAD_COUNT, App
from .options import subscribe_options
from .release import apply_when_live
from .takeover import take_over_when_alone

# A process sends these to its supervisor, which sends `STOP` to begin the drain.
READY, RETIRING, STOP = b"R", b"X", b"S"
DRAINED = b"D"
"""All of the process's jobs have ended in time."""
POLL_SECONDS = 0.1
THREAD_COUNT_MAX = 1_000


def load(target: str) -> App:
    """Imports `MODULE:NAME` or `FILE.py:NAME`. The name defaults to `app`."""
    module, _, name = target.partition(":")
    if module.endswith(".py"):
        sys.path.insert(0, str(Path(module).resolve().parent))
        module = Path(module).stem
    try:
        app = getattr(importlib.import_module(module), name or "app", None)
    except ModuleNotFoundError as problem:
        if not f"{module}.".startswith(f"{problem.name}."):
            raise
        raise Invalid(f"cannot import {module} from {sys.path[0]}", "INVALID", field="app") from None
    if not isinstance(app, App):
        raise Invalid(f"{module} has no App named {name or 'app'}", "INVALID", field="app")
    return app


def serve(arguments: Namespace, supervisor: socket.socket, member: Member | None) -> None:
    app = load(arguments.app)
    # After the import, so that the application's own configuration wins.
    logging.basicConfig(level=arguments.log_level.upper(), format="%(asctime)s %(levelname)s [%(process)d] %(message)s")
    thread_count = THREAD_COUNT if arguments.processes == 1 else 1
    thread_count = max(
        thread_count, min(math.ceil((arguments.concurrency or 0) / arguments.processes), THREAD_COUNT_MAX)
    )
    operators = app._operators(arguments.task, arguments.label, arguments.replays, thread_count, member)
    if member is not None and arguments.pool:
        logger.info("sharing %s through %s", shown(member.capacity.offers), member.capacity.directory)
    runs, threads = [], []
    with ExitStack() as signals:
        for task, operator in operators.items():
            # If one call hangs, the others may still take their time. `_watch` applies the drain time of a stop.
            drain = seconds(subscribe_options(task._options)["job_timeout"]) + arguments.drain
            runs.append(run := run_blocking(operator._operator.open(blocking, drain)))
            threads.append(threading.Thread(target=operator._serve, args=(run, False, None), daemon=True))
            signals.enter_context(run.signals(True, 0))
        logger.info("running %s", ", ".join(f"{task.name}@{task.version}" for task in operators))
        apply_when_live(operators)
        take_over_when_alone(app, operators, arguments.replays)
        # Before any job runs, since one that crashes the process is no failure to start.
        _notify(supervisor, READY)
        for thread in threads:
            thread.start()
        _watch(runs, threads, supervisor, arguments.drain)
    for run in runs:
        if not run.is_stuck:
            run.check()


def _notify(supervisor: socket.socket, message: bytes) -> None:
    with suppress(OSError):
        supervisor.send(message)


def _time_left(supervisor: socket.socket, drain: float) -> float:
    """For running jobs: the drain time after a request to stop, and none once the supervisor has died."""
    if not select.select([supervisor], [], [], 0)[0]:
        return drain if stop_handlers.total else math.inf
    with suppress(OSError):
        if supervisor.recv(1) == STOP:
            if not stop_handlers.total:
                logger.info("stopping; waiting for running jobs to finish")
            return drain
    return 0.0


def _watch(runs: Sequence[Run], threads: Sequence[threading.Thread], supervisor: socket.socket, drain: float) -> None:
    """Ends all runs once one ends or a stop is requested, and waits for them."""
    deadline, is_retiring = math.inf, False
    # Ends with the first shutdown. Until then, the loop does no work per task.
    begun = runs[0].shutdown.any_begun([run.shutdown for run in runs[1:]])
    serving = threading.Thread(target=begun.wait, daemon=True)
    serving.start()
    while running := next((thread for thread in threads if thread.is_alive()), None):
        running.join(POLL_SECONDS)
        deadline = min(deadline, time.monotonic() + _time_left(supervisor, drain))
        if deadline == math.inf and serving.is_alive() and running.is_alive():
            continue
        for run in runs:
            run.shutdown.begin()
        if not is_retiring and (is_retiring := any(run.is_stuck for run in runs)):
            logger.error("a task still runs after its timeout; this process finishes its other jobs and is replaced")
            _notify(supervisor, RETIRING)
        if time.monotonic() > deadline:
            for run in runs:
                run.shutdown.end_drain()
    if time.monotonic() <= deadline < math.inf and not any(run.is_stuck for run in runs):
        _notify(supervisor, DRAINED)
