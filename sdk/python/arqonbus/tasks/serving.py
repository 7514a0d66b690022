"""One process of the `worker` command."""

from __future__ import annotations

import importlib
import math
import sys
import threading
import time
from argparse import Namespace
from collections.abc import Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from ..capacity import cuda
from ..capacity.claims import shown
from ..capacity.member import Member
from ..errors import Invalid
from ..runtime.connection import logger
from ..runtime.waiting import blocking, run_blocking
from ..values.event import seconds
from ..worker.running import Run
from .app import THREAD_COUNT, App
from .lifetime import DRAINED, POLL_SECONDS, RETIRING, Lifetime
from .options import subscribe_options
from .release import apply_when_live
from .takeover import take_over_when_alone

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


def serve(app: App, arguments: Namespace, lifetime: Lifetime, member: Member | None) -> None:
    """Runs the tasks of an app that is set up, until the process must end."""
    thread_count = THREAD_COUNT if arguments.processes == 1 else 1
    thread_count = max(
        thread_count, min(math.ceil((arguments.concurrency or 0) / arguments.processes), THREAD_COUNT_MAX)
    )
    operators = app._operators(arguments.task, arguments.label, arguments.replays, thread_count, member)
    if member is not None and (arguments.pool or member.capacity.gpus):
        logger.info("sharing %s through %s", shown(member.capacity.offers), member.capacity.directory)
        # No claim covers what the set-up has left in the cache.
        cuda.release_cache()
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
        lifetime.ready(partial(_finish, runs), app.bus, [task.topic for task in operators], member)
        for thread in threads:
            thread.start()
        _watch(runs, threads, lifetime)
    for run in runs:
        if not run.is_stuck:
            run.check()


def _finish(runs: Sequence[Run]) -> None:
    for run in runs:
        run.shutdown.begin()


def _watch(runs: Sequence[Run], threads: Sequence[threading.Thread], lifetime: Lifetime) -> None:
    """Ends all runs once one ends or a stop is requested, and waits for them."""
    deadline, is_retiring = math.inf, False
    # Ends with the first shutdown. Until then, the loop does no work per task.
    begun = runs[0].shutdown.any_begun([run.shutdown for run in runs[1:]])
    serving = threading.Thread(target=begun.wait, daemon=True)
    serving.start()
    while running := next((thread for thread in threads if thread.is_alive()), None):
        running.join(POLL_SECONDS)
        deadline = min(deadline, time.monotonic() + lifetime.time_left())
        if deadline == math.inf and serving.is_alive() and running.is_alive():
            continue
        _finish(runs)
        if not is_retiring and (is_retiring := any(run.is_stuck for run in runs)):
            logger.error("a task still runs after its timeout; this process finishes its other jobs and is replaced")
            lifetime.notify(RETIRING)
        if time.monotonic() > deadline:
            for run in runs:
                run.shutdown.end_drain()
    if time.monotonic() <= deadline and not any(run.is_stuck for run in runs):
        lifetime.notify(DRAINED)
