"""Follows a job's pipeline as it runs."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Literal

from .. import _core
from ..errors import TimedOut
from ..runtime.waiting import Wait
from . import waits
from .reports import JobProgress

LARGE_PAYLOAD_HEADER = "arqonbus-large-payload"

RawEvent = tuple[str, str, Any]
"""The kind, the id and the content."""


@dataclass(frozen=True)
class JobEvent:
    """Something that has happened in a pipeline."""

    kind: Literal["job", "report", "item", "restart", "end"]
    """`job` means that the pipeline has reached a job. After a `restart`, the items so far do not count."""
    id: str
    """Pass it as `after` to resume."""
    text: str = ""
    """Of a `report`: continues the log of its attempt."""
    progress: JobProgress | None = None
    """Of a `report`."""
    attempt: int = 0
    """Of a `report`."""
    value: Any = None
    """The `item`, or at a successful `end` the result."""
    outcome: str | None = None
    """Of the `end`: `succeeded`, `failed`, `cancelled`, `expired`, `dead-lettered`, or without a result `settled` or `gone`."""
    error: str | None = None
    """Of the `end`: why the job has failed."""

    @property
    def job(self) -> str:
        """The job that it belongs to, as `TOPIC/PARTITION/OFFSET`."""
        return "/".join(self.id.split("/")[:3])


class EventReader:
    """Shared by the blocking and the asyncio iterators."""

    def __init__(self, job: _core.JobHandle, after: str | None, timeout: float | None) -> None:
        self._job, self._events, self._timeout = job, job.events(after), timeout

    async def next_raw(self, wait: Wait) -> list[RawEvent]:
        """The events that have arrived. Empty after the end."""
        with waits.for_job(self._job.location[0]):
            events = await wait(self._events.next(self._timeout))
        if events is None:
            raise TimedOut(f"the job had no event for {self._timeout:g} s", "TIMED_OUT", True)
        return events

    async def next(
        self, wait: Wait, read_item: Callable[[bytes], Any], read_result: Callable[[_core.Event], Any]
    ) -> list[JobEvent]:
        events = []
        for kind, event_id, content in await self.next_raw(wait):
            match kind:
                case "report":
                    events.append(JobEvent("report", event_id, *content))
                case "item":
                    events.append(JobEvent("item", event_id, value=read_item(content)))
                case "end":
                    events.append(await self._end(wait, event_id, content, read_result))
                case "job" | "restart":
                    events.append(JobEvent(kind, event_id))
        return events

    async def _end(
        self, wait: Wait, event_id: str, ended: _core.Event | str, read_result: Callable[[_core.Event], Any]
    ) -> JobEvent:
        if not isinstance(ended, str) and ended._header(LARGE_PAYLOAD_HEADER) is not None:
            ended = await wait(self._job.result())
        if isinstance(ended, str):
            return JobEvent("end", event_id, outcome=ended)
        value = read_result(ended) if ended.job_error is None else None
        return JobEvent("end", event_id, value=value, outcome=ended.outcome, error=ended.job_error)
