"""A function that `App.step` has decorated. The executor decides whether a call runs; this encodes and calls."""

from __future__ import annotations

import asyncio
import functools
import inspect
import json
import sys
import zlib
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from types import CodeType, FrameType
from typing import Any, NamedTuple

from .. import _core
from ..errors import BusError, Invalid
from ..runtime.context import RunningStep, running_step
from ..runtime.dispatcher import outcome
from ..runtime.locks import cached_property
from ..runtime.waiting import Wait, blocking, run_blocking
from ..values import codec
from ..worker.current_job import current_execution
from ..worker.invocation import Invocation
from ..worker.job import Execution, NoJob
from . import setups, step_failures
from .reach import digest_of
from .signature import SORTED_JSON, Signature
from .task import NAME

Site = tuple[str, int, int, bool, bool]
"""Where a step is called: the function, a digest of its code, the line in it, whether that is the task's own flow, and
whether it is handling an exception."""

NAME_SIZE_MAX = 128
STEP_ATTRIBUTE = "_arqonbus_step"
TASK_ROOTS = (Invocation.run.__code__, Invocation.run_async.__code__)
LOOP_CALLBACK = asyncio.Handle._run.__code__
MUST_RUN = object()
IMMUTABLE_TYPES = frozenset({str, bytes, int, float, bool, type(None)})

_previous_call = ContextVar("previous_call", default=b"")
"""The scope of the latest call in this thread or coroutine."""


class Begun(NamedTuple):
    call: _core.StepCall
    mutable: dict[str, tuple[Any, bytes]]
    """The arguments that the function could change, each with its JSON."""


