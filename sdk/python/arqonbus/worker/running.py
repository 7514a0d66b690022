"""One executor and what runs its calls, from the first lease until the last job ends."""

from __future__ import annotations

import asyncio
import os
import threading
from collections.abc import Callable
from concurrent import futures
from contextlib import AbstractContextManager, nullcontext
from contextvars import Context
from functools import partial

from .. import _core
from ..errors import TimedOut
from ..hardware.silence import serve_hook
from ..runtime.connection import Connection, logger
from ..runtime.context import current
from ..runtime.signals import is_main_thread, stop_handlers
from ..runtime.waiting import Wait, blocking, run_blocking
from ..values.event import seconds
from . import background, patches
from .current_job import running_workers
from .loop_calls import LoopCalls
from .subscription import ServedQueue
from .thread_pool import ThreadPool, Work, run_calls
from .turns import Turns

LEASE = 30.0
CANCEL_SECONDS = 1.0
"""How long the `async` tasks that outlast the drain have to clean up."""


class Run:
    """Serves the topics of one operator, or all tasks of a process."""

    closes_last = True
    """Workers need the registration until their pulses are closed."""

    has_drain_limit = True
    """Whether a stop cuts the running jobs off. A process that only retires lets them finish."""
    is_closed = False

    loop_calls: LoopCalls
    """Set by `start`, if it is given a loop."""

    def __init__(self, connection: Connection, shared_slot_count: int | None = None, *, is_background: bool) -> None:
        """A stuck handler ends the process, unless the run `is_background`: it may then be unattended."""
        # `dictConfig` disables all existing loggers by default.
        logger.disabled = False
        self.connection = connection
        self.client = connection.core
        """It stays usable for the jobs that drain while the connection closes."""
        self.executor = _core.Executor(self.client, shared_slot_count, not is_background)
        self.process = os.getpid()
        self.queues: dict[str, ServedQueue] = {}
        self.call_count = 0
        """Changes whenever a thread starts a call."""
        self._is_background = is_background
        self._thread_lane = self.executor.lane()
        self._loop_lane: _core.Lane | None = None
        self._supervisor: threading.Thread | None = None
        self._failure: BaseException | None = None
        patches.install()
        running_workers.add(self)
        connection.resources.add(self)

    async def serve(self, wait: Wait, queue: ServedQueue, presence: _core.Presence, drain: float) -> None:
        """Starts leasing the jobs of `queue`. They run after `start`."""
        default = queue.default
        options, registration = default.options, default.registration
        if default.is_async and self._loop_lane is None:
            # The loop of tasks is not the caller's, so one of them may block the others.
            self._loop_lane = self.executor.lane("an async task blocks the event loop" if wait is blocking else None)
        serving = self.executor.serve(
            queue.topic,
            presence,
            self._loop_lane if default.is_async and self._loop_lane else self._thread_lane,
            group=default.group,
            parallelism=1 if default.is_exclusive else registration.slot_count,
            lease=seconds(options.get("lease", LEASE)),
            replays=default.replays,
            labels=[*registration.labels, *options.get("labels", ())],
            schemas=queue.declared_schemas(),
            handler=default.settings(""),
            other_handlers=[it.settings(schema) for schema, it in queue.by_schema.items() if it is not default],
            batch_size=default.batch_size or 1,
            linger=default.linger,
            drain=drain,
            provenance=registration.provenance,
            silence=serve_hook(queue.topic, options.get("silence")),
            in_turns=queue.share is not None,
        )
        queue.core, queue.presence = await wait(serving), presence
        self.queues[queue.topic] = queue

    def start(
        self, loop: Callable[[], asyncio.AbstractEventLoop] | None = None, context: Context | None = None
    ) -> None:
        """Begins to run calls. Those of `async` functions run on `loop()`, with a copy of `context`."""
        if self._loop_lane is not None and loop is not None:
            self.loop_calls = LoopCalls(self, loop(), context or Context())
            self.loop_calls.loop.call_soon_threadsafe(self.loop_calls.take_from, self._loop_lane)
        plain = [it for it in self.queues.values() if it.share is None and not it.default.is_async]
        slot_count = sum(registration.slot_count for registration in {it.default.registration for it in plain})
        ThreadPool(self, self._take, slot_count).grow()
        for turns in Turns.of(self, self.queues.values()):
            ThreadPool(self, turns.take, turns.slot_count).grow()

    def _take(self, timeout: float) -> Work | None:
        lane = self._thread_lane
        while lane.ready(timeout).wait():
            if (call := lane.take()) is not None:
                return partial(run_calls, self, call, lane)
        return None

    def supervise(self, close: Callable[[], None]) -> None:
        """Calls `close` in a thread of its own once the run has stopped. It replaces equivalent older runs."""

        def await_end() -> None:
            try:
                while self.executor.next_probe().wait():
                    pass
                if (fatal_error := self.executor.fatal_error) is not None:
                    self.fail(fatal_error)
            finally:
                background.leave(self)
                close()

        background.enter(self)
        self._supervisor = threading.Thread(target=await_end, name="arqonbus-operator", daemon=True)
        self._supervisor.start()

    def join(self) -> bool:
        """Waits for the end of a supervised run, and returns whether it has. A handler cannot wait for that."""
        if self._supervisor is None or current.get():
            return False
        self._supervisor.join()
        return True

    def fail(self, problem: BaseException) -> None:
        """Stops after a fatal error. Running jobs may finish."""
        self._failure = self._failure or problem
        if self._is_background:
            # Log it: in the background, `check` may never be called.
            logger.error("the operator is stopping after an error: %r", problem)
        self.executor.stop()

    async def close(self, wait: Wait) -> None:
        """Returns the remaining jobs to their queues, and deregisters."""
        self.executor.end_drain()
        try:
            await wait(self.executor.finish())
        finally:
            self.is_closed = True
            self.executor.disarm()
            running_workers.discard(self)
            self.connection.resources.discard(self)

    def close_with_loop(self) -> None:
        """`close`, for another thread than that of the event loop. It also cancels the `async` calls."""
        run_blocking(self.close(blocking))
        if hasattr(self, "loop_calls") and not (calls := self.loop_calls).is_idle:
            futures.wait([asyncio.run_coroutine_threadsafe(calls.cancel(), calls.loop)], CANCEL_SECONDS)

    def _close_operation(self) -> _core.Pending[None]:
        """What closing the client waits for. Running jobs may finish, as after Ctrl-C."""
        return self.executor.finish()

    @property
    def failure(self) -> BaseException | None:
        """The error that has stopped the run."""
        return self._failure or self.executor.fatal_error

    def check(self) -> None:
        """Raises the error that ended the run, unless it was stopped on request."""
        if (failure := self.failure) is not None:
            raise failure
        if self.executor.is_stuck:
            raise TimedOut("a handler is still running after its job_timeout; restart this process", "TIMED_OUT")

    def signals(self, is_wanted: bool, total_before: int) -> AbstractContextManager[None]:
        """Inside this block SIGINT and SIGTERM stop the run, if `is_wanted` and this is the main thread."""
        return stop_handlers.stopping(self.executor, total_before) if is_wanted and is_main_thread() else nullcontext()
