"""Schedules: jobs that the cluster submits at the times of a cron expression."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any, Literal, Unpack

from .. import _core
from ..runtime.connection import Connection
from ..runtime.dispatcher import outcome
from ..runtime.effects import guarded
from ..values.event import JobOptions, Payload, new_event

Overlap = Literal["skip", "wait", "allow"]
CatchUp = Literal["latest", "all", "none"]


@dataclass(frozen=True)
class Schedule:
    """A schedule and its state. See `BusClient.set_schedule`."""

    name: str
    topic: str
    cron: str
    zone: str
    overlap: Overlap
    catch_up: CatchUp
    paused: bool
    next_times: list[datetime]
    """The next three times that match, in UTC."""
    job_count: int | None
    """Jobs submitted so far. Like `skipped_count`, it is `None` if the partition's leader did not respond."""
    skipped_count: int | None
    skip_reason: str
    """Why the last firing created no job, or empty."""
    last_offset: int | None
    """Of the last job, in partition 0."""


def _schedule_of(fields: dict[str, Any]) -> Schedule:
    next_times = [datetime.fromtimestamp(time_ms / 1_000, UTC) for time_ms in fields.pop("next_ms")]
    return Schedule(next_times=next_times, **fields)


class ScheduleMixin:
    """The schedule methods of `BusClient`. They need a node, and changes require `admin` on the topic."""

    _connection: Connection

    def set_schedule(
        self,
        name: str,
        topic: str,
        payload: Payload = "{}",
        *,
        cron: str,
        zone: str | None = None,
        overlap: Overlap = "skip",
        catch_up: CatchUp = "latest",
        **options: Unpack[JobOptions],
    ) -> Schedule:
        """Creates or replaces a schedule that submits `payload` to `topic`. A paused schedule stays paused.

        `cron` has five fields, six with seconds first, or is a nickname such as `@daily`. `zone` is an IANA time zone,
        by default UTC. `overlap` decides what a firing does while the previous job has not ended, and `catch_up` which
        firings are made up after an outage.

        The options may be `schema`, `headers`, `priority`, `ttl`, `hardware_profile`, `needs` and `fairness_key`.
        """
        core, job = self._connection.core, new_event(payload, **options)
        pending = _core.set_schedule(core, name, topic, job, cron, zone, overlap, catch_up)
        return _schedule_of(guarded(pending, self).wait())

    def schedules(self) -> list[Schedule]:
        """Lists the schedules of the topics on which the token has a permission."""
        return [_schedule_of(fields) for fields in _core.schedules(self._connection.core).wait()]

    def pause_schedule(self, name: str) -> Schedule:
        """Pauses a schedule. The firings that it misses are never made up."""
        pending = _core.pause_schedule(self._connection.core, name, True)
        return _schedule_of(guarded(pending, self).wait())

    def resume_schedule(self, name: str) -> Schedule:
        """Lets a paused schedule submit jobs again."""
        pending = _core.pause_schedule(self._connection.core, name, False)
        return _schedule_of(guarded(pending, self).wait())

    def delete_schedule(self, name: str) -> None:
        """Deletes a schedule. The jobs that it has submitted still run."""
        pending = _core.delete_schedule(self._connection.core, name)
        guarded(pending, self).wait()


class AsyncScheduleMixin:
    """The schedule methods of `AsyncBusClient`. See `ScheduleMixin`."""

    _connection: Connection

    async def set_schedule(
        self,
        name: str,
        topic: str,
        payload: Payload = "{}",
        *,
        cron: str,
        zone: str | None = None,
        overlap: Overlap = "skip",
        catch_up: CatchUp = "latest",
        **options: Unpack[JobOptions],
    ) -> Schedule:
        """See `BusClient.set_schedule`."""
        core, job = self._connection.core, new_event(payload, **options)
        pending = _core.set_schedule(core, name, topic, job, cron, zone, overlap, catch_up)
        return _schedule_of(await outcome(guarded(pending, self)))

    async def schedules(self) -> list[Schedule]:
        """See `BusClient.schedules`."""
        return [_schedule_of(fields) for fields in await outcome(_core.schedules(self._connection.core))]

    async def pause_schedule(self, name: str) -> Schedule:
        """See `BusClient.pause_schedule`."""
        pending = _core.pause_schedule(self._connection.core, name, True)
        return _schedule_of(await outcome(guarded(pending, self)))

    async def resume_schedule(self, name: str) -> Schedule:
        """See `BusClient.resume_schedule`."""
        pending = _core.pause_schedule(self._connection.core, name, False)
        return _schedule_of(await outcome(guarded(pending, self)))

    async def delete_schedule(self, name: str) -> None:
        """See `BusClient.delete_schedule`."""
        pending = _core.delete_schedule(self._connection.core, name)
        await outcome(guarded(pending, self))
