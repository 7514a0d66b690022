"""Building events and jobs: payloads and options."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from datetime import date, datetime, timedelta
from datetime import time as time_of_day
from decimal import Decimal
from enum import Enum
from numbers import Number
from pathlib import PurePath
from typing import TYPE_CHECKING, Any, Literal, NamedTuple, Protocol, TypedDict, Unpack, cast
from uuid import UUID

from .. import _core
from ..errors import Invalid
from . import arrays, codec, tables

if TYPE_CHECKING:
    from _typeshed import DataclassInstance
    from pydantic import BaseModel
    from typing_extensions import Buffer

    class Array(Protocol):
        """A numpy array. Its type declares the buffer protocol only on Python 3.12 and later."""

        def tobytes(self) -> bytes: ...

    class Tensor(Protocol):
        """A torch tensor."""

        def numpy(self, *, force: bool = ...) -> Any: ...

    Payload = (
        Buffer
        | Array
        | Tensor
        | str
        | Mapping[str, Any]
        | list[Any]
        | DataclassInstance
        | BaseModel
        | date
        | UUID
        | PurePath
        | Decimal
    )
    """Bytes-like objects are sent unchanged, text as UTF-8, and the others as JSON."""
else:
    Payload = object

Seconds = float | timedelta | str
"""A text is a duration such as `90s` or `3d`."""

JobOutcome = Literal["succeeded", "failed", "cancelled", "expired", "dead-lettered"]
"""How a job ended, as its result records."""

SECONDS_BY_UNIT = {"ms": 0.001, "s": 1, "m": 60, "h": 3_600, "d": 86_400}
DURATION_PART = re.compile(r"\s*(\d+)\s*(ms|s|m|h|d)\s*")
JSON_TYPES = (dict, list, tuple, date, time_of_day, timedelta, Mapping, set, frozenset, UUID, PurePath, Decimal, Enum)

ADDRESSES = re.compile(r"[OPXz&]|Z(?![dfg])")
"""Matches objects and pointers in a buffer's format string. `Zd` is a complex number."""


class Cause(NamedTuple):
    """Where a result or a circuit's output came from. The Spine records it; clients cannot set it."""

    topic: str
    partition: int
    offset: int
    """With `topic` and `partition`: the job or source event, as in its receipt."""
    attempt: int
    group: str | None
    operator_id: str | None
    operator_version: str | None
    replay_id: str | None
    circuit: str | None
    edge: str | None
    circuit_revision: int | None


class EventOptions(TypedDict, total=False):
    """Optional event metadata."""

    schema: str
    """The versioned schema name, such as `example.greeting.v1`."""
    key: str | bytes
    """Events with the same key go to the same partition, in order."""
    tombstone: bool
    """Deletes `key` from a compacted topic. The event has no payload."""
    headers: Mapping[str, str]
    traceparent: str
    """W3C trace context."""
    event_id: bytes
    """A UUIDv7. Publishing the same id again from the same client is idempotent."""
    event_type: str
    artifacts: Sequence[str]
    """Names returned by `put_artifact`. The artifacts are retained as long as this job or result."""
    outcome: Literal["succeeded", "failed"]
    """For a result: whether the job succeeded. If omitted, the payload's `error` field decides."""
    calibration: str
    """For a result: the calibration that it was measured with. `arqon trace --calibration` finds it."""
    instrument: str
    """For a result: the serial number of the instrument."""
    commit: str
    """For a result: the commit of the operator's code."""


class JobOptions(EventOptions, total=False):
    """The options of a job, for every way of submitting one."""

    delay: Seconds
    """The job is not delivered until this delay has passed."""
    at: datetime
    """The job is not delivered before this time."""
    ttl: Seconds
    """If no worker starts the job within this time, it expires with an error result."""
    expires: datetime
    """As `ttl`, with a time instead of a duration."""
    priority: int
    """From -9 to 9, default 0. Higher priorities are delivered first."""
    job_id: str
    """Idempotency key: the same id and payload create no second job, and another payload is refused."""
    in_order: bool
    """The job waits until earlier jobs with the same key are done."""
    hardware_profile: str
    """Only a worker with this hardware profile or label gets the job."""
    needs: Sequence[str]
    """Only a worker that has all these labels gets the job."""
    fairness_key: str
    """Jobs with different fairness keys take turns within a priority."""


