"""A set of tasks, and their connection."""

from __future__ import annotations

import math
import os
import weakref
from collections.abc import AsyncIterator, Callable, Coroutine, Hashable, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack
from typing import Any, ParamSpec, Protocol, TypeVar, Unpack, cast, overload

from .._core import Topic
from ..bus.sync import BusClient
from ..capacity.capacity import Capacity
from ..capacity.member import Member
from ..errors import Invalid
from ..runtime.connection import Compression, Token, logger
from ..runtime.context import current
from ..worker.operator import check_app
from ..worker.running import Run
from ..worker.subscription import ServedQueue
from .around import Around, check_around
from .calls import Call
from .event_loop import event_loop
from .handler import Handler
from .options import TaskOptions, check
from .question import Question, QuestionOptions
from .release import apply_when_live
from .running import THREAD_COUNT, Replays, open_run, prepare
from .setups import Setup, Setups, key_of
from .step import Step
from .takeover import take_over_when_alone
from .task import Task

P = ParamSpec("P")
R = TypeVar("R")
SetupT = TypeVar("SetupT", bound=Setup)
StepT = TypeVar("StepT", bound=Callable[..., Any])
AroundT = TypeVar("AroundT", bound=Around)

DRAIN = 20.0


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
    def __call__(self, function: Callable[P, Iterator[R]], /) -> Task[P, list[R], Iterator[R]]: ...
    @overload
    def __call__(self, function: Callable[P, AsyncIterator[R]], /) -> Task[P, list[R], AsyncIterator[R]]: ...
    @overload
    def __call__(self, function: Callable[P, Call[R]], /) -> Task[P, R, Call[R]]: ...
    @overload
    def __call__(self, function: Callable[P, R | Call[R]], /) -> Task[P, R, R]: ...


class BatchDecorator(Protocol):
    @overload
    def __call__(self, function: Callable[..., Sequence[R | BaseException]], /) -> Task[..., R, Any]: ...
    @overload
    def __call__(self, function: Callable[..., object], /) -> Task[..., Any, Any]: ...


class QuestionDecorator(Protocol):
    def __call__(self, function: Callable[P, R], /) -> Question[P, R]: ...


