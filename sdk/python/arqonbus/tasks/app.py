"""A set of tasks, and their connection."""

from __future__ import annotations

import inspect
import os
from collections.abc import Callable, Coroutine, Iterable, Sequence
from contextlib import ExitStack
from typing import Any, Literal, ParamSpec, Protocol, TypeVar, Unpack, cast, overload

from .._core import Topic
from ..client import BusClient
from ..connection import Compression, Token, logger
from ..errors import Invalid
from ..operator import OperatorOptions, check_app
from ..worker import labels_of
from .calls import Call
from .handler import Handler
from .options import TaskOptions, apply, check, check_attempts, subscribe_options
from .release import apply_when_live
from .task import Task

P = ParamSpec("P")
R = TypeVar("R")

Replays = Literal["no", "also", "only"]
REPLAY_UNSAFE_CAPABILITY = "replay-unsafe"
"""Tells a pipeline replay to use the recorded results of a task."""
THREAD_COUNT, COROUTINE_COUNT = 4, 32


class Decorator(Protocol):
    @overload
    def __call__(
        self, function: Callable[P, Coroutine[Any, Any, Call[R]]], /
    ) -> Task[P, R, Coroutine[Any, Any, Call[R]]]: ...
    @overload
    def __call__(
        self, function: Callable[P, Coroutine[Any, Any, R | Call[R]]], /
    ) -> Task[P, R, Coroutine[Any, Any, R]]: ...
    @overload
    def __call__(self, function: Callable[P, Call[R]], /) -> Task[P, R, Call[R]]: ...
    @overload
    def __call__(self, function: Callable[P, R | Call[R]], /) -> Task[P, R, R]: ...


class BatchDecorator(Protocol):
    @overload
    def __call__(self, function: Callable[..., Sequence[R | BaseException]], /) -> Task[..., R, Any]: ...
    @overload
    def __call__(self, function: Callable[..., object], /) -> Task[..., Any, Any]: ...


