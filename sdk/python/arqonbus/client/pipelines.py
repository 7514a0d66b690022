"""The state of a pipeline: a job and the jobs that it has handed over to."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Literal

from ..errors import BusError


@dataclass(frozen=True)
class PipelineStep:
    """The latest run of one job. `bus.job_at(step.topic, step.partition, step.offset)` returns its handle."""

    topic: str
    partition: int
    offset: int
    state: str
    """As `ListedJob.state`. A job that has handed over has `succeeded`."""
    time_ms: int
    """When it was submitted; 0 if it is no longer retained."""
    ended_ms: int | None
    operator_version: str
    error: str
    """Why it failed, shortened to 256 bytes."""
    is_follow_up: bool
    """Whether it is the follow-up of a join."""
    is_shared: bool
    """Whether other callers may wait for it, so that cancelling this pipeline leaves it alone."""


@dataclass(frozen=True)
class Pipeline:
    """A job and the jobs that it has handed over to."""

    state: Literal["open", "succeeded", "failed", "cancelled", "unknown"]
    """That of the last job. `failed` includes expired and dead-lettered jobs."""
    steps: tuple[PipelineStep, ...]
    """The first 10,000 and the last."""
    step_count: int
    reason: str
    """Why the state is unknown."""


@dataclass(frozen=True)
class CancelledPipeline:
    """Job counts after a pipeline is cancelled. It is true if any job was cancelled."""

    cancelled: int
    shared: int
    """Open jobs that keep running, because other callers may wait for them."""

    def __bool__(self) -> bool:
        return self.cancelled > 0


def pipeline_of(fields: dict[str, Any]) -> Pipeline:
    steps = tuple(PipelineStep(**step) for step in fields.pop("steps"))
    return Pipeline(steps=steps, **fields)


def cancelled_of(*reports: tuple[int, int, int, str | None]) -> CancelledPipeline:
    """Adds up the reports of cancellations. Raises an error if a part of a pipeline may still run."""
    cancelled = sum(report[0] for report in reports)
    if skipped := sum(report[2] for report in reports):
        example = next(report[3] for report in reports if report[3])
        message = f"jobs cancelled: {cancelled}; parts that may still run: {skipped}, such as {example}"
        raise BusError(message, "INCOMPLETE")
    return CancelledPipeline(cancelled, sum(report[1] for report in reports))
