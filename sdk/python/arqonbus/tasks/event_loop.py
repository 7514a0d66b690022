"""The event loop of a process's `async` tasks and hooks. There is one, so that they can share clients and locks."""

from __future__ import annotations

import asyncio
import os
import threading
import traceback
from collections.abc import Awaitable, Iterator
from concurrent import futures
from contextlib import AbstractAsyncContextManager, contextmanager
from contextvars import Context, copy_context
from typing import Any, TypeVar

from ..runtime.connection import logger
from ..runtime.context import current
from ..runtime.locks import new_lock
from ..runtime.threads import set_origin

T = TypeVar("T")

_loops: dict[int, asyncio.AbstractEventLoop] = {}
_lock = new_lock()


def event_loop() -> asyncio.AbstractEventLoop:
    """Runs in a thread of its own, from its first use."""
    with _lock:
        if (process := os.getpid()) not in _loops:
            _loops[process] = asyncio.new_event_loop()
            threading.Thread(target=_run, args=(_loops[process],), name="arqonbus-tasks", daemon=True).start()
        return _loops[process]


def _run(loop: asyncio.AbstractEventLoop) -> None:
    # The first use may be by a replayed job, whose limits must not apply to the others.
    set_origin(threading.current_thread(), None)
    process = os.getpid()
    while os.getpid() == process:
        try:
            loop.run_forever()
        except (SystemExit, KeyboardInterrupt) as problem:
            _fail_job_of(problem)


def _fail_job_of(problem: BaseException) -> None:
    """asyncio lets an exit end the loop. Only the traceback shows which subtask or callback has raised it."""
    owners = (frame.f_locals.get("self") for frame, _ in traceback.walk_tb(problem.__traceback__))
    handle: Any = next((owner for owner in owners if isinstance(owner, asyncio.Handle)), None)
    executions = () if handle is None else handle._context.get(current, ())
    if executions and (first := executions[0]).subscription.is_async and not first.has_returned:
        first.run.loop_calls.abort(first, problem)
    else:
        logger.error("an asyncio task or callback raised %s; the event loop goes on", type(problem).__name__)


def run_on_loop(awaitable: Awaitable[T]) -> T:
    """Blocks this thread until the loop has awaited it."""
    return _start(awaitable).result()


@contextmanager
def entered_on_loop(manager: AbstractAsyncContextManager[object]) -> Iterator[Context]:
    """An `async with` for a thread. Yields the context variables that the manager has set.

    One asyncio task enters and exits the manager, as task groups require.
    """
    entered: futures.Future[Context] = futures.Future()
    ended: futures.Future[BaseException | None] = futures.Future()
    ended.set_running_or_notify_cancel()

    async def hold() -> None:
        async with manager:
            entered.set_result(copy_context())
            if (problem := await asyncio.wrap_future(ended)) is not None:
                raise problem

    held = _start(hold())
    failure = None
    try:
        either: list[futures.Future[Any]] = [entered, held]
        futures.wait(either, return_when=futures.FIRST_COMPLETED)
        if entered.done():
            yield entered.result()
    except BaseException as problem:  # noqa: BLE001 - `held` raises it, unless the manager handles it
        failure = problem
    ended.set_result(failure)
    held.result()


def _start(awaitable: Awaitable[T]) -> futures.Future[T]:
    outcome: futures.Future[T] = futures.Future()

    async def settle() -> None:
        try:
            outcome.set_result(await awaitable)
        except BaseException as problem:  # noqa: BLE001 - `SystemExit` would end the loop of all tasks
            outcome.set_exception(problem)

    started = asyncio.run_coroutine_threadsafe(settle(), event_loop())
    # The loop has only weak references to its tasks.
    outcome.add_done_callback(lambda _: started)
    return outcome