def new_event(payload: Payload | _core.Packed = b"", **options: Unpack[JobOptions]) -> _core.NewEvent:
    """Builds an event or job for `publish_many`, or a result with options for a handler to return."""
    if type(payload) is dict and not options:
        # The usual job or result is no array, and needs none of the checks below.
        return _core.NewEvent(codec.dumps(payload))
    if isinstance(payload, _core.Packed):
        return _core.NewEvent(payload, **_plain(**options))
    payload = arrays.from_tensor(payload)
    content = encoded(payload)
    is_encoded = isinstance(payload, str) or _is_json(payload)
    if headers := arrays.headers_for(payload, len(content), options.pop("headers", None), is_encoded):
        options["headers"] = headers
    kind = "text" if isinstance(payload, str) else "bytes" if isinstance(payload, bytes | bytearray) else None
    return _core.NewEvent(content, content=kind, **(_plain(**options) if options else {}))


def _plain(
    *,
    key: str | bytes | None = None,
    delay: Seconds | None = None,
    at: datetime | None = None,
    ttl: Seconds | None = None,
    expires: datetime | None = None,
    hardware_profile: str | None = None,
    needs: Sequence[str] = (),
    **others: Any,
) -> dict[str, Any]:
    """Converts options to the form that the Rust extension expects."""
    if key is not None:
        others["key"] = key.encode() if isinstance(key, str) else _raw("key", key, "str or bytes")
    if delay is not None:
        others["delay"] = seconds(delay)
    for name, field, time in (("at", "due_ms", at), ("expires", "expires_ms", expires)):
        if isinstance(time, datetime):
            others[field] = millis(time)
        elif time is not None:
            raise Invalid(f"{name} must be a datetime, not {type(time).__name__}", "INVALID", field=name)
    if ttl is not None:
        others["time_to_live"] = seconds(ttl)
    if isinstance(needs, str):
        raise Invalid(f"needs must be a list, such as [{needs!r}]", "INVALID", field="needs")
    if hardware_profile is not None:
        others["needs"] = [hardware_profile, *needs]
    elif needs:
        others["needs"] = list(needs)
    return others


def encoded(payload: Payload) -> bytes:
    """Encodes a payload as bytes. Raises `Invalid` for unsupported types, such as a number."""
    if isinstance(payload, bytes):
        return payload
    if isinstance(payload, str):
        return payload.encode()
    if _is_json(payload):
        return codec.dumps(payload)
    return _raw(
        "payload", arrays.from_tensor(payload), "bytes, str, dict, list, a dataclass or model, or an array of numbers"
    )


def _is_json(payload: object) -> bool:
    return isinstance(payload, JSON_TYPES) or codec.is_record(payload) or tables.is_table(payload)


def result_event(returned: Any) -> _core.NewEvent:
    """Builds the result for what a handler has returned, which may also be a number or `None`."""
    if type(returned) is dict or returned is None or isinstance(returned, Number) or _is_scalar(returned):
        return _core.NewEvent(codec.dumps(returned))
    return new_event(returned)


def _is_scalar(value: object) -> bool:
    """Whether the value is a numpy scalar. Arrays, records and text have a length."""
    return hasattr(value, "dtype") and hasattr(value, "item") and not hasattr(value, "__len__")


def _raw(field: str, value: object, kinds: str) -> bytes:
    """Returns a buffer's bytes. Rejects numbers, including numpy scalars, and buffers of pointers."""
    try:
        view = memoryview(cast("Buffer", None if _is_scalar(value) else value))
    except (TypeError, ValueError):
        message = f"{field} is {type(value).__name__}, it must be {kinds}"
        if arrays.is_array(value):
            message = (
                f"{field} is an array of {cast(Any, value).dtype}, which has no raw form; pass the result of `tolist()`"
            )
        raise Invalid(message, "INVALID", field=field) from None
    # Strip field names, which appear between colons.
    if ADDRESSES.search(re.sub(":[^:]*:", "", view.format)):
        message = f"{field} is {type(value).__name__} and contains objects, whose bytes are memory addresses"
        raise Invalid(f"{message}; pass numbers, or the result of `tolist()`", "INVALID", field=field)
    return view.tobytes()


def seconds(time: Seconds) -> float:
    if not isinstance(time, str):
        return time.total_seconds() if isinstance(time, timedelta) else float(time)
    if (duration := parse_duration(time)) is not None:
        return duration
    try:
        return float(time)
    except ValueError:
        raise Invalid(f"{time!r} is no duration; expected seconds, or a text such as 90s or 3d", "INVALID") from None


def parse_duration(text: str) -> float | None:
    """The seconds of a text such as `90s` or `1h 30m`, or `None` if it is no duration."""
    if not text or DURATION_PART.sub("", text):
        return None
    return sum(int(count) * SECONDS_BY_UNIT[unit] for count, unit in DURATION_PART.findall(text))


def millis(time: datetime) -> int:
    """Milliseconds since the Unix epoch. A naive datetime is taken as local time."""
    return max(0, round(time.timestamp() * 1_000))


def start_of(start: str | int | datetime) -> str | int:
    """Converts a start position to the form that the Rust extension expects."""
    return f"@{millis(start)}" if isinstance(start, datetime) else start
