"""The hooks of `App.around`. Each wraps the task's function once, when its worker starts."""

from __future__ import annotations

import asyncio
import inspect
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator
from contextlib import AbstractContextManager, asynccontextmanager, contextmanager
from functools import partial
from typing import Any

from .._core import NewEvent
from ..errors import Invalid
from ..runtime.context import current
from ..worker.current_job import current_job
from ..worker.job import CANCEL_DELAY, Execution, JobMessage, JobOver, Retry, Stopped
from . import django_connections
from .event_loop import entered_on_loop, run_on_loop

Around = Callable[[JobMessage], Iterator[object] | AsyncIterator[object]]
Function = Callable[..., Any]


class ResultDiscarded(JobOver):
    """What a hook sees if the task has returned too late or an invalid result, so that it commits nothing."""

    def __init__(self, end: Retry | NewEvent, reason: object) -> None:
        super().__init__(f"the task's result is discarded: {reason}", "JOB_OVER")
        self.end = end


def late_end(execution: Execution) -> Retry | None:
    """How the job ends if it is too late for a result. The function may have returned early."""
    if execution.is_lost or execution.has_timed_out:
        return Retry(reason="the job was cancelled, timed out or lost its lease")
    return None


def _discarded_end() -> Retry | None:
    """A batch goes on while any of its jobs needs it."""
    if not (unfinished := [execution for execution in current.get() if not execution.has_result]):
        return None
    first = unfinished[0]
    if first.run.queues[first.subscription.topic].core.is_overdue:
        return Stopped()
    return late_end(first) if all(map(late_end, unfinished)) else None


def check_around(hook: Around) -> None:
    if not (inspect.isgeneratorfunction(hook) or inspect.isasyncgenfunction(hook)):
        message = f"around: {hook!r} is no generator function; use `yield` where the task runs, and no other decorator"
        raise Invalid(message, "INVALID", field="around")
    try:
        inspect.signature(hook).bind(None)
    except TypeError:
        raise Invalid(f"around: {hook!r} must take one argument, the job", "INVALID", field="around") from None


def wrapped(function: Function, hooks: Iterable[Around], encode: Function | None = None) -> Function:
    """Returns the function itself if there is no hook. The first hook is the outermost, and `encode` runs inside all."""
    is_async = inspect.iscoroutinefunction(function)
    hooks = list(hooks)
    if django_connections.is_set_up():
        hooks.insert(0, django_connections.around_async_call if is_async else django_connections.around_call)
    if hooks and not is_async:
        function = partial(_call_to_its_end, function)
    if hooks and encode:
        function = partial(_encoded_async if is_async else _encoded, function, encode)
    for hook in reversed(hooks):
        decorate: Any = asynccontextmanager if inspect.isasyncgenfunction(hook) else contextmanager
        function = (_async_within if is_async else _within)(decorate(hook), function)
    return function


def run_returned(coroutine: Awaitable[Any]) -> Any:
    """Awaits the coroutine that a plain function has returned, such as a decorator on an `async` one."""

    async def limited() -> Any:
        return await asyncio.wait_for(coroutine, current.get()[0].deadline + CANCEL_DELAY - time.monotonic())

    return run_on_loop(wrapped(limited, ())())


def _call_to_its_end(function: Function, /, *args: Any, **kwargs: Any) -> Any:
    """A returned coroutine must run inside the hooks."""
    value = function(*args, **kwargs)
    return run_returned(value) if inspect.iscoroutine(value) else value


def _encoded(function: Function, encode: Function, /, *args: Any, **kwargs: Any) -> Any:
    return encode(function(*args, **kwargs))


async def _encoded_async(function: Function, encode: Function, /, *args: Any, **kwargs: Any) -> Any:
    return encode(await function(*args, **kwargs))


def _within(hook: Function, function: Function) -> Function:
    def call(*args: Any, **kwargs: Any) -> Any:
        manager, failure = hook(current_job()), _Failure()
        if isinstance(manager, AbstractContextManager):
            with manager, failure:
                return function(*args, **kwargs)
        else:
            with entered_on_loop(manager) as context, failure:
                return context.run(function, *args, **kwargs)
        raise failure.problem

    return call


def _async_within(hook: Function, function: Function) -> Function:
    async def call(*args: Any, **kwargs: Any) -> Any:
        manager, failure = hook(current_job()), _Failure()
        if isinstance(manager, AbstractContextManager):
            with manager, failure:
                return await function(*args, **kwargs)
        else:
            async with manager:
                with failure:
                    return await function(*args, **kwargs)
        raise failure.problem

    return call


class _Failure:
    """Keeps the function's exception. Its job has no result, so it fails even if a hook swallows that.

    It raises one if the function has returned too late.
    """

    problem: BaseException

    def __enter__(self) -> None:
        pass

    def __exit__(self, _kind: object, problem: BaseException | None, _traceback: object) -> None:
        if problem is not None:
            self.problem = problem
        elif (end := _discarded_end()) is not None:
            self.problem = ResultDiscarded(end, end)
            raise self.problem
