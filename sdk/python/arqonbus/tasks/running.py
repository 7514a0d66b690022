"""Prepares the queues of an app's tasks, and serves them all with one run. Each task is an operator to the bus."""

from __future__ import annotations

import socket
from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from contextvars import copy_context
from itertools import accumulate
from types import FunctionType
from typing import TYPE_CHECKING, Any, Literal

from ..bus.sync import BusClient
from ..capacity.member import Member, Share, share_of
from ..errors import AccessDenied, Invalid
from ..runtime.connection import logger
from ..runtime.waiting import blocking, run_blocking
from ..worker.handlers import ANY_SCHEMA, schemas_of
from ..worker.leases import labels_of
from ..worker.operator import check_slot_count
from ..worker.running import Run
from ..worker.subscription import REPLAY_UNSAFE, Registration, ServedQueue, Subscription
from .handler import Handler
from .options import Record, apply, check_attempts, subscribe_options
from .origins import origin_of
from .ownership import admit_unnamed
from .reach import Reach
from .step import STEP_ATTRIBUTE
from .task import Task

if TYPE_CHECKING:
    from .app import App

Replays = Literal["no", "also", "only"]
Queues = Mapping[Task[..., Any, Any], ServedQueue]

THREAD_COUNT, COROUTINE_COUNT = 4, 32
TASK_COUNT_MAX = 200
"""Of a named app: the `APP_QUEUE_COUNT_MAX` of the bus."""
PREPARING_COUNT = 32
"""Queues that are prepared at a time. A node visits all its replicas after a change, and once for concurrent changes."""
STEPS_SIZE_MAX = 6 << 10
"""The bytes that the declarations of steps may add to one registration."""
PARAMETER_COUNT_MAX = 64
"""A task with more registers no digests of them, so a release treats its parameters as unknown."""


def prepare(
    app: App,
    names: Iterable[str],
    labels: Sequence[str],
    replays: Replays | None,
    thread_count: int,
    member: Member | None,
) -> Queues:
    """The queues of the tasks that a worker with these labels runs: of those in `names`, or else of all."""
    if app.name and len(app.tasks) > TASK_COUNT_MAX:
        problem = f"app {app.name} has {len(app.tasks)} tasks, the limit of a release is {TASK_COUNT_MAX}"
        raise Invalid(f"{problem}; split it into several apps", "INVALID", field="task")
    names = app._full_names(names)
    for name in set(names) - app.tasks.keys():
        raise Invalid(f"there is no task {name}; the app has {', '.join(app.tasks)}", "INVALID", field="task")
    shares = {}
    for task in (app.tasks[name] for name in dict.fromkeys(names or app.tasks)):
        if missing := sorted(set(task._options.get("needs", ())) - set(labels_of(labels))):
            reason = f"{task.name} needs the label {', '.join(missing)}, which this worker lacks"
            if names:
                raise Invalid(reason, "INVALID", field="labels")
            logger.warning("%s; it does not run here", reason)
        else:
            shares[task] = share_of(member, task.topic, task._options.get("uses", {}))
    if not shares:
        raise Invalid("the app has no task that this worker can run", "INVALID", field="task")
    for question in app._questions:
        app._queues.pop(question.topic, None)
        # A worker of the other tasks needs no permission on the question's queue.
        with suppress(AccessDenied):
            question._queue()
        if question.topic in app._queues and not app.name and replays != "only":
            question._apply()
    bus, context = app.bus, copy_context()

    def queue_of(task: Task[..., Any, Any]) -> ServedQueue:
        return context.copy().run(_queue, bus, task, labels_of(labels), replays, thread_count, shares[task])

    with ThreadPoolExecutor(PREPARING_COUNT) as threads:
        return dict(zip(shares, threads.map(queue_of, shares), strict=True))


