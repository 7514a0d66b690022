"""The job passed to a handler, and publication of its single result."""

from __future__ import annotations

import json
import math
import random
import re
import time
import traceback
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, Self, TypeVar, Unpack, cast, overload
from uuid import UUID

from .. import _core
from ..client.call_log import CallLog
from ..client.reports import JobProgress, Reporting
from ..client.sends import Sends
from ..errors import EXCEPTION_HEADER, TRACEBACK_HEADER, BusError, Invalid, LeaseLost
from ..hardware.pulse import AsyncPulse, DeviceUnavailable, FireOptions, Pulse, PulseInterrupted, PulseRefused
from ..runtime.connection import WARNING_INTERVAL, logger
from ..runtime.context import current
from ..runtime.effects import Replay
from ..runtime.waiting import blocking, run_blocking
from ..values import arrays, codec, typed
from ..values.event import EventOptions, JobOptions, Payload, Seconds, new_event, result_event, seconds
from .logs import handler_frames, log_raised
from .offline import OfflineJob

if TYPE_CHECKING:
    from ..capacity.claims import Claim
    from ..sweeps.base import SweepBase
    from .running import Run, Subscription
    from .subprocesses import Subprocesses

T = TypeVar("T")

LAST_REQUEST_SECONDS = 2.0
"""Seconds for which a stopped worker may still receive jobs. The jobs it returns are delayed this long."""
CANCEL_DELAY = 0.1
"""Seconds after a job's timeout by which it has its error result, so that its handler can be cancelled."""
BACKOFF, BACKOFF_MAX = 1.0, 60.0
ERROR_TEXT_MAX = 1_000
TRACEBACK_SIZE_MAX = 16 << 10
"""In bytes; a longer traceback loses its middle."""
REPLAY_STEP_HEADER = "arqonbus-replay-step"
NOT_REPLAY_SAFE = "the handler is not replay_safe, so the job was not run; use `arqon replay start --allow-effects`"
"""A pipeline replay recognizes this error, and uses the job's recorded result."""
REPLAY_SAFE_UNDECLARED = (
    "replay_safe is not declared for this handler, so the job was not run; pass replay_safe=True if it has no external "
    "side effects, or use `arqon replay start --allow-effects`"
)
JOB_ID_SIZE_MAX = 1_000
GENERATED_JOB_ID = re.compile(r"/[0-9a-f]{32}/[0-9]+/[0-9]+$|^join-[0-9a-f]{32}-[0-9]+/")
"""Matches the ids that a named sweep, or a join in a handler, generates."""
REJECTED = {"INVALID", "VALIDATION_ERROR", "POLICY_BLOCKED"}
"""Error codes that reject this result, although a different result may be accepted."""
FATAL = {"AUTHENTICATION_FAILED", "AUTHORIZATION_DENIED", "TARGET_NOT_FOUND", "UNSUPPORTED_VERSION"}
"""Error codes that reject the operator permanently."""


class Retry(Exception):
    """Raise this in a handler to retry the job after `delay`, or by default after an increasing backoff."""

    def __init__(self, delay: Seconds | None = None, reason: str = "") -> None:
        super().__init__(reason or "its handler requested a retry")
        self.delay = None if delay is None else seconds(delay)

    def settling(self, job: _core.Job) -> _core.Pending[None]:
        return job.fail(str(self)) if self.delay is None else job.retry(self.delay, str(self))


class Stopped(Retry):
    """The worker has interrupted a handler: it cancelled an `async` one, or ended its subprocesses."""


class NoJob(BusError):
    """A result was published, or `current_job()` was called, outside a job's handler."""


class JobOver(BusError):
    """It is too late to publish a result: the handler has ended, or another worker has the job."""


def read(event: _core.Event, schemas: Sequence[str], is_exclusive: bool = False) -> dict[str, Any]:
    """Decodes a job's payload. Raises `ValueError` for another schema, or if it is no JSON object or array."""
    if schemas and event.schema and event.schema not in schemas:
        raise ValueError(f"the job has schema {event.schema}, but this operator expects {' or '.join(schemas)}")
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


def given_id_of(event: _core.Event, payload: dict[str, Any]) -> str | int | float | None:
    """The `job_id` of the payload if it is text or a number, else the submitted id."""
    own = payload.get("job_id")
    if own is not None and isinstance(own, str | int | float) and not isinstance(own, bool) and _is_plain(own):
        return own
    # Handlers use the id in file names, and generated ids contain slashes.
    if (submitted := event.job_id) and not GENERATED_JOB_ID.search(submitted):
        return submitted
    return None


def _is_plain(job_id: str | float) -> bool:
    """Whether any client can parse a result with this id. JSON input can hold lone surrogates and infinities."""
    try:
        return job_id not in (math.inf, -math.inf) and len(str(job_id).encode()) <= JOB_ID_SIZE_MAX
    except UnicodeEncodeError:
        return False


