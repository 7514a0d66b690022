"""The job passed to a handler, and publication of its single result."""

from __future__ import annotations

import json
import math
import time
import traceback
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Self, TypeVar, Unpack, cast, overload
from uuid import UUID, uuid4

from .. import _core
from ..client.call_log import CallLog
from ..client.reports import JobProgress, Reporting, encodable
from ..client.sends import Sends
from ..client.steps import decode as decode_stored
from ..errors import EXCEPTION_HEADER, TRACEBACK_HEADER, BusError, Invalid, LeaseLost
from ..hardware.pulse import AsyncPulse, DeviceUnavailable, FireOptions, Pulse, PulseInterrupted, PulseRefused
from ..runtime import threads
from ..runtime.connection import WARNING_INTERVAL, logger
from ..runtime.context import current, running_step
from ..runtime.dispatcher import outcome
from ..runtime.effects import Replay
from ..runtime.locks import cached_property
from ..runtime.waiting import Wait, blocking, run_blocking
from ..values import arrays, codec, typed
from ..values.event import EventOptions, JobOptions, Payload, Seconds, new_event, result_event, seconds
from . import checkpoints
from .logs import handler_frames, log_failure, log_raised
from .offline import OfflineJob

if TYPE_CHECKING:
    from ..capacity.claims import Claim
    from ..sweeps.base import SweepBase
    from .running import Run
    from .subprocesses import Subprocesses
    from .subscription import Subscription

T = TypeVar("T")

CANCEL_DELAY = 0.1
"""Seconds after a job's timeout by which it has its error result, so that its handler can be cancelled."""
ERROR_TEXT_MAX = 1_000
TRACEBACK_SIZE_MAX = 16 << 10
"""In bytes; a longer traceback loses its middle."""
REPLAY_STEP_HEADER = "arqonbus-replay-step"
NOT_REPLAY_SAFE = "the handler is not replay_safe, so the job was not run; use `arqon replay start --allow-effects`"
REPLAY_SAFE_UNDECLARED = (
    "replay_safe is not declared for this handler, so the job was not run; pass replay_safe=True if it has no external "
    "side effects, or use `arqon replay start --allow-effects`"
)
REFUSAL_HEADERS = {
    NOT_REPLAY_SAFE: {"arqonbus-replay-refused": "unsafe"},
    REPLAY_SAFE_UNDECLARED: {"arqonbus-replay-refused": "undeclared"},
}
"""By rejection. They tell a pipeline replay that the job was not run."""


class Retry(Exception):
    """Raise this in a handler to retry the job after `delay`, or by default after an increasing backoff."""

    def __init__(self, delay: Seconds | None = None, reason: str = "") -> None:
        super().__init__(reason or "its handler requested a retry")
        self.delay = None if delay is None else seconds(delay)

    def __reduce__(self) -> tuple[object, ...]:
        return type(self), (self.delay, str(self))

    def _end(self, attempt: _core.Attempt) -> None:
        attempt.retry(self.delay, encodable(self))


class Unstarted(Retry):
    """Returns a job to the queue without using an attempt."""

    def _end(self, attempt: _core.Attempt) -> None:
        attempt.postpone(self.delay or 0.0)


class Stopped(Retry):
    """The worker has interrupted a handler: it cancelled an `async` one, or ended its subprocesses."""

    def __init__(self, delay: Seconds | None = None, reason: str = "its operator stopped") -> None:
        super().__init__(delay, reason)

    def _end(self, attempt: _core.Attempt) -> None:
        attempt.stop()


class NoJob(BusError):
    """A result was published, or `current_job()` was called, outside a job's handler."""


class JobOver(BusError):
    """It is too late to publish a result: the handler has ended, or another worker has the job."""


def read(event: _core.Event, is_exclusive: bool = False) -> dict[str, Any]:
    """Decodes a job's payload. Raises `ValueError` if it is no JSON object or array."""
    try:
        content = event.payload
        encoding = "utf-8" if content[:2] == b'{"' else json.detect_encoding(content)
        text = content.decode(encoding, "surrogatepass")
        payload = _with_tags(text, is_exclusive) if codec.has_tags(content) else DECODER.decode(text)
    except (ValueError, RecursionError) as problem:
        reason = f"JSON: {problem}"
    else:
        if isinstance(payload, dict):
            return payload
        reason = "a JSON object"
    if "arqonbus-dtype" in event.headers:
        return {"array": event.array()}
    raise ValueError(f"the job's payload is not {reason}")


