"""A pulse: one use of the hardware behind an exclusive queue."""

from __future__ import annotations

import asyncio
import math
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from inspect import iscoroutinefunction
from types import TracebackType
from typing import Self, TypedDict

from . import _core
from .connection import logger
from .dispatcher import outcome
from .errors import BusError, Invalid
from .event import Seconds
from .event import seconds as seconds_of


class PulseRefused(BusError):
    """The job may not fire, and the hardware must not be started. `code` is the cause, such as `BUDGET_EXCEEDED`."""

    retry_in: float | None = None
    """Seconds after which the job may try again. `None` if it can never fire and should fail."""


class PulseInterrupted(BusError):
    """A pulse had started and did not complete.

    In an operator this fails the attempt: a repeatable job is retried, and any other ends with `EFFECT_UNKNOWN`.
    """


class DeviceUnavailable(Exception):
    """Raise this in a handler if the device is unplugged or busy.

    The job keeps its position and its attempts, and the operator tries again after `retry_in`. Inside a pulse, call
    `abandon` first; otherwise the pulse counts as interrupted.
    """

    def __init__(self, reason: str, retry_in: Seconds = 1.0) -> None:
        super().__init__(reason)
        self.retry_in = _amount("retry_in", seconds_of(retry_in))


class FireOptions(TypedDict, total=False):
    """The worst case of a pulse, which is reserved from the queue's budget, and how to end it early."""

    joules: float
    """Default: 0."""
    seconds: Seconds
    """Also a timeout: the pulse is interrupted after this time. Default: 0, no timeout."""
    runs: int
    """Default: 1."""
    silence: Callable[[], object]
    """Makes the hardware safe. Called at most once, from another thread: as soon as the pulse is interrupted, or when
    an exception leaves the block. It must raise if it fails.

    It can run at any point of the block, even before the line that starts the hardware. So switch the hardware off in
    a `finally` clause too, unless `silence` also prevents a later start.
    """
    repeatable: bool
    """Whether the job may fire again after a fault. Default: whether its payload has `"repeatable": true`."""


_unsilenced: dict[str, list[_core.Pulse]] = {}
"""By queue, the pulses whose `silence` failed. This process confirms no emergency stop while they are open."""


def _amount(field: str, value: float) -> float:
    if not 0 <= value < math.inf:
        raise Invalid(f"{field} is {value}, it must be finite and not negative", "INVALID", field=field)
    return value


def _is_repeatable(event: _core.Event) -> bool:
    try:
        payload = event.json()
    except (ValueError, RecursionError):
        return False
    return isinstance(payload, dict) and payload.get("repeatable") is True


