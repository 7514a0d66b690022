"""One process of the `worker` command."""

from __future__ import annotations

import importlib
import math
import sys
import time
from argparse import Namespace
from contextlib import suppress
from pathlib import Path

from ..capacity import cuda
from ..capacity.claims import shown
from ..capacity.member import Member
from ..errors import Invalid, TimedOut
from ..runtime.connection import logger
from ..worker.running import Run
from .app import App
from .event_loop import event_loop
from .lifetime import DRAINED, POLL_SECONDS, RETIRING, SPENT, Lifetime
from .release import apply_when_live
from .running import THREAD_COUNT, open_run, prepare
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
    queues = prepare(app, arguments.task, arguments.label, arguments.replays, thread_count, member)
    if member is not None and (arguments.pool or member.capacity.gpus):
        logger.info("sharing %s through %s", shown(member.capacity.offers), member.capacity.directory)
        # No claim covers what the set-up has left in the cache.
        cuda.release_cache()
    # If one call hangs, the others may still take their time. `_watch` applies the drain time of a stop.
    run = open_run(app, queues, lambda queue: queue.default.job_timeout + arguments.drain, is_background=False)
    run.has_drain_limit = False
    with run.signals(True, 0):
        try:
            logger.info("running %s", ", ".join(f"{task.name}@{task.version}" for task in queues))
            apply_when_live(queues)
            take_over_when_alone(app, queues, arguments.replays)
            lifetime.ready(run.executor.stop, app.bus, [task.topic for task in queues], member)
            run.start(event_loop)
            _watch(run, lifetime)
        finally:
            run.close_with_loop()
    if (failure := run.failure) is not None:
        raise failure


def _watch(run: Run, lifetime: Lifetime) -> None:
    """Passes the supervisor's requests on, until the run has stopped."""
    executor, deadline = run.executor, math.inf
    is_closed, is_retiring, is_broken = False, False, False
    while not is_closed:
        with suppress(TimedOut):
            executor.closed().wait(POLL_SECONDS)
            is_closed = True
        deadline = min(deadline, time.monotonic() + lifetime.time_left())
        if deadline < math.inf:
            run.has_drain_limit = True
            executor.stop()
        if not is_broken and (is_broken := isinstance(run.failure, cuda.Broken)):
            lifetime.notify(SPENT)
        if not is_retiring and (is_retiring := executor.is_stuck):
            logger.error("a task still runs after its timeout; this process finishes its other jobs and is replaced")
            lifetime.notify(RETIRING)
        if time.monotonic() > deadline:
            executor.end_drain()
    if time.monotonic() <= deadline and not is_retiring:
        lifetime.notify(DRAINED)