def _with_tags(text: str, is_exclusive: bool) -> Any:
    payload = json.loads(text, parse_constant=_reject_constant, object_hook=_finite if is_exclusive else codec.untagged)
    # The SDK writes no whole payload with these tags, so the object is the submitter's own.
    is_own = isinstance(payload, bytes | float) or arrays.is_array(payload)
    return DECODER.decode(text) if is_own else payload


def _reject_constant(name: str) -> None:
    raise ValueError(f"{name} is not a valid JSON number")


def _finite(members: dict[str, Any]) -> Any:
    """NaN passes every range check, so it must not reach hardware."""
    value = codec.untagged(members)
    if isinstance(value, float):
        raise ValueError(f"{value} is not allowed on an exclusive queue")  # noqa: TRY004
    return value


DECODER = json.JSONDecoder(parse_constant=_reject_constant)


class Execution:
    """The state of one job while its handler runs."""

    subprocesses: Subprocesses | None = None
    sends: Sends | None = None
    """Set once the handler has used `send`. The jobs of a batch share it."""
    has_returned = False
    """Set on the first job of a call once the handler has ended. Tasks that it created may still have its context."""
    tests_effects = False
    """Whether the handler has asked if its job is replayed."""
    has_seen_stop = False
    """Whether `is_stopping` has told the handler that it will be cut off."""
    _receipt: _core.Receipt | None = None
    _has_published = False
    """Whether the handler has tried to publish a result."""
    _calls: CallLog | None = None
    _steps: _core.Steps | None = None

    def __init__(self, run: Run, subscription: Subscription, job: _core.Attempt, claim: Claim | None) -> None:
        self.run = run
        self.subscription = subscription
        self.job = job
        self.claim = claim
        self.deadline = time.monotonic() + subscription.job_timeout
        self.sweeps: list[SweepBase] = []
        """The sweeps that the handler has started."""
        if subscription.replay_safe is False:
            self.calls.is_unsafe = True

    def rejection(self) -> str:
        """Why the job must not reach the handler, or empty."""
        subscription, job = self.subscription, self.job
        if not subscription.replay_safe and (replay := job.replay) and not Replay(*replay).effects:
            return REPLAY_SAFE_UNDECLARED if subscription.replay_safe is None else NOT_REPLAY_SAFE
        if (schemas := subscription.schemas) and (schema := job.event.schema) and schema not in schemas:
            return f"the job has schema {schema}, but this operator expects {' or '.join(schemas)}"
        if subscription.reads_payloads:
            try:
                vars(self)["payload"] = read(job.event, subscription.is_exclusive)
            except ValueError as problem:
                return str(problem)
        return ""

    @cached_property
    def payload(self) -> dict[str, Any]:
        return read(self.job.event, self.subscription.is_exclusive)

    def __repr__(self) -> str:
        event = self.job.event
        return f"{event.topic}/{event.partition}/{event.offset}"

    @property
    def calls(self) -> CallLog:
        """Created on first use, since most jobs make no side call."""
        return self._calls or cast(CallLog, vars(self).setdefault("_calls", CallLog()))

    @property
    def steps(self) -> _core.Steps:
        """Created on first use, too."""
        if self.subscription.batch_size:
            message = "a batch cannot record steps or checkpoints, which belong to one job"
            raise Invalid(message, "INVALID", field="step")
        self._steps = self._steps or self.job.steps()
        return self._steps

    def check_steps(self) -> None:
        """Raises if a step has failed the job, although the handler has caught that."""
        if self._steps is not None:
            self._steps.check()

    def _record_calls(self) -> None:
        if self._calls is not None:
            self.job.set_calls(self._calls.header(self.tests_effects))

    @property
    def has_timed_out(self) -> bool:
        """Whether the handler has exceeded its timeout."""
        return time.monotonic() > self.deadline

    @property
    def interruption(self) -> BaseException | None:
        """Why the worker has ended the running handler's subprocesses, if it has."""
        return None if (started := self.subprocesses) is None else started.interruption

    @property
    def is_lost(self) -> bool:
        return self.job.is_lost or (self.subprocesses is not None and self.interruption is not None)

    @property
    def has_result(self) -> bool:
        return self._receipt is not None

    @property
    def captures_calls(self) -> bool:
        """Whether its handover and side calls are only described. A pipeline replay runs or compares them itself."""
        replay = self.job.replay
        return replay is not None and (not Replay(*replay).effects or REPLAY_STEP_HEADER in self.job.event.headers)

    def retries_on(self, problem: BaseException) -> bool:
        """Whether the exception fails only this attempt."""
        options = self.subscription.options
        if self.job.replay and self.calls.problem:
            # Another attempt could not be evaluated either.
            return False
        has_retries = self.job.attempt <= options.get("retries", math.inf)
        return has_retries and not self.has_timed_out and isinstance(problem, options.get("retry_on", ()))

    async def publish(self, wait: Wait, result: _core.NewEvent) -> _core.Receipt:
        """Publishes the result. If an earlier result's outcome is still unknown, resends that one instead."""
        if reason := self.interruption:
            raise JobOver(f"the job {self} has ended: {reason}", "JOB_OVER")
        if self.sends is not None:
            await self.sends.confirm(wait)
        self._has_published = True
        self._record_calls()
        try:
            receipt: _core.Receipt = await wait(self.job.publish(result))
        except LeaseLost as problem:
            raise JobOver(f"the job {self} has ended: {problem}", "JOB_OVER") from None
        if self._receipt is None:
            self._receipt = receipt
        else:
            logger.warning("%s already has a result; the second one was ignored", self)
        return receipt

    def end(self, returned: object) -> None:
        """Gives the executor what the handler returned or raised. It settles the job in the background."""
        self.sends = None
        self._record_calls()
        try:
            if isinstance(returned, _core.NewEvent):
                self.job.conclude(returned)
            elif isinstance(returned, BaseException):
                self._end_raised(returned)
            elif self._receipt is not None:
                self.job.discard()
            elif returned is None and (self._has_published or self.job.is_lost):
                self.fail("the handler returned nothing and published no result")
            else:
                self.job.conclude(result_event(returned))
        except Exception as problem:  # noqa: BLE001 - the handler may return anything
            log_failure(problem, "%s: its result was rejected: %s", self, type(problem).__name__)
            self.fail(f"the result was rejected: {problem}")

    def fail(self, message: str, headers: dict[str, str] | None = None) -> None:
        self._record_calls()
        self.job.fail(_one_line(message), headers)

    def _end_raised(self, problem: BaseException) -> None:
        is_skipped = isinstance(problem, PulseRefused) and problem.code == "EFFECT_UNKNOWN"
        if is_skipped:
            logger.info("%s is skipped: %s", self, problem)
        if isinstance(problem, DeviceUnavailable | PulseRefused) and problem.retry_in is not None:
            reason = encodable(problem)
            if not is_skipped:
                self._warn_waiting(reason)
            self.job.pause_queue(problem.retry_in, reason if isinstance(problem, DeviceUnavailable) else None)
        elif isinstance(problem, PulseInterrupted):
            logger.warning("%s: %s", self, problem)
            self.job.retry(None, encodable(problem))
        elif isinstance(problem, Retry) and self.has_seen_stop and not self.subscription.runs_at_most_once:
            self.job.postpone(problem.delay or 0.0)
        elif isinstance(problem, Retry):
            uses_attempt = not (isinstance(problem, Unstarted | Stopped) or self.is_lost or self.has_timed_out)
            if uses_attempt and self.job.is_last_attempt:
                log_failure(problem, "%s has no attempt left for a retry, and is dead-lettered", self)
            problem._end(self.job)
        else:
            self._fail_or_retry(problem, is_logged=not is_skipped)

    def _fail_or_retry(self, problem: BaseException, *, is_logged: bool) -> None:
        subscription, is_retried = self.subscription, is_logged and self.retries_on(problem)
        if is_logged:
            log_raised(self, problem, is_final=not is_retried or self.job.is_last_attempt)
            if subscription.has_tracebacks:
                self.job.log(_traceback_of(problem))
        try:
            message = f"{type(problem).__name__}: {problem}"
        except Exception:  # noqa: BLE001 - `__str__` is user code
            message = type(problem).__name__
        if is_retried:
            self.job.retry(None, _one_line(message))
        else:
            self.fail(message, _exception_headers(problem) if subscription.has_tracebacks else None)

    def _warn_waiting(self, reason: str) -> None:
        last_reason, warned_at = self.subscription.last_warning
        if reason != last_reason or time.monotonic() - warned_at > WARNING_INTERVAL:
            self.subscription.last_warning = reason, time.monotonic()
            logger.warning("jobs of %s wait: %s", self.subscription.topic, reason)


