"""Finds out whether running a job of a sweep again could repeat side effects."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

from .. import _core
from ..client.handles import HANDOVER_HEADER, HANDOVER_SCHEMA
from ..client.resumption import Gather, Location
from ..errors import BusError

Safety = Mapping[str, bool | None]
"""The `replay_safe` of the tasks that the caller knows, by queue. `None` if it is not declared."""

RESTORED_EXPIRY_MS = 1
"""The expiry time that a restore gives to the jobs that must not run."""


def is_unsafe(result: _core.Event) -> bool:
    """Whether the handler that produced this result has declared `replay_safe=False`."""
    return bool(_calls_of(result).get("is_unsafe"))


def _calls_of(result: _core.Event) -> dict[str, Any]:
    try:
        calls = json.loads(result._calls or "{}")
    except ValueError:
        calls = None
    return calls if isinstance(calls, dict) else {"problem": "its list of side calls is malformed"}


async def has_unsafe_step(
    gather: Gather, client: _core.Client, run: Location, own: _core.Event | None, safety: Safety
) -> bool:
    """Whether an ended run, or a step, member or job that it has started, is declared `replay_safe=False`.

    `own` is the run's own result, if that is known. Raises `BusError` if it finds no such step, but does not know that
    all are declared `replay_safe=True`.
    """
    search = _Search(gather, client, safety)
    search.open.append((run, own))
    seen = set()
    while search.open and not search.has_found:
        job, result = search.open.pop()
        if job not in seen:
            seen.add(job)
            try:
                await search.visit(job, result)
            except BusError as problem:
                search.set_gap(job[0], str(problem))
    if search.gap is not None and not search.has_found:
        raise BusError(search.gap, "INCOMPLETE")
    return search.has_found


class _Search:
    def __init__(self, gather: Gather, client: _core.Client, safety: Safety) -> None:
        self._gather, self._client, self._safety = gather, client, safety
        self.open: list[tuple[Location, _core.Event | None]] = []
        self.has_found = False
        self.gap: str | None = None
        """Why some job is not known to be safe."""

    async def visit(self, job: Location, result: _core.Event | None) -> None:
        topic = job[0]
        if self._safety.get(topic) is False:
            self.has_found = True
            return
        if result is None:
            result = await self._result_of(job)
        self.has_found |= is_unsafe(result)
        calls = _calls_of(result)
        for call in calls.get("calls", ()):
            if call["topic"].endswith(".jobs") and not call.get("is_handover"):
                self._add_side_call(call["topic"], call.get("position"))
        if topic not in self._safety:
            self.set_gap(topic, f"the caller does not know whether the worker of {topic} is replay_safe")
        elif self._safety[topic] is None:
            self.set_gap(topic, f"the task of {topic} does not declare replay_safe")
        elif "problem" in calls:
            self.set_gap(topic, f"{topic} has not recorded which jobs it has submitted")
        if result.schema == HANDOVER_SCHEMA and (reference := result.headers.get(HANDOVER_HEADER)):
            step_topic, partition, offset = reference.split("/")[:3]
            step = step_topic, int(partition), int(offset)
            self.open.append((step, None))
            if "joined" in result.json(raw=True)["handover"]:
                await self._add_members(step)

    def _add_side_call(self, topic: str, position: list[int] | None) -> None:
        if self._safety.get(topic) is False:
            self.has_found = True
        elif position is not None:
            self.open.append(((topic, position[0], position[1]), None))
        else:
            self.set_gap(topic, f"its jobs in {topic} cannot be found")

    def set_gap(self, topic: str, reason: str) -> None:
        """A gap does not matter at a task of an app that declares all of its tasks safe."""
        if topic not in self._safety or not all(self._safety.values()):
            self.gap = reason

    async def _result_of(self, job: Location) -> _core.Event:
        """The own result of the job's latest run. It does not wait for a job that has not started."""
        handle = self._client.job(*job)
        (status,) = await self._gather([handle.describe()])
        if status["latest_run"] is not None:
            handle = self._client.job(*job[:2], status["latest_run"])
            (status,) = await self._gather([handle.describe()])
        result = None
        # A job that seems to run may have stored its result a moment ago.
        if status["state"] in ("running", "ending", "done"):
            (result,) = await self._gather([handle.own_result()])
        if not isinstance(result, _core.Event):
            raise BusError(f"{'/'.join(map(str, job))} has no result", "INCOMPLETE")
        return result

    async def _add_members(self, job: Location) -> None:
        event = await _read_job(self._gather, self._client, job)
        if event is None:
            raise BusError(f"a join in {job[0]} is no longer retained", "INCOMPLETE")
        members = _core.JoinedOutcomes(self._client, event, False)
        while (member := (await self._gather([members.next()]))[0]) is not None:
            handle, ended = member
            self.open.append((handle.location, ended if isinstance(ended, _core.Event) else None))


async def is_restored(gather: Gather, client: _core.Client, ended: _core.Event | str) -> bool:
    """Whether a job has expired only because a restore did not run it. It may have succeeded before the backup."""
    if isinstance(ended, str) or ended.outcome != "expired" or (cause := ended.cause) is None:
        return False
    (status,) = await gather([client.job(cause.topic, cause.partition, cause.offset).describe()])
    return bool(status["expires_ms"] == RESTORED_EXPIRY_MS)


async def _read_job(gather: Gather, client: _core.Client, job: Location) -> _core.Event | None:
    topic, partition, offset = job
    (jobs,) = await gather([client.consumer(topic, offset, partitions=[partition], stop_at_end=True, references=True)])
    event: _core.Event | None
    while (event := jobs.take()) is None and (await gather([jobs.ready()]))[0]:
        pass
    await gather([jobs.close()])
    return event if event is not None and event.offset == offset else None
