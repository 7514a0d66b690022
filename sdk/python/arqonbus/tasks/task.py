"""A function that `App.task` has decorated."""

from __future__ import annotations

import asyncio
import functools
import inspect
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import islice
from typing import TYPE_CHECKING, Any, Generic, ParamSpec, Self, TypeVar, Unpack, cast

from .._core import Topic
from ..client import side_calls
from ..client.handles import JobHandle
from ..client.joins import JOINED_COUNT_MAX, check_join_size
from ..client.progress import Progress
from ..errors import Invalid
from ..runtime.locks import cached_property
from ..values import tables
from ..values.arrays import class_of
from ..values.event import JobOptions, new_event
from . import mapping
from .calls import Call
from .handles import TaskHandle
from .mapping import TaskMap
from .options import TaskOptions, check, job_options, open_queue
from .signature import Arguments, Signature

if TYPE_CHECKING:
    from .app import App

P = ParamSpec("P")
R_co = TypeVar("R_co", covariant=True)
"""The value of a job."""
Direct_co = TypeVar("Direct_co", covariant=True)
"""What the function itself returns: that value, a coroutine, a generator, a `Call`, or a batch's list."""

NAME = re.compile(r"[\w-]+(\.[\w-]+)*", re.ASCII)


class Task(Generic[P, R_co, Direct_co]):
    """A function whose calls can run as jobs. Calling it directly needs no bus."""

    def __init__(self, app: App, function: Callable[P, Direct_co], options: TaskOptions) -> None:
        """Use `App.task`."""
        check(options)
        functools.update_wrapper(self, function, updated=())
        self.app, self.function, self._options = app, function, options
        self.name = app._prefix + (options.get("name") or function.__name__)
        self.version = options.get("version", app.version or "1")
        if app.version not in (None, self.version):
            message = f"version: {self.name} has the version of its app, {app.name}@{app.version}; remove version="
            raise Invalid(message, "INVALID", field="version")
        self.topic, self._job_options = f"{self.name}.jobs", job_options(options)
        if not NAME.fullmatch(self.name):
            raise Invalid(
                f"name is {self.name!r}; pass name= with ASCII letters, digits, '.', '-' and '_'",
                "INVALID",
                field="name",
            )
        if "batch_size" in options and (inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function)):
            message = f"batch_size: {self.name} is a generator, whose items belong to one job; return a list"
            raise Invalid(message, "INVALID", field="batch_size")

    @cached_property
    def _signature(self) -> Signature:
        """Built on first use, because an annotation may name a class that is defined later."""
        return Signature(self.name, self.function, "batch_size" in self._options)

    @cached_property
    def _answer_schema(self) -> str | None:
        """Only a question has one."""
        return None

    def _handle(self, job: JobHandle) -> TaskHandle[R_co]:
        return TaskHandle(self, job)

    def _queue(self) -> Topic:
        bus, queues = self.app.bus, self.app._queues
        if self.topic not in queues:
            queues[self.topic] = open_queue(bus, self.topic, self.app.name, self._options, self._answer_schema)
        return queues[self.topic]

    def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> Direct_co:
        return self.function(*args, **kwargs)

    def submit(self, /, *args: P.args, **kwargs: P.kwargs) -> TaskHandle[R_co]:
        """Submits a job, and returns once it is fsynced on a quorum. Raises `Invalid`, naming a wrong argument."""
        return self.call(*args, **kwargs).submit()

    async def submit_async(self, /, *args: P.args, **kwargs: P.kwargs) -> TaskHandle[R_co]:
        """Like `submit`, without blocking the event loop. Await the handle to get the result."""
        return await self.call(*args, **kwargs).submit_async()

    def options(self, **options: Unpack[JobOptions]) -> Self:
        """Returns the task with these `JobOptions`, as in `count.options(delay=60).submit("a b")`."""
        for name in options.keys() - JobOptions.__annotations__.keys():
            raise TypeError(f"{name} is not a job option; expected one of {', '.join(JobOptions.__annotations__)}")
        new_event(**options)
        changed = object.__new__(type(self))
        vars(changed).update(vars(self), _signature=self._signature, _job_options=self._job_options | options)
        return changed

    def call(self, /, *args: P.args, **kwargs: P.kwargs) -> Call[R_co]:
        """Checks the arguments, and returns a job to hand over to, join or submit later."""
        return self._call(self._signature.bind(args, kwargs))

    def _call(self, arguments: Arguments) -> Call[R_co]:
        return Call(self, arguments, self._signature.encode(arguments))

    def join(self, calls: Iterable[Call[Any]], /, *args: Any, **kwargs: Any) -> Call[R_co]:
        """Like `call`, but the first argument is the list of the results of `calls`, which are all of one task.

        It runs once all have ended, and fails if one of them did.
        """
        members, arguments = list(islice(calls, JOINED_COUNT_MAX + 1)), self._signature.bind((None, *args), kwargs)
        check_join_size("calls", len(members))
        if not all(
            isinstance(it, Call) and it.members is None and it.task.topic == members[0].task.topic for it in members
        ):
            advice = "to mix tasks or joins, call a task that hands over to them"
            raise Invalid(f"calls must all come from `call` of one task; {advice}", "INVALID", field="calls")
        first = self._signature.names[0]
        del arguments[first]
        return Call(self, arguments, self._signature.encode(arguments, first), members)

    def map(
        self,
        items: Iterable[Any] | tables.Table,
        /,
        *more: Iterable[Any],
        name: str | None = None,
        operator_version: str | None = None,
        progress: Progress = True,
    ) -> TaskMap[R_co]:
        """Checks all items, submits a job for each, and returns once they are stored.

        An item is the first argument, a tuple or dict of the arguments, a `Call`, or a DataFrame's row. Several
        iterables give one argument each. Repeating a map with a `name` runs only what is new, has failed, or was
        answered by another version than the current one or `operator_version`. With `operator_version="*"`, it reuses
        the results of any version. Only an explicit version runs a finished step again that is not `replay_safe`:
        without one, `replay_safe=False` keeps its result, and an undeclared step raises `Invalid`.
        """
        if isinstance(items, str | bytes | Mapping):
            raise Invalid(
                f"items is {type(items).__name__}; expected a list with one item per job", "INVALID", field="items"
            )
        calls: list[Call[R_co]] = []
        try:
            for call in self._calls(items, more):
                calls.append(call)  # noqa: PERF402 - an error reports the count
        except Invalid as problem:
            raise mapping.refusal_of(len(calls), problem) from None
        index = getattr(items, "index", None) if tables.is_pandas(items) else None
        if (caller := side_calls.caller_of(self.app.bus)) and caller.captures:
            sweep = cast(mapping.EagerSweep, side_calls.Captured(caller, self.topic))
        else:
            sweep = mapping.submit(self, calls, name, operator_version, progress)
        side_calls.record(self.app.bus, self.topic, (call._event() for call in calls))
        return TaskMap(self, sweep, index)

    def _calls(self, items: Any, more: tuple[Iterable[Any], ...]) -> Iterator[Call[R_co]]:
        signature, columns = self._signature, (items, *more)
        rows: Iterable[Arguments] | None = None if more else tables.rows_of(items)
        if any(isinstance(column, (class_of("pandas", "Series"), class_of("polars", "Series"))) for column in columns):
            cells = ([None if tables.is_blank(cell) else cell for cell in row] for row in zip(*columns, strict=True))
            rows = (signature.bind(row, {}) for row in cells)
        if rows is not None:
            yield from (self._call(signature.bind_row(row)) for row in rows)
        elif more:
            yield from (self._call(signature.bind(row, {})) for row in zip(*columns, strict=True))
        else:
            for item in items:
                is_own = isinstance(item, Call) and item.task.topic == self.topic and item.members is None
                yield item if is_own else self._call(signature.bind_item(item))

    def attach(self, name: str, *, progress: Progress = True) -> TaskMap[R_co]:
        """Returns the jobs that any process has submitted with `map` under this name. Submits nothing."""
        return TaskMap(self, mapping.attach(self, name, progress))

    def job(self, reference: str) -> TaskHandle[R_co]:
        """Returns the latest run of the job with this `TaskHandle.reference` or `job_id`."""
        bus = self.app.bus
        if match := re.fullmatch(rf"{re.escape(self.topic)}/(\d{{1,9}})/(\d{{1,18}})", reference):
            partition, offset = map(int, match.groups())
            latest = bus.job_at(self.topic, partition, offset).status().latest_run
            return self._handle(bus.job_at(self.topic, partition, latest or offset))
        return self._handle(bus.job_by_id(self.topic, reference))

    async def job_async(self, reference: str) -> TaskHandle[R_co]:
        """Like `job`, without blocking the event loop."""
        return await asyncio.to_thread(self.job, reference)

    def json_schema(self, *, joined: bool = False) -> dict[str, Any]:
        """Returns the JSON Schema (draft 2020-12) of one job's payload, as it is encoded on the bus. Needs no bus.

        With `joined`, it also accepts the jobs of `join`, which lack the first argument.
        """
        return self._signature.json_schema(joined)

    def __reduce__(self) -> str:
        """Like a function, it is passed to a process pool by name."""
        return self.function.__qualname__

    def __repr__(self) -> str:
        return f"Task({self.name}@{self.version})"