def _queue(
    bus: BusClient,
    task: Task[..., Any, Any],
    labels: Sequence[str],
    replays: Replays | None,
    thread_count: int,
    share: Share | None,
) -> ServedQueue:
    app, handler = task.app, Handler(task)
    options = subscribe_options(task._options) | ({"replays": replays} if replays else {})
    if "batch_size" in options and app._steps:
        _refuse_steps(task)
    if "schedule" in task._options:
        try:
            task._signature.check_complete({})
        except Invalid as problem:
            raise Invalid(f"schedule: {problem}; give it a default", "INVALID", field="schedule") from None
    app._queues.pop(task.topic, None)
    if (queue := task._queue()).exclusive:
        message = f"{queue.name} is exclusive, and a task records no pulses; use a handler with `job.fire`"
        raise Invalid(message, "INVALID", field="topic")
    # A release reads which options the code declares.
    declared = {"name", *task._options}
    # A candidate must not change the live queue. For a named app, only the bus knows whether it is one.
    if app.name or options.get("replays") != "only":
        check_attempts(queue, task._options)
        origin = origin_of(task)
        declared.add(Record.of_code(task._options, origin).label)
        if not app.name:
            admit_unnamed(bus, queue)
            apply(bus, task.name, queue.name, task._options, origin)
    if app.name and len(digests := task._signature.parameter_digests()) <= PARAMETER_COUNT_MAX:
        declared.add("parameters:" + ",".join(digests))
    default_count = 1 if "batch_size" in options else COROUTINE_COUNT if handler.is_async else thread_count
    fields = _fields(task, task._options.get("parallelism", default_count), sorted(declared))
    schemas = schemas_of(options)
    subscription = Subscription(
        queue,
        Registration(fields, [queue.name], labels),
        handler.callee(is_async=handler.is_async),
        options,
        schemas=() if ANY_SCHEMA in schemas else schemas,
        is_async=handler.is_async,
        reads_payloads=False,
    )
    run_blocking(subscription.check(blocking, bus._connection.core))
    return ServedQueue(dict.fromkeys(schemas, subscription), share)


def _refuse_steps(task: Task[..., Any, Any]) -> None:
    for _, value in Reach(task.function, opaque=(Task,)):
        if type(value) is FunctionType and (step := vars(value).get(STEP_ATTRIBUTE)):
            message = f"batch_size: {task.name} calls the step {step.name}, but a step belongs to one job"
            raise Invalid(message, "INVALID", field="batch_size")


def _take_steps(declared: list[tuple[str, str, bool]]) -> list[tuple[str, str, bool]]:
    """Removes as many as fit in one registration. A release compares any that are left with their recordings."""
    sizes = accumulate(len(name) + len(code) + 10 for name, code, _ in declared)
    return [declared.pop(0) for size in list(sizes) if size <= STEPS_SIZE_MAX]


def _fields(task: Task[..., Any, Any], parallelism: int, declared: list[str]) -> dict[str, Any]:
    """The task's registration."""
    check_slot_count(parallelism)
    fields = {
        "operator_id": task.name,
        "operator_type": task.name,
        "version": task.version,
        "stage": "staging",
        "hardware_profile": "cpu",
        "max_parallel_jobs": parallelism,
        "capabilities": [REPLAY_UNSAFE] if task._options.get("replay_safe") is False else [],
        "task_options": declared,
    }
    if task.app.name:
        fields |= {"app": task.app.name, "app_queues": [(task.topic, task.name)]}
    return fields


def open_run(app: App, queues: Queues, drain: Callable[[ServedQueue], float], *, is_background: bool) -> Run:
    """Registers the tasks, and starts leasing their jobs."""
    steps = [step.declare() for step in app._steps.values()]
    if steps:
        app.bus._connection.core.require_steps(next(iter(queues)).topic).wait()
    run = Run(app.bus._connection, is_background=is_background)
    # With all queues of the app, a release can tell which workers are missing. One task of a process lists them.
    app_topics = ",".join(task.topic for task in app.tasks.values()) if app.name else ""
    try:
        for queue in queues.values():
            fields = {**queue.default.registration.fields, "steps": _take_steps(steps)}
            presence = run.client.register_operator(host=socket.gethostname(), app_topics=app_topics, **fields).wait()
            app_topics = ""
            run_blocking(run.serve(blocking, queue, presence, drain(queue)))
    except BaseException:
        run.close_with_loop()
        raise
    return run
