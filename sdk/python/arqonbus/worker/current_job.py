"""`current_job()`, which raises rather than guesses: a wrong answer gives a replay effects, or a call another's GPU."""

from __future__ import annotations

import os
from weakref import WeakSet

from ..runtime import threads
from ..runtime.effects import EFFECTS_VARIABLE
from ..runtime.process import is_child
from ..runtime.signals import is_main_thread
from .job import JobMessage, NoJob

running_workers: WeakSet[object] = WeakSet()
"""Those of this process, or of the one that it was forked from."""


def dedicate_process() -> None:
    """Declares that this process and its descendants only serve jobs, so that none of them gets the stand-in."""
    os.environ.setdefault(EFFECTS_VARIABLE, "1")


def current_job() -> JobMessage:
    """The job that the calling task runs, for `progress`, `log`, `attempt`, `is_lost`, `has_effects` and `devices`.

    It also works in the threads that the task starts, and in what it submits to a `ThreadPoolExecutor`. In a batch, it
    is the first job. In a direct call outside a worker, it is a stand-in.

    Raises `NoJob` anywhere else in a worker, and in a task's child processes.
    """
    if not (executions := threads.starters()):
        # The main thread of a test or a notebook may call tasks directly while a worker runs in the background.
        if EFFECTS_VARIABLE in os.environ or (running_workers and (is_child() or not is_main_thread())):
            raise _no_job("outside a task and the threads that it starts")
        return JobMessage({})
    first, origin = executions[0], threads.origin()
    if first.run.process != os.getpid():
        raise _no_job("in a child process")
    if first.has_returned and origin != threads.Origin(executions, live_calls=None):
        # What outlives its task may be a service that now works for other jobs.
        raise _no_job("after its task has returned")
    return JobMessage._of(first)


def _no_job(where: str) -> NoJob:
    advice = "call it in the task, and pass on what you need, such as job.has_effects or job.devices"
    return NoJob(f"current_job() was called {where}; {advice}", "NO_JOB")