class PulseBase:
    """What `Pulse` and `AsyncPulse` share.

    The pulse ends when the block was left and `silence` has returned, in either order. Only then may the next job
    start, and an emergency stop is confirmed.
    """

    _pulse: _core.Pulse

    def __init__(self, job: _core.Job, options: FireOptions) -> None:
        """Use `job.fire`."""
        if unknown := options.keys() - FireOptions.__optional_keys__:
            raise TypeError(f"fire() got an unexpected keyword argument {min(unknown)!r}")
        self._silence = options.get("silence")
        if self._silence is not None and (iscoroutinefunction(self._silence) or not callable(self._silence)):
            raise Invalid("silence must be a plain function, since it runs in a thread", "INVALID", field="silence")
        self._runs = int(_amount("runs", options.get("runs", 1)))
        self._joules = _amount("joules", options.get("joules", 0.0))
        worst_case = self._runs, self._joules, _amount("seconds", seconds_of(options.get("seconds", 0.0)))
        self._request = job.fire(worst_case, options.get("repeatable", _is_repeatable(job.event)))
        self._topic = job.event.topic
        self._used: tuple[int, float, float | None] | None = None
        self._interruption: str | None = None
        self._silence_error: BaseException | None = None
        self._is_abandoned = self._has_failed = self._has_left = False
        self._watched: Future[None] = Future()

    @property
    def interrupted(self) -> bool:
        """Whether the hardware must be silenced: after an emergency stop, a lost lease, or the reserved time."""
        return self._cause() is not None

    def check(self) -> None:
        """Raises `PulseInterrupted` if the pulse is interrupted."""
        if cause := self._cause():
            raise PulseInterrupted(cause, "PULSE_INTERRUPTED")

    def used(self, *, joules: float | None = None, seconds: Seconds | None = None, runs: int | None = None) -> None:
        """States the actual cost, which replaces the worst case in the budget. The last call counts.

        `seconds` defaults to the duration of the pulse, and the others to their worst case.
        """
        self._used = (
            self._runs if runs is None else int(_amount("runs", runs)),
            self._joules if joules is None else _amount("joules", joules),
            None if seconds is None else _amount("seconds", seconds_of(seconds)),
        )

    def abandon(self) -> None:
        """States that the hardware certainly never started. The pulse costs nothing, and the job may fire later."""
        self._is_abandoned = True

    def _cause(self) -> str | None:
        return self._interruption if self._has_left else self._pulse.interruption

    def _begin(self, fired: _core.Pulse | tuple[str, str, float | None]) -> None:
        if isinstance(fired, tuple):
            refused = PulseRefused(fired[0], fired[1], fired[2] is not None)
            refused.retry_in = fired[2]
            raise refused
        self._pulse, self._started = fired, time.monotonic()
        # A running future cannot be cancelled by a task that waits for it.
        self._watched.set_running_or_notify_cancel()
        try:
            # Not a daemon thread: the interpreter must not exit in the middle of `silence`.
            threading.Thread(target=self._watch, name="arqonbus-pulse", daemon=False).start()
        except RuntimeError:
            fired.abandon()
            raise

    def _watch(self) -> None:
        try:
            cause = self._pulse.interrupted(math.inf).wait()
            self._interruption = self._interruption or cause
            if self._silence is not None and not self._is_abandoned and (self._interruption or self._has_failed):
                self._silence()
        except BaseException as problem:  # noqa: BLE001 - user code may raise anything
            self._silence_error = problem
            logger.critical("%s: CANNOT SILENCE THE HARDWARE, it may still be on", self._topic, exc_info=problem)
        finally:
            self._watched.set_result(None)

    def _leave(self, error: BaseException | None) -> Future[None]:
        """Returns a future that is done when the pulse has ended."""
        if cause := self._pulse.interruption:
            self._interruption = cause
        self._has_failed = error is not None
        self._has_left = True
        self._pulse.leave()
        ended: Future[None] = Future()
        ended.set_running_or_notify_cancel()

        def end(_: Future[None]) -> None:
            try:
                self._end()
            finally:
                ended.set_result(None)

        self._watched.add_done_callback(end)
        return ended

    def _end(self) -> None:
        if self._is_abandoned:
            self._pulse.abandon()
        elif self._silence_error is not None:
            _unsilenced.setdefault(self._topic, []).append(self._pulse)
        else:
            # The same hardware is silent now, whatever an earlier pulse left on.
            for earlier in _unsilenced.pop(self._topic, []):
                earlier.end(None)
            if self._used is None:
                return self._pulse.end(None)
            runs, joules, seconds = self._used
            self._pulse.end((runs, joules, time.monotonic() - self._started if seconds is None else seconds))

    def _conclude(self, error: BaseException | None) -> None:
        """Raises `PulseInterrupted` unless the pulse was complete, or the block's own exception says what happened."""
        if self._is_abandoned or not isinstance(error, Exception | None):
            return
        # After an interruption, an exception is most likely an effect of `silence`.
        cause = self._interruption or (str(error) if isinstance(error, DeviceUnavailable) else None)
        if self._silence_error is not None:
            cause = f"{cause or repr(error)}; the hardware may still be on: silence raised {self._silence_error!r}"
        elif isinstance(error, PulseInterrupted):
            return
        if cause is not None:
            raise PulseInterrupted(cause, "PULSE_INTERRUPTED") from error


class Pulse(PulseBase):
    """Permission to use the hardware inside a `with` block.

    Entering raises `PulseRefused` if the job may not fire. Leaving raises `PulseInterrupted` if the pulse was
    interrupted, even if the block did not notice. Any thread may use it in between.
    """

    def wait(self, seconds: Seconds) -> None:
        """Sleeps, but raises `PulseInterrupted` as soon as the pulse is interrupted."""
        self._pulse.interrupted(seconds_of(seconds)).wait()
        self.check()

    def __enter__(self) -> Self:
        self._begin(self._request.wait())
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        self._leave(error).result()
        self._conclude(error)


class AsyncPulse(PulseBase):
    """The asyncio version of `Pulse`, for `async with`. `silence` runs in a thread, even if the loop is blocked."""

    async def wait(self, seconds: Seconds) -> None:
        await outcome(self._pulse.interrupted(seconds_of(seconds)))
        self.check()

    async def __aenter__(self) -> Self:
        self._begin(await outcome(self._request))
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None
    ) -> None:
        await asyncio.wrap_future(self._leave(error))
        self._conclude(error)
