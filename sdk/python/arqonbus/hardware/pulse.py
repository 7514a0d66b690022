"""A pulse: one use of the hardware behind an exclusive queue."""

from __future__ import annotations

import math
import sys
import threading
import time
from types import TracebackType
from typing import Self, TypedDict

from .. import _core
from ..errors import BusError, Invalid
from ..runtime.dispatcher import outcome
from ..runtime.process import guard_exit
from ..values.event import Seconds
from ..values.event import seconds as seconds_of
from .silence import SilenceHook, serve_hook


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
    silence: SilenceHook
    """Switches off what this pulse has started, and raises if it cannot. Prefer the gateway's hook
    (`SubscribeOptions.silence`), which also closes the pulses of a gateway that was killed.

    It runs in another thread as soon as the pulse is interrupted. Since the block can still start the hardware then, it
    also runs after an interrupted or failed block. If that call fails, it is retried and the queue starts no job.
    """
    repeatable: bool
    """Whether the job may fire again after a fault. Default: whether its payload has `"repeatable": true`."""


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

    A block that ends normally confirms that the hardware is off. After any exception, even `PulseInterrupted`, only a
    silence hook does. With a hook, that also applies to a block that was interrupted and did not notice.
    """

    _pulse: _core.Pulse

    def __init__(self, job: _core.Job, options: FireOptions) -> None:
        """Use `job.fire`."""
        if unknown := options.keys() - FireOptions.__optional_keys__:
            raise TypeError(f"fire() got an unexpected keyword argument {min(unknown)!r}")
        self._runs = int(_amount("runs", options.get("runs", 1)))
        self._joules = _amount("joules", options.get("joules", 0.0))
        worst_case = self._runs, self._joules, _amount("seconds", seconds_of(options.get("seconds", 0.0)))
        silence = serve_hook(job.event.topic, options.get("silence"))
        self._request = job.fire(worst_case, options.get("repeatable", _is_repeatable(job.event)), silence)
        self._used: tuple[int, float, float | None] | None = None
        self._is_abandoned = self._has_seen_rig_lost = False
        guard_exit()

    @property
    def interrupted(self) -> bool:
        """Whether the hardware must be silenced: after an emergency stop, a lost lease, or the reserved time."""
        return self._pulse.interruption is not None

    @property
    def holds_rig(self) -> bool:
        """Whether the block may still touch the device. If not, as after a freeze, another gateway may be using it.

        A block that has read `False` is assumed to leave the device alone, so its end confirms nothing.
        """
        self._has_seen_rig_lost |= not self._pulse.holds_rig
        return not self._has_seen_rig_lost

    def check(self) -> None:
        """Raises `PulseInterrupted` if the pulse is interrupted."""
        if cause := self._pulse.interruption:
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
        self._pulse.abandon()

    def _begin(self, fired: _core.Pulse | tuple[str, str, float | None]) -> None:
        if isinstance(fired, tuple):
            refused = PulseRefused(fired[0], fired[1], fired[2] is not None)
            refused.retry_in = fired[2]
            raise refused
        if not fired.has_hook:
            # Only the block can switch the hardware off, so the interpreter must not exit while it runs uninterrupted.
            threading.Thread(target=fired.interrupted(math.inf).wait, name="arqonbus-pulse", daemon=False).start()
        self._pulse, self._started = fired, time.monotonic()
        self._outer_error = sys.exception()
        fired.enter()

    def _leave(self, error: BaseException | None) -> _core.Pending[str | None]:
        used = None
        if self._used is not None:
            runs, joules, seconds = self._used
            used = runs, joules, time.monotonic() - self._started if seconds is None else seconds
        return self._pulse.leave(used, self._failure(error))

    def _failure(self, error: BaseException | None) -> str | None:
        """Why the block may have left the hardware on. Even a cancellation or Ctrl-C can cut a `finally` clause short."""
        if isinstance(error, PulseInterrupted) and self.interrupted:
            # It may have replaced an error of the device.
            error = error.__cause__ or (None if error.__context__ is self._outer_error else error.__context__)
            if error is None:
                return self._pulse.interruption
        if error is not None:
            # The message may contain job data.
            return f"its handler raised {type(error).__name__}"
        return "its gateway lost the rig" if self._has_seen_rig_lost else None

    def _conclude(self, error: BaseException | None, hook_error: str | None) -> None:
        """Raises `PulseInterrupted` unless the pulse was complete, or the block's own exception says what happened."""
        if self._is_abandoned or not isinstance(error, Exception | None):
            return
        # After an interruption, an exception is most likely an effect of `silence`.
        cause = self._pulse.interruption or (str(error) if isinstance(error, DeviceUnavailable) else None)
        if hook_error is not None:
            cause = f"{cause or repr(error)}; the hardware may still be on: {hook_error}"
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
        self._conclude(error, self._leave(error).wait())


class AsyncPulse(PulseBase):
    """The asyncio version of `Pulse`, for `async with`. `silence` runs in a thread, even if the loop is blocked."""

    async def wait(self, seconds: Seconds) -> None:
        """See `Pulse.wait`."""
        await outcome(self._pulse.interrupted(seconds_of(seconds)))
        self.check()

    async def __aenter__(self) -> Self:
        self._begin(await outcome(self._request))
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None
    ) -> None:
        self._conclude(error, await outcome(self._leave(error)))