class Step:
    def __init__(self, function: Callable[..., Any], name: str | None, replay_safe: bool) -> None:
        if not callable(function):
            raise Invalid(f"{function!r} is not a function; pass options by keyword", "INVALID", field="function")
        if not isinstance(replay_safe, bool):
            raise Invalid(f"replay_safe is {replay_safe!r}; expected True or False", "INVALID", field="replay_safe")
        self.function, self.replay_safe = function, replay_safe
        self.name = name or getattr(function, "__name__", "")
        if not NAME.fullmatch(self.name) or len(self.name) > NAME_SIZE_MAX:
            advice = f"pass name= with up to {NAME_SIZE_MAX} ASCII letters, digits, '.', '-' and '_'"
            raise Invalid(f"name is {self.name!r}; {advice}", "INVALID", field="name")
        if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
            message = f"{self.name} is a generator, but a step has one result; return a list"
            raise Invalid(message, "INVALID", field=self.name)

    @cached_property
    def _signature(self) -> Signature:
        return Signature(self.name, self.function, False)

    @cached_property
    def _code(self) -> str:
        return digest_of(self.function)

    def declare(self) -> tuple[str, str, bool]:
        """Its name, code and safety. A worker calls this before its first job, which might fill a cache."""
        self._signature, self._code = Signature(self.name, self.function, False), digest_of(self.function)
        return self.name, self._code, self.replay_safe

    def wrapper(self) -> Callable[..., Any]:
        """What the application calls."""

        def call(*args: Any, **kwargs: Any) -> Any:
            if (execution := self._execution()) is None:
                with self._running(None):
                    return self.function(*args, **kwargs)
            begun, value = run_blocking(self._begin(blocking, execution, args, kwargs, sys._getframe(1)))
            if value is not MUST_RUN:
                return value
            try:
                with self._running(begun.call):
                    value = self.function(*args, **kwargs)
            except Exception as problem:
                begun.call.end(True, step_failures.encode(problem), "").wait()
                raise
            return run_blocking(self._end(blocking, begun, value))

        async def call_async(*args: Any, **kwargs: Any) -> Any:
            if (execution := self._execution()) is None:
                with self._running(None):
                    return await self.function(*args, **kwargs)
            begun, value = await self._begin(outcome, execution, args, kwargs, sys._getframe(1))
            if value is not MUST_RUN:
                return value
            try:
                with self._running(begun.call):
                    value = await self.function(*args, **kwargs)
            except Exception as problem:
                await outcome(begun.call.end(True, step_failures.encode(problem), ""))
                raise
            return await self._end(outcome, begun, value)

        wrapper = functools.wraps(self.function)(call_async if inspect.iscoroutinefunction(self.function) else call)
        setattr(wrapper, STEP_ATTRIBUTE, self)
        return wrapper

    def _execution(self) -> Execution | None:
        """`None` where a step is a plain function."""
        if not self.replay_safe and (outer := running_step.get()) and outer.replay_safe:
            message = f"step {self.name} has side effects, so the replay_safe step {outer.name} cannot call it"
            raise Invalid(message, "INVALID", field=self.name)
        try:
            return current_execution(f"step {self.name}", "call it in the task, or in a thread that the task starts")
        except NoJob:
            if setups.is_running():
                return None
            raise

    @contextmanager
    def _running(self, call: _core.StepCall | None) -> Iterator[None]:
        scope = running_step.set(RunningStep(self.name, self.replay_safe, call))
        try:
            yield
        except BaseException as problem:
            # A cancellation or an exit is no outcome.
            if call is not None and not isinstance(problem, Exception):
                call.close()
            raise
        finally:
            running_step.reset(scope)
            if call is not None:
                _previous_call.set(call.scope)

    async def _begin(
        self, wait: Wait, execution: Execution, args: tuple[Any, ...], kwargs: dict[str, Any], caller: FrameType
    ) -> tuple[Begun, Any]:
        """Returns the call, and its result or `MUST_RUN`."""
        signature, outer = self._signature, running_step.get()
        bound = dict(sorted(signature.bind(args, kwargs).items()))
        arguments = signature.encode_exactly(bound)
        site = None
        if not self.replay_safe:
            # The order of a dict may vary between attempts, and is no reason to repeat an effect.
            arguments, site = SORTED_JSON.encode(json.loads(arguments)).encode(), _site_of(caller)
        scopes = outer.call.scope if outer and outer.call else b"", _previous_call.get()
        call = await wait(
            execution.steps.call(self.name, self.replay_safe, self._code, signature.is_void, arguments, *scopes, site)
        )
        _previous_call.set(call.scope)
        value, failure = MUST_RUN, None
        if (stored := call.stored) and stored[1]:
            failure = step_failures.decode(stored[0])
        elif stored:
            # The step's type may have changed since.
            with suppress(Invalid):
                value = signature.decode_result(stored[0])
        if value is MUST_RUN and failure is None:
            mutable = {name: (it, _json_of(it)) for name, it in bound.items() if type(it) not in IMMUTABLE_TYPES}
            return Begun(call, mutable), MUST_RUN if await wait(call.start()) else None
        await wait(call.reuse())
        if failure is not None:
            raise failure
        return Begun(call, {}), value

    async def _end(self, wait: Wait, begun: Begun, value: Any) -> Any:
        """Stores the result, and returns it as a later attempt would get it."""
        call = begun.call
        try:
            for name in (name for name, (argument, before) in begun.mutable.items() if _json_of(argument) != before):
                message = f"the argument `{name}` has changed during the step, which a stored result would not repeat"
                raise Invalid(f"{message}; change a copy, and return that", "INVALID", field=name)
            result = self._signature.encode_result(value, packs=False)
            value = self._signature.decode_result(result.as_event("step.results"))
        except (BusError, TypeError, ValueError) as problem:
            await wait(call.end(False, None, str(problem)))
            raise
        await wait(call.end(False, result, ""))
        return value


def _json_of(argument: object) -> bytes:
    return codec.exact_json(argument)


def _site_of(caller: FrameType) -> Site:
    frame: FrameType | None = caller
    while frame is not None and not any(frame.f_code is root for root in (*TASK_ROOTS, LOOP_CALLBACK)):
        frame = frame.f_back
    is_sequential = frame is not None and frame.f_code is not LOOP_CALLBACK
    code = caller.f_code
    line = caller.f_lineno - code.co_firstlineno
    return code.co_qualname, _checksum(code), line, is_sequential, sys.exception() is not None


@functools.lru_cache(maxsize=1_024)
def _checksum(code: CodeType) -> int:
    return zlib.crc32(code.co_code + code.co_linetable)
