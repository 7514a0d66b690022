"""Queue settings: limits, fairness and large payloads."""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Any, TypedDict, Unpack

from .. import _core
from ..errors import Invalid
from ..runtime.connection import Connection
from ..runtime.dispatcher import outcome
from ..runtime.effects import guarded

UNITS_MS = {"d": 86_400_000, "h": 3_600_000, "m": 60_000, "s": 1_000, "ms": 1}
RATE = re.compile(rf"([0-9]{{1,9}})/([0-9]{{0,9}})({'|'.join(UNITS_MS)})")
CONCURRENCIES, RATES = ("concurrency", "key_concurrency"), ("rate", "key_rate")


class QueueLimits(TypedDict, total=False):
    """The settings of any queue. `None` removes a limit. Limits apply to each worker group plus all replays."""

    concurrency: int | None
    """Jobs that run at a time. It is divided among the partitions, so it must be at least their number."""
    rate: str | None
    """Jobs that start per period, evenly spaced: `10/s`, `100/m`, `500/h`, `1/d` or `3/10s`."""
    key_concurrency: int | None
    """As `concurrency`, for the jobs with one key."""
    key_rate: str | None
    """As `rate`, for the jobs with one key."""
    fair: bool
    """The subjects of the submitters' tokens take turns."""
    large_payloads: bool
    """Payloads and results above 1 MiB are moved as artifacts."""
    job_ids: int
    """Raises the limit of 10,000,000 job ids that each partition accepts in a day, to 20,000,000 at most."""


class QueueChange(QueueLimits, total=False):
    """Settings to change: those of `QueueLimits`, and the safeguards of exclusive queues."""

    require_silence: bool
    """Exclusive queues: no job starts while a pulse is open."""
    require_idempotence: bool
    """Exclusive queues: refuses a job with neither a producer sequence nor a job id, whose retry could fire twice."""


@dataclass(frozen=True)
class QueueSettings:
    """The settings of a queue, as in `QueueChange`. `None` means unlimited."""

    concurrency: int | None
    rate: str | None
    key_concurrency: int | None
    key_rate: str | None
    fair: bool
    large_payloads: bool
    require_silence: bool = False
    require_idempotence: bool = False
    job_ids: int | None = None
    """`None` for the default."""


def _plain(change: QueueChange) -> dict[str, Any]:
    """Converts a change to the form that the Rust extension expects, where `None` means unchanged."""
    plain: dict[str, Any] = dict.fromkeys(QueueChange.__annotations__)
    for name, value in change.items():
        if name not in plain:
            raise TypeError(f"unexpected keyword argument {name!r}; expected {', '.join(plain)}")
        if name in RATES:
            plain[name] = (0, 0) if value is None else _parse_rate(name, value)
        elif name in CONCURRENCIES:
            if value is not None and not (isinstance(value, int) and 0 < value < 1 << 32):
                raise Invalid(f"{name} is {value!r}; expected 1 or more, or None for no limit", "INVALID", field=name)
            plain[name] = value or 0
        elif name == "job_ids" and not (isinstance(value, int) and 0 < value < 1 << 32):
            raise Invalid(f"job_ids is {value!r}; expected a number up to 20,000,000", "INVALID", field=name)
        else:
            plain[name] = value
    return plain


def declare_queue(
    connection: Connection, topic: str, change: QueueChange | None, **task: Any
) -> _core.Pending[_core.Topic]:
    """Like `configure_queue`, and records the `app`, `settings`, `cron` or `is_reserved` of the queue's task."""
    return _core.declare_queue(connection.core, topic, None if change is None else _plain(change), **task)


def normalized(change: QueueChange) -> dict[str, Any]:
    """Validates a change, and writes its values as `QueueSettings` does."""
    plain = _plain(change)
    return {name: _rate_text(*plain[name]) if name in RATES and value else value for name, value in change.items()}


def _parse_rate(field: str, rate: object) -> tuple[int, int]:
    if isinstance(rate, str) and (match := RATE.fullmatch(rate)):
        count, period_ms = int(match[1]), int(match[2] or 1) * UNITS_MS[match[3]]
        if count > 0 and 0 < period_ms <= UNITS_MS["d"]:
            return count, period_ms
    expected = 'a count from 1 and a period of up to a day, such as "10/s", "500/h" or "3/10s", or None for no limit'
    raise Invalid(f"{field} is {rate!r}; expected {expected}", "INVALID", field=field)


def _rate_text(count: int, period_ms: int) -> str:
    unit, number = next((unit, period_ms // size) for unit, size in UNITS_MS.items() if period_ms % size == 0)
    return f"{count}/{'' if number == 1 else number}{unit}"


def _settings_of(fields: dict[str, Any]) -> QueueSettings:
    fields |= {name: fields[name] or None for name in CONCURRENCIES}
    fields |= {name: fields[name] and _rate_text(*fields[name]) for name in RATES}
    return QueueSettings(**fields)


class QueueMixin:
    """The methods of `BusClient` for queue settings."""

    _connection: Connection

    def queue_settings(self, topic: str) -> QueueSettings:
        """Returns the settings that `configure_queue` changes."""
        return _settings_of(_core.queue_settings(self._connection.core, topic).wait())

    def configure_queue(self, topic: str, **change: Unpack[QueueChange]) -> QueueSettings:
        """Changes the given settings (see `QueueChange`) and returns all. Requires `admin` on the topic, and a node."""
        pending = _core.configure_queue(self._connection.core, topic, _plain(change))
        return _settings_of(guarded(pending, self).wait())

    def resolve_payload(self, event: _core.Event) -> _core.Event:
        """Loads a large payload that was read with `payload_references=True`. Other events are returned unchanged."""
        return _core.resolve_payload(self._connection.core, event).wait()


class AsyncQueueMixin:
    """The methods of `AsyncBusClient` for queue settings. See `QueueMixin`."""

    _connection: Connection

    async def queue_settings(self, topic: str) -> QueueSettings:
        """See `BusClient.queue_settings`."""
        return _settings_of(await outcome(_core.queue_settings(self._connection.core, topic)))

    async def configure_queue(self, topic: str, **change: Unpack[QueueChange]) -> QueueSettings:
        """See `BusClient.configure_queue`."""
        pending = _core.configure_queue(self._connection.core, topic, _plain(change))
        return _settings_of(await outcome(guarded(pending, self)))

    async def resolve_payload(self, event: _core.Event) -> _core.Event:
        """See `BusClient.resolve_payload`."""
        return await outcome(_core.resolve_payload(self._connection.core, event))
