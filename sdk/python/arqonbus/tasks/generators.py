"""Runs a generator task to its end. Each item goes to the job's readers at once, and all of them into its result."""

from __future__ import annotations

import inspect
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Generator, Iterator
from contextlib import aclosing, closing
from typing import Any, NamedTuple

from .._core import NewEvent
from ..errors import Invalid
from ..runtime.context import current
from ..worker.job import Execution, Retry
from .around import Function, ResultDiscarded, late_end
from .signature import Signature


class Encoded(NamedTuple):
    """What a call returns if its result is ready to be stored."""

    result: NewEvent


class Collector:
    def __init__(self, signature: Signature, fail: Callable[[Execution, Invalid], NewEvent | Retry]) -> None:
        self._signature, self._fail = signature, fail

    def wrap(self, function: Function) -> Function:
        """A decorator may have consumed the generator, so only one that is returned counts."""

        def call(*args: Any, **kwargs: Any) -> Any:
            return self._collected(function(*args, **kwargs))

        async def call_async(*args: Any, **kwargs: Any) -> Any:
            value = function(*args, **kwargs)
            value = self._collected(await value if inspect.iscoroutine(value) else value)
            return await value if inspect.iscoroutine(value) else value

        return call_async if inspect.isasyncgenfunction(function) or inspect.iscoroutinefunction(function) else call

    def _collected(self, value: Any) -> Any:
        if isinstance(value, Iterator):
            return self._collect(current.get()[0], value if isinstance(value, Generator) else (item for item in value))
        if isinstance(value, AsyncIterator):
            items = value if isinstance(value, AsyncGenerator) else (item async for item in value)
            return self._collect_async(current.get()[0], items)
        return value

    def _collect(self, execution: Execution, items: Generator[Any, Any, Any]) -> Encoded:
        with closing(items):
            while True:
                try:
                    item = next(items)
                except StopIteration as end:
                    returned = end.value
                    break
                self._add(execution, item)
        if returned is not None:
            message = "result: that of a generator is the list of its items, so it cannot return a value or hand over"
            problem = Invalid(message, "INVALID", field="result")
            raise ResultDiscarded(self._fail(execution, problem), problem)
        return _result(execution)

    async def _collect_async(self, execution: Execution, items: AsyncGenerator[Any, Any]) -> Encoded:
        async with aclosing(items):
            async for item in items:
                self._add(execution, item)
        return _result(execution)

    def _add(self, execution: Execution, item: Any) -> None:
        """Closes the generator once its job is cancelled, or has timed out."""
        if (end := late_end(execution)) is not None:
            raise ResultDiscarded(end, end)
        try:
            execution.job.item(self._signature.encode_item(item))
        except Invalid as problem:
            raise ResultDiscarded(self._fail(execution, problem), problem) from problem


def _result(execution: Execution) -> Encoded:
    if (result := execution.job.items_result()) is None:
        raise ResultDiscarded(end := Retry(reason="the job has ended"), end)
    return Encoded(result)