class Execution:
    """The state of one job while its handler runs."""

    subprocesses: Subprocesses | None = None
    claim: Claim | None = None
    sends: Sends | None = None
    """Set once the handler has used `send`. The jobs of a batch share it."""
    has_returned = False
    """Set on the first job of a call once the handler has ended. Tasks that it created may still have its context."""
    tests_effects = False
    """Whether the handler has asked if its job is replayed."""

    def __init__(self, run: Run, subscription: Subscription, job: _core.Job, batch_id: int = 0) -> None:
        self.run = run
        self.subscription = subscription
        self.job = job
        self.batch_id = batch_id
        """Equal for the jobs of one batch; 0 for a job that runs alone."""
        self._wait = run.wait
        self.payload: dict[str, Any] = {}
        self.rejection = ""
        """Why the job must not reach the handler, or empty."""
        try:
            self.payload = read(job.event, subscription.schemas, subscription.is_exclusive)
        except ValueError as problem:
            self.rejection = str(problem)
        if job.replay and not Replay(*job.replay).effects and not subscription.options.get("replay_safe"):
            self.rejection = NOT_REPLAY_SAFE if "replay_safe" in subscription.options else REPLAY_SAFE_UNDECLARED
        if subscription.options.get("replay_safe") is False:
            self.calls.is_unsafe = True
        self.given_id = given_id = given_id_of(job.event, self.payload)
        self._receipt: _core.Receipt | None = None
        self._has_published = False
        """Whether the handler has tried to publish a result."""
        self.sweeps: list[SweepBase] = []
        """The sweeps that the handler has started."""
        self.deadline = time.monotonic() + subscription.job_timeout
        run.enter(self)
        id_json = None if given_id is None else json.dumps(given_id)
        self._job_result = subscription.result_publisher.begin(job, id_json, batch_id != 0)

    @property
    def id(self) -> str | int | float:
        return str(UUID(bytes=self.job.event.id)) if self.given_id is None else self.given_id

    def __repr__(self) -> str:
        event = self.job.event
        return f"{event.topic}/{event.partition}/{event.offset}"

    @property
    def calls(self) -> CallLog:
        """Created on first use, since most jobs make no side call."""
        return cast(CallLog, self.__dict__.get("_calls") or self.__dict__.setdefault("_calls", CallLog()))

    def _record_calls(self) -> None:
        if "_calls" in self.__dict__:
            self._job_result.set_calls(self.calls.header(self.tests_effects))

    @property
    def has_timed_out(self) -> bool:
        """Whether the handler has exceeded its timeout."""
        return time.monotonic() > self.deadline

    @property
    def interruption(self) -> BaseException | None:
        """Why the worker has ended the running handler's subprocesses, if it has."""
        return None if (started := self.subprocesses) is None else started.interruption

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

    def detach(self) -> _core.Job:
        """Stops the timeout and returns the job, still leased, for another call of the handler."""
        self._job_result.handler_ended()
        self.run.leave(self)
        return self.job

    async def publish(self, result: _core.NewEvent) -> _core.Receipt:
        """Publishes the result. If an earlier result's outcome is still unknown, resends that one instead."""
        if reason := self.interruption:
            raise JobOver(f"the job {self} has ended: {reason}", "JOB_OVER")
        if self.sends is not None:
            await self.sends.confirm(self._wait)
        self._has_published = True
        self._record_calls()
        try:
            receipt: _core.Receipt = await self._wait(self._job_result.publish(result))
        except LeaseLost as problem:
            raise JobOver(f"the job {self} has ended: {problem}", "JOB_OVER") from None
        if self._receipt is None:
            self._receipt = receipt
        else:
            logger.warning("%s already has a result; the second one was ignored", self)
        return receipt

    async def end(self, returned: object) -> None:
        """Settles the job with what its handler returned or raised."""
        self._job_result.handler_ended()
        self.sends = None
        pause = returned.retry_in if isinstance(returned, (DeviceUnavailable, PulseRefused)) else None
        if isinstance(returned, PulseRefused) and returned.code == "EFFECT_UNKNOWN":
            logger.info("%s is skipped: %s", self, returned)
        elif pause is not None:
            self._warn_waiting(str(returned))
        elif isinstance(returned, PulseInterrupted):
            logger.warning("%s: %s", self, returned)
            returned = Retry(reason=str(returned))
        elif isinstance(returned, BaseException) and not isinstance(returned, Retry):
            returned = self._raised(returned)
        if self._receipt is None and self._wait is blocking and pause is None and not isinstance(returned, Retry):
            # Publish in the background so that the next job can start.
            self._record_calls()
            self._job_result.conclude(self._result(returned))
            self.run.leave(self)
            return
        try:
            if self._receipt is not None:
                return
            if pause is not None:
                # The job returns to the head of the queue. Its slot stays taken, so that no other job is leased.
                await self._wait(self.job.postpone(0.0))
            elif isinstance(returned, Retry):
                await self._wait(returned.settling(self.job))
            else:
                await self._conclude(self._result(returned))
        except JobOver as problem:
            logger.warning("%s", problem)
        except LeaseLost:
            logger.info("%s was cancelled, or its lease was lost", self)
        except BusError as problem:
            logger.warning("%s will be retried: %s", self, problem)
            if problem.code in FATAL:
                self.run.fail(problem)
        finally:
            self._job_result.end(pause or 0.0, str(returned) if isinstance(returned, DeviceUnavailable) else None)
            self.run.leave(self)

    def _raised(self, problem: BaseException) -> BaseException:
        """Reports a handler's exception. Returns a `Retry` if the subscription retries it, or else the exception."""
        is_retried = self.retries_on(problem)
        log_raised(self, problem, is_final=not is_retried or self.job.attempt >= self.subscription.attempts_max)
        options = self.subscription.options
        if options.get("tracebacks", True):
            self.job.log(_traceback_of(problem))
        if not is_retried:
            return problem
        first, longest = seconds(options.get("backoff", BACKOFF)), seconds(options.get("backoff_max", BACKOFF_MAX))
        delay = min(longest, first * 2 ** min(self.job.attempt - 1, 64)) * random.uniform(0.5, 1.0)
        try:
            reason = f"{type(problem).__name__}: {problem}"
        except Exception:  # noqa: BLE001 - `__str__` is user code
            reason = type(problem).__name__
        return Retry(delay, _one_line(reason))

    def _warn_waiting(self, reason: str) -> None:
        last_reason, warned_at = self.subscription.last_warning
        if reason != last_reason or time.monotonic() - warned_at > WARNING_INTERVAL:
            self.subscription.last_warning = reason, time.monotonic()
            logger.warning("jobs of %s wait: %s", self.subscription.topic, reason)

    async def _conclude(self, result: _core.NewEvent) -> None:
        """Publishes the result, retrying through outages so that the finished work is not repeated."""
        was_rejected = False
        while self._receipt is None:
            try:
                await self.publish(result)
            except BusError as problem:
                if problem.code in REJECTED and not was_rejected:
                    was_rejected, result = True, self._failure(f"the result was rejected: {problem}")
                elif not problem.retryable:
                    raise

    def _result(self, returned: object) -> _core.NewEvent:
        if self.rejection:
            return self._failure(self.rejection)
        if returned is None and (self._has_published or self.job.is_lost):
            return self._failure("the handler returned nothing and published no result")
        try:
            if isinstance(returned, _core.NewEvent):
                return returned
            if isinstance(returned, BaseException):
                headers = _exception_headers(returned) if self.subscription.options.get("tracebacks", True) else None
                return self._failure(f"{type(returned).__name__}: {returned}", headers)
            return result_event(returned)
        except Exception as problem:  # noqa: BLE001 - the handler may return anything
            return self._failure(f"the result was rejected: {problem}")

    def _failure(self, text: str, headers: dict[str, str] | None = None) -> _core.NewEvent:
        """Builds a failed result with a one-line error message."""
        return _core.NewEvent(
            json.dumps({"job_id": self.id, "error": _one_line(text)}).encode(), headers=headers, outcome="failed"
        )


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

    payload: dict[str, Any]
    """The job: a JSON object."""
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
            self.payload = read(event, ())
        except ValueError as problem:
            raise Invalid(str(problem), "INVALID", field="payload") from None
        self._execution = OfflineJob(event, attempt, replay)
        self._core, self._given_id = cast(_core.Job, self._execution), given_id_of(event, self.payload)

    @classmethod
    def _of(cls, execution: Execution) -> Self:
        message = object.__new__(cls)
        message._execution, message._core = execution, execution.job
        message._given_id, message.payload = execution.given_id, execution.payload
        return message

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

    @property
    def job_id(self) -> str | int | float:
        """The payload's `job_id` field, else the `job_id` given to `submit`, else the event id."""
        return str(UUID(bytes=self.event.id)) if self._given_id is None else self._given_id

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
        return self._core.is_lost or getattr(self._execution, "interruption", None) is not None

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
        return run_blocking(self._execution.publish(new_event(payload, **options)))


class AsyncJobMessage(MessageBase):
    """The job passed to an `async` handler."""

    def fire(self, **options: Unpack[FireOptions]) -> AsyncPulse:
        """Use as `async with job.fire(...) as pulse:`. See `Job.fire`."""
        return AsyncPulse(self._core, options)

    async def complete(self, payload: Payload = b"", **options: Unpack[EventOptions]) -> _core.Receipt:
        """Publishes the result, from any task of the loop, until the handler ends."""
        return await self._execution.publish(new_event(payload, **options))