class App:
    """Turns functions into tasks, which `python -m arqonbus worker MODULE:app` runs.

    It takes the arguments of `BusClient.connect`, and connects on first use in each process.

    `App("search", version=COMMIT)` gives all tasks that version, and `arqon app` releases them together. Without
    `version`, the first argument is the URL. `replay_safe` is the default of its tasks; see `TaskOptions`.
    """

    def __init__(
        self,
        name_or_url: str | Iterable[str] | None = None,
        /,
        *,
        version: str | None = None,
        url: str | Iterable[str] | None = None,
        token: Token | None = None,
        ca: str | os.PathLike[str] | bytes | None = None,
        wait: float = 0.0,
        timeout: float = 30.0,
        compression: Compression | None = None,
        replay_safe: bool | None = None,
    ) -> None:
        self._defaults: TaskOptions = {} if replay_safe is None else {"replay_safe": replay_safe}
        check(self._defaults)
        self.name: str | None = None
        self.version: str | None = version
        if version is not None or (name_or_url is not None and url is not None):
            check_app(name_or_url, version)
            self.name = str(name_or_url)
        elif url is None:
            url = name_or_url

        def connect() -> BusClient:
            if isinstance(url, str) and url is name_or_url and ":" not in url:
                message = f"{url!r} is no address: the port is missing; if it is the app's name, also pass version="
                raise Invalid(message, "INVALID", field="servers")
            return BusClient.connect(url, token=token, ca=ca, wait=wait, timeout=timeout, compression=compression)

        self._connect: Callable[[], BusClient] = connect
        self.tasks: dict[str, Task[..., Any, Any]] = {}
        self._clients: dict[int, BusClient] = {}
        """By process."""
        self._queues: dict[str, Topic] = {}
        self._running: dict[Task[..., Any, Any], BusClient] = {}

    @property
    def bus(self) -> BusClient:
        """The client, for everything beyond tasks. Assign one to use another bus, as in a test."""
        return self._clients.get(os.getpid()) or self._clients.setdefault(os.getpid(), self._connect())

    @bus.setter
    def bus(self, bus: BusClient) -> None:
        self._clients[os.getpid()], self._queues = bus, {}

    @overload
    def task(
        self, function: Callable[P, Coroutine[Any, Any, Call[R]]], /
    ) -> Task[P, R, Coroutine[Any, Any, Call[R]]]: ...
    @overload
    def task(
        self, function: Callable[P, Coroutine[Any, Any, R | Call[R]]], /
    ) -> Task[P, R, Coroutine[Any, Any, R]]: ...
    @overload
    def task(self, function: Callable[P, Call[R]], /) -> Task[P, R, Call[R]]: ...
    @overload
    def task(self, function: Callable[P, R | Call[R]], /) -> Task[P, R, R]: ...
    @overload
    def task(self, /, *, batch_size: int, **options: Unpack[TaskOptions]) -> BatchDecorator: ...
    @overload
    def task(self, /, **options: Unpack[TaskOptions]) -> Decorator: ...

    def task(self, function: Any = None, /, **options: Any) -> Any:
        """Decorates a function as a task. See `TaskOptions`.

        With `batch_size`, each parameter is a list with one item per job, and so is the result.
        """

        def decorate(function: Callable[..., Any]) -> Task[..., Any, Any]:
            if not callable(function):
                raise Invalid(f"{function!r} is not a function; pass options by keyword", "INVALID", field="function")
            task: Task[..., Any, Any] = Task(self, function, self._defaults | cast(TaskOptions, options))
            # Running a notebook's cell again replaces its task.
            if (other := _path(self.tasks.get(task.name, task).function)) != _path(function):
                raise Invalid(f"name: {other} is already the task {task.name}; pass name=", "INVALID", field="name")
            self.tasks[task.name] = task
            self._replace_running(task)
            return task

        return decorate if function is None else decorate(function)

    def start(self, *names: str, labels: Sequence[str] = (), replays: Replays | None = None) -> None:
        """Starts or restarts these tasks, or all, in the background of this process, as in a notebook."""
        self.stop(*names)
        operators = self._operators(names, labels, replays, THREAD_COUNT)
        for task, operator in operators.items():
            operator.start()
            self._running[task] = operator
        apply_when_live(operators)

    def stop(self, *names: str) -> None:
        """Stops these started tasks, or all. Running jobs have 20 s to finish."""
        running = [self._running.pop(task) for task in list(self._running) if task.name in names or not names]
        with ExitStack() as waits:
            for operator in running:
                operator._operator.stop()
                waits.callback(operator.stop)

    def _replace_running(self, task: Task[..., Any, Any]) -> None:
        for started, client in self._running.items():
            if (started.name, started._options) == (task.name, task._options):
                client._operator.replace_handler(task.topic, Handler(task).call)
            elif started.name == task.name:
                logger.warning("%s has new options; its earlier definition runs until the next start()", task.name)

    def _operators(
        self, names: Sequence[str], labels: Sequence[str], replays: Replays | None, thread_count: int
    ) -> dict[Task[..., Any, Any], BusClient]:
        """Prepares the queue and registers an operator for each task that a worker with these labels runs."""
        for name in set(names) - self.tasks.keys():
            raise Invalid(f"there is no task {name}; the app has {', '.join(self.tasks)}", "INVALID", field="task")
        operators = {}
        for task in (self.tasks[name] for name in dict.fromkeys(names or self.tasks)):
            if missing := sorted(set(task._options.get("needs", ())) - set(labels_of(labels))):
                reason = f"{task.name} needs the label {', '.join(missing)}, which this worker lacks"
                if names:
                    raise Invalid(reason, "INVALID", field="labels")
                logger.warning("%s; it does not run here", reason)
            else:
                operators[task] = self._operator(task, labels, replays, thread_count)
        if not operators:
            raise Invalid("the app has no task that this worker can run", "INVALID", field="task")
        return operators

    def _operator(
        self, task: Task[..., Any, Any], labels: Sequence[str], replays: Replays | None, thread_count: int
    ) -> BusClient:
        handler, options = Handler(task), subscribe_options(task._options) | ({"replays": replays} if replays else {})
        if "schedule" in task._options:
            try:
                task._signature.check_complete({})
            except Invalid as problem:
                raise Invalid(f"schedule: {problem}; give it a default", "INVALID", field="schedule") from None
        self._queues.pop(task.topic, None)
        if (queue := task._queue()).exclusive:
            message = f"{queue.name} is exclusive, and a task records no pulses; use a handler with `job.fire`"
            raise Invalid(message, "INVALID", field="topic")
        # A candidate must not change the live queue. For a named app, only the bus knows whether it is one.
        if self.name or options.get("replays") != "only":
            check_attempts(queue, task._options)
            if not self.name:
                apply(self.bus, task.name, queue.name, task._options)
        is_batched, is_async = "batch_size" in options, inspect.iscoroutinefunction(task.function)
        parallelism = task._options.get(
            "parallelism", 1 if is_batched else COROUTINE_COUNT if is_async else thread_count
        )
        # A client runs one operator, so each task gets its own on the shared connection.
        operator = object.__new__(BusClient)
        operator._connection = self.bus._connection
        limits = {"max_parallel_jobs": parallelism}
        registration: OperatorOptions = {"version": task.version, "labels": labels, "resource_limits": limits}
        if self.name:
            registration["app"] = self.name
        if not options.get("replay_safe", True):
            registration["capabilities"] = [REPLAY_UNSAFE_CAPABILITY]
        # A release reads which options the code declares.
        declared: dict[str, Any] = {"task_options": sorted({"name", *task._options})}
        operator.register_operator(task.name, task.name, **registration, **declared)
        if self.name:
            operator._operator.declare_app_topics([known.topic for known in self.tasks.values()])
        operator._operator.subscribe(queue.name, handler.call, options)
        return operator


def _path(function: Callable[..., Any]) -> str:
    return f"{function.__module__}.{getattr(function, '__qualname__', function)}"