class App:
    """Turns functions into tasks, which `python -m arqonbus worker MODULE:app` runs.

    It takes the arguments of `BusClient.connect`, and connects on first use in each process.

    `App("search", version=COMMIT)` gives all tasks that version, and `arqon app` releases them together. Without
    `version`, the first argument is the URL. `replay_safe` is the default of its tasks; see `TaskOptions`.

    With `namespace=True`, the names of its tasks and queues start with its own, as in `search.rank.jobs`.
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
        namespace: bool = False,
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
        if namespace and self.name is None:
            raise Invalid("namespace: needs the app's name and version", "INVALID", field="namespace")
        self._prefix = f"{self.name}." if namespace else ""

        def connect() -> BusClient:
            if isinstance(url, str) and url is name_or_url and ":" not in url:
                message = f"{url!r} is no address: the port is missing; if it is the app's name, also pass version="
                raise Invalid(message, "INVALID", field="servers")
            return BusClient.connect(url, token=token, ca=ca, wait=wait, timeout=timeout, compression=compression)

        self._connect: Callable[[], BusClient] = connect
        self.tasks: dict[str, Task[..., Any, Any]] = {}
        self._definitions: dict[str, Task[..., Any, Any]] = {}
        """The tasks and the questions."""
        self._steps: dict[str, Step] = {}
        self._clients: dict[int, BusClient] = {}
        """By process."""
        self._queues: dict[str, Topic] = {}
        self._running: dict[Task[..., Any, Any], tuple[Run, ServedQueue]] = {}
        self._members: weakref.WeakValueDictionary[str, Member] = weakref.WeakValueDictionary()
        """By the limits that `start` was given, while a task uses them."""
        self._setup: dict[Hashable, Setup] = {}
        self._around: dict[Hashable, Around] = {}
        self._setups_by_process: dict[int, Setups] = {}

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
    def task(self, function: Callable[P, Iterator[R]], /) -> Task[P, list[R], Iterator[R]]: ...
    @overload
    def task(self, function: Callable[P, AsyncIterator[R]], /) -> Task[P, list[R], AsyncIterator[R]]: ...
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

        With `batch_size`, each parameter is a list with one item per job, and so is the result. The result of a generator
        is the list of its items, which `TaskHandle.stream` yields as they come.
        """

        def decorate(function: Callable[..., Any]) -> Task[..., Any, Any]:
            if not callable(function):
                raise Invalid(f"{function!r} is not a function; pass options by keyword", "INVALID", field="function")
            task: Task[..., Any, Any] = Task(self, function, self._defaults | cast(TaskOptions, options))
            self._define(task)
            self.tasks[task.name] = task
            self._replace_running(task)
            return task

        return decorate if function is None else decorate(function)

    @overload
    def question(self, function: Callable[P, R], /) -> Question[P, R]: ...
    @overload
    def question(self, /, **options: Unpack[QuestionOptions]) -> QuestionDecorator: ...

    def question(self, function: Any = None, /, **options: Any) -> Any:
        """Declares a task that a person answers. The parameters are the question, and the return type is the answer's."""
        known = sorted(QuestionOptions.__annotations__)
        for name in options.keys() - known:
            raise Invalid(f"{name} is not an option of a question; expected {', '.join(known)}", "INVALID", field=name)

        def decorate(function: Callable[..., Any]) -> Question[..., Any]:
            if not callable(function):
                raise Invalid(f"{function!r} is not a function; pass options by keyword", "INVALID", field="function")
            # A repeated map must not ask again.
            question: Question[..., Any] = Question(self, function, cast(TaskOptions, options | {"replay_safe": False}))
            self._define(question)
            self.tasks.pop(question.name, None)
            return question

        return decorate if function is None else decorate(function)

    def _define(self, task: Task[..., Any, Any]) -> None:
        # Running a notebook's cell again replaces its task.
        if (other := _path(self._definitions.get(task.name, task).function)) != _path(task.function):
            raise Invalid(f"name: {other} is already the task {task.name}; pass name=", "INVALID", field="name")
        self._definitions[task.name] = task

    @property
    def _questions(self) -> list[Question[..., Any]]:
        return [task for task in self._definitions.values() if isinstance(task, Question)]

    @overload
    def step(self, function: StepT, /) -> StepT: ...
    @overload
    def step(self, /, *, name: str | None = None, replay_safe: bool = False) -> Callable[[StepT], StepT]: ...

    def step(self, function: Any = None, /, *, name: str | None = None, replay_safe: bool = False) -> Any:
        """Decorates a function whose result a job stores, so that its next attempt or a replay does not run it again.

        With `replay_safe=True`, it has no side effects, and a replay runs it if its arguments or its code have changed.
        It never inherits that from the app. Outside a worker, and in a set-up, it is a plain function.
        """

        def decorate(function: Callable[..., Any]) -> Callable[..., Any]:
            step = Step(function, name, replay_safe)
            if (other := _path(self._steps.get(step.name, step).function)) != _path(function):
                raise Invalid(f"name: {other} is already the step {step.name}; pass name=", "INVALID", field="name")
            self._steps[step.name] = step
            return step.wrapper()

        return decorate if function is None else decorate(function)

    def setup(self, hook: SetupT, /) -> SetupT:
        """Decorates a function that runs once in each worker process, before it takes jobs. Callers never run it.

        In a generator, the code after `yield` cleans up when the worker stops. A context manager that the function
        returns is held until then. An `async` one runs on the event loop of the tasks.
        """
        self._setup[key_of(hook)] = hook
        return hook

    def around(self, hook: AroundT, /) -> AroundT:
        """Decorates a generator `hook(job)` that wraps every call on a worker. The task runs at its `yield`.

        `yield` raises the task's exception. The hook may raise another, but cannot make the job succeed. A plain hook
        runs where the task does, and an `async` one on the event loop. A batch is one call, with its first job.
        """
        check_around(hook)
        self._around[key_of(hook)] = hook
        return hook

    @property
    def _setups(self) -> Setups:
        return self._setups_by_process.setdefault(os.getpid(), Setups(self.stop))

    def start(
        self,
        *names: str,
        labels: Sequence[str] = (),
        replays: Replays | None = None,
        concurrency: int | None = None,
        offers: Mapping[str, float] | None = None,
        pool: str | None = None,
    ) -> None:
        """Starts or restarts these tasks, or all, in the background of this process, as in a notebook.

        The last three are as the flags of `worker`. By default it offers just enough for the largest call of a task.
        """
        self._stop_tasks(names)
        self._setups.run(self._setup)
        if offers is None:
            uses = [task._options.get("uses", {}) for task in self.tasks.values()]
            offers = {name: math.ceil(max(other.get(name, 0) for other in uses)) for one in uses for name in one}
        member = self._member(concurrency, offers, pool)
        queues = prepare(self, names, labels, replays, max(THREAD_COUNT, concurrency or 0), member)
        run = open_run(self, queues, lambda _: DRAIN, is_background=True)
        self._running |= {task: (run, queue) for task, queue in queues.items()}
        run.supervise(run.close_with_loop)
        run.start(event_loop)
        apply_when_live(queues)
        take_over_when_alone(self, queues, replays)

    def _member(self, concurrency: int | None, offers: Mapping[str, float], pool: str | None) -> Member | None:
        if concurrency is None and not offers and pool is None:
            return None
        key = repr((concurrency, offers, pool))
        if (member := self._members.get(key)) is None:
            directory = ExitStack()
            member = self._members[key] = Member(directory.enter_context(Capacity.open(concurrency, offers, pool)))
            weakref.finalize(member, directory.close)
        return member

    def _full_names(self, names: Iterable[str]) -> list[str]:
        return [name if name in self.tasks else self._prefix + name for name in names]

    def stop(self, *names: str) -> None:
        """Stops these started tasks, or all. Running jobs have 20 s to finish. After the last, set-ups clean up."""
        try:
            self._stop_tasks(names)
        finally:
            if not self._running:
                self._setups.clean_up()

    def _stop_tasks(self, names: Sequence[str]) -> None:
        names = self._full_names(names)
        running = [self._running.pop(task) for task in list(self._running) if task.name in names or not names]
        drains = [queue.core.stop() for _, queue in running]
        # A task cannot wait for its own end.
        for drain in () if current.get() else drains:
            drain.wait()
        for run in [run for run in {run for run, _ in running} if run.executor.is_stopping and run.join()]:
            run.check()

    def _replace_running(self, task: Task[..., Any, Any]) -> None:
        for started, (_, queue) in self._running.items():
            if (started.name, started._options) == (task.name, task._options):
                queue.default.callee = Handler(task).callee(is_async=queue.default.is_async)
            elif started.name == task.name:
                logger.warning("%s has new options; its earlier definition runs until the next start()", task.name)


def _path(function: Callable[..., Any]) -> str:
    return f"{function.__module__}.{getattr(function, '__qualname__', function)}"
