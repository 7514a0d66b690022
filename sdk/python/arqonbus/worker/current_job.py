"""`current_job()`, which raises rather than guesses: a wrong answer gives a replay effects, or a call another's GPU."""

from __future__ import annotations

import os
from weakref import WeakSet

from ..runtime import threads
from ..runtime.effects import EFFECTS_VARIABLE
from ..runtime.process import is_child
from ..runtime.signals import is_main_thread
from .job import Execution, JobMessage, NoJob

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
    advice = "call it in the task, and pass on what you need, such as job.has_effects or job.devices"
    execution = current_execution("current_job()", advice)
    return JobMessage({}) if execution is None else JobMessage._of(execution)


def current_execution(what: str, advice: str) -> Execution | None:
    """`None` outside a worker. Raises `NoJob`, with these texts, where `current_job` does."""
    if not (executions := threads.starters()):
        # The main thread of a test or a notebook may call tasks directly while a worker runs in the background.
        if EFFECTS_VARIABLE not in os.environ and not (running_workers and (is_child() or not is_main_thread())):
            return None
        where = "outside a task and the threads that it starts"
    elif executions[0].run.process != os.getpid():
        where = "in a child process"
    elif executions[0].has_returned and threads.origin() != threads.Origin(executions, live_calls=None):
        # What outlives its task may be a service that now works for other jobs.
        where = "after its task has returned"
    else:
        return executions[0]
    raise NoJob(f"{what} was called {where}; {advice}", "NO_JOB")
