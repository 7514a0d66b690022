"""A job without a bus, for unit tests of handlers."""

from __future__ import annotations

from typing import Any, NoReturn

from .. import _core
from ..client.reports import JobProgress
from ..errors import Invalid
from ..runtime.effects import Replay


class OfflineJob:
    """Stands in for the leased job, and records what the handler reports."""

    is_lost = False

    def __init__(self, event: _core.Event, payload: dict[str, Any], attempt: int, replay: Replay | None) -> None:
        self.event, self.attempt, self.replay = event, attempt, replay
        self.payload = payload
        self.progress_reports: list[JobProgress] = []
        self.logs: list[str] = []
        self.result: _core.Event | None = None

    def __str__(self) -> str:
        return "offline"

    def progress(self, done: int, total: int, message: str) -> None:
        self.progress_reports.append(JobProgress(done, total or None, message))

    def log(self, text: str) -> None:
        self.logs.append(text.removesuffix("\n"))

    async def publish(self, _wait: object, result: _core.NewEvent) -> _core.Receipt:
        is_duplicate = self.result is not None
        self.result = self.result or result.as_event("test.results")
        return _core.Receipt("test.results", 0, 0, 0, is_duplicate)

    def fire(self, *_: object) -> NoReturn:
        raise Invalid("fire: needs a job from a bus; test this handler with LocalBus", "INVALID", field="fire")