def _one_line(text: str) -> str:
    return "".join(character if character.isprintable() else " " for character in text[:ERROR_TEXT_MAX])


def _exception_headers(problem: BaseException) -> dict[str, str]:
    """Puts an exception's type and traceback in headers: payload readers expect only `job_id` and `error`."""
    kind = type(problem)
    module = "" if kind.__module__ in ("builtins", "__main__") else f"{kind.__module__}."
    name = f"{module}{kind.__qualname__}"[:ERROR_TEXT_MAX]
    return {EXCEPTION_HEADER: name, TRACEBACK_HEADER: _traceback_of(problem)}


def _traceback_of(problem: BaseException) -> str:
    text = "".join(traceback.format_exception(type(problem), problem, handler_frames(problem))).encode(
        errors="backslashreplace"
    )
    if len(text) > TRACEBACK_SIZE_MAX:
        gap = b"\n[... truncated ...]\n"
        half = (TRACEBACK_SIZE_MAX - len(gap)) // 2
        text = text[:half] + gap + text[-half:]
    return text.decode(errors="ignore")


class MessageBase(Reporting):
    """Properties shared by `JobMessage` and `AsyncJobMessage`."""

    _execution: Execution | OfflineJob

    def __init__(
        self,
        payload: Payload,
        *,
        key: str | bytes = b"",
        headers: Mapping[str, str] | None = None,
        attempt: int = 1,
        job_id: str | None = None,
        replay: Replay | None = None,
    ) -> None:
        """Builds a job without a bus, for unit tests. It records `progress_reports`, `logs` and `result`.

        The payload is encoded and decoded as on a bus, so the handler sees the same values.
        """
        options: JobOptions = {"key": key, "headers": dict(headers or {})}
        if job_id is not None:
            options["job_id"] = job_id
        event = new_event(payload, **options).as_event("test.jobs")
        try:
            self._execution = OfflineJob(event, read(event), attempt, replay)
        except ValueError as problem:
            raise Invalid(str(problem), "INVALID", field="payload") from None
        self._core = cast(_core.Job, self._execution)

    @classmethod
    def _of(cls, execution: Execution) -> Self:
        message = object.__new__(cls)
        message._execution, message._core = execution, cast(_core.Job, execution.job)
        return message

    @cached_property
    def payload(self) -> dict[str, Any]:
        """The job: a JSON object."""
        return self._execution.payload

    @overload
    def json(self, /, *, raw: bool = False) -> Any: ...
    @overload
    def json(self, kind: type[T], /, *, raw: bool = False) -> T: ...

    def json(self, kind: Any = None, /, *, raw: bool = False) -> Any:
        """Returns the payload; with `kind`, as that type, such as a dataclass. See `Event.json`."""
        if raw:
            return self.event.json(kind, raw=True)
        return self.payload if kind is None else typed.decode(codec.dumps(self.payload, form="exact"), kind)

    def _recorded(self, name: str) -> OfflineJob:
        if not isinstance(self._execution, OfflineJob):
            raise AttributeError(f"{name} is recorded only by a job that a test has constructed")  # noqa: TRY004
        return self._execution

    @property
    def progress_reports(self) -> list[JobProgress]:
        """In a unit test: the calls of `progress`."""
        return self._recorded("progress_reports").progress_reports

    @property
    def logs(self) -> list[str]:
        """In a unit test: the lines passed to `log`."""
        return self._recorded("logs").logs

    @property
    def result(self) -> _core.Event | None:
        """In a unit test: what the handler passed to `complete`."""
        return self._recorded("result").result

    @cached_property
    def job_id(self) -> str | int | float:
        """The payload's `job_id` field, else the `job_id` given to `submit`, else the event id."""
        given = self.event._given_id
        return str(UUID(bytes=self.event.id)) if given is None else cast(str | int | float, json.loads(given))

    @property
    def event(self) -> _core.Event:
        """The submitted event, with its key, headers, partition and offset."""
        return self._core.event

    @property
    def attempt(self) -> int:
        """The attempt number, starting at 1."""
        return self._core.attempt

    @property
    def replay(self) -> Replay | None:
        """The replay that this job belongs to, if any."""
        replay = self._core.replay
        if isinstance(self._execution, Execution):
            for execution in current.get() or (self._execution,):
                execution.tests_effects = True
                if replay and not replay[2]:
                    # The handler may now skip a side call, which must not count as missing.
                    execution.calls.is_partial = True
        return None if replay is None else Replay(*replay)

    @property
    def has_effects(self) -> bool:
        """`False` in a replay that was started without `--allow-effects`. Such a job cannot fire and must use a simulator."""
        return self.replay is None or self.replay.effects

    @property
    def devices(self) -> tuple[int, ...]:
        """For a task that `uses` `gpu`: the indexes of the devices that this call has. In a direct call, the first."""
        if not isinstance(self._execution, Execution):
            return (0,)
        return () if self._execution.claim is None else tuple(self._execution.claim.devices)

    @property
    def is_lost(self) -> bool:
        """The job was cancelled, or another worker may have it. A long handler should check this and return."""
        return self._execution.is_lost

    @property
    def is_stopping(self) -> bool:
        """The worker stops, and requeues this job at the end of the drain.

        A long handler can save its state and raise `Retry`, which then uses no attempt.
        """
        own = self._execution
        if not (isinstance(own, Execution) and own.run.has_drain_limit and own.job.is_stopping):
            return False
        for execution in (own, *threads.starters()):
            execution.has_seen_stop = True
        return True

    @property
    def restored(self) -> Any:
        """What an earlier attempt last passed to `checkpoint`, or `None`."""
        own = self._execution
        return decode_stored(own.steps.restored().wait()) if isinstance(own, Execution) else None

    def checkpoint(self, value: object) -> None:
        """Stores the state of a long job for its next attempt, and returns once it is fsynced on a quorum."""
        run_blocking(self._checkpoint(blocking, value))

    async def checkpoint_async(self, value: object) -> None:
        """Like `checkpoint`, without blocking the event loop."""
        await self._checkpoint(outcome, value)

    async def _checkpoint(self, wait: Wait, value: object) -> None:
        encoded = checkpoints.encode(value)
        if isinstance(self._execution, Execution):
            await wait(self._execution.steps.checkpoint(encoded))

    @property
    def idempotency_key(self) -> str:
        """In a step: a UUID that is the same whenever this call of it runs again. Pass it to an outside service."""
        if (step := running_step.get()) is None:
            raise Invalid("idempotency_key belongs to a step; read it inside one", "INVALID", field="idempotency_key")
        return str(uuid4()) if step.call is None else step.call.idempotency_key

    def __repr__(self) -> str:
        return f"JobMessage({self._execution}, attempt={self.attempt})"


class JobMessage(MessageBase):
    """The job passed to a handler."""

    def fire(self, **options: Unpack[FireOptions]) -> Pulse:
        """Use as `with job.fire(...) as pulse:` around one use of the hardware. See `FireOptions` and `Pulse`.

        Needs an exclusive queue and a registered operator. Once it has fired, a job that is not repeatable is never
        delivered again: without a result, it ends with `EFFECT_UNKNOWN`.
        """
        return Pulse(self._core, options)

    def complete(self, payload: Payload = b"", **options: Unpack[EventOptions]) -> _core.Receipt:
        """Publishes the result, from any thread, until the handler ends."""
        return run_blocking(self._execution.publish(blocking, new_event(payload, **options)))


class AsyncJobMessage(MessageBase):
    """The job passed to an `async` handler."""

    def fire(self, **options: Unpack[FireOptions]) -> AsyncPulse:
        """Use as `async with job.fire(...) as pulse:`. See `Job.fire`."""
        return AsyncPulse(self._core, options)

    async def complete(self, payload: Payload = b"", **options: Unpack[EventOptions]) -> _core.Receipt:
        """Publishes the result, from any task of the loop, until the handler ends."""
        return await self._execution.publish(outcome, new_event(payload, **options))
