"""The recorded steps of a job, as its handle lists them."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Literal

from .._core import Event
from ..values import codec

RerunSteps = Literal["safe", "all", "none"]
"""Which finished steps a retry runs again. `none` also restores the checkpoint."""


@dataclass(frozen=True)
class RecordedStep:
    """One call of a step, or a checkpoint."""

    name: str
    state: Literal["returned", "raised", "running", "interrupted", "reused", "checkpoint"]
    """A `reused` result is from the run that this job retries. A `replay_safe` step is listed once it has ended."""
    replay_safe: bool
    group: str
    attempt: int
    worker: str
    time_ms: int
    """When it started."""
    run_seconds: float | None
    arguments: dict[str, Any] | None
    value: Any
    """The result or the checkpoint; or a failure that has no `error`."""
    error: str | None


@dataclass(frozen=True)
class JobSteps:
    """What one run of a job has recorded."""

    calls: list[RecordedStep]
    """By attempt, and then in the order of the calls. A result from an earlier attempt is listed only there."""
    checkpoint: RecordedStep | None
    """The latest one."""
    has_values: bool
    """False if the values were not asked for, or the token may not read the queue."""


def decode(stored: Event | None) -> Any:
    """A stored value, without a type."""
    if stored is None:
        return None
    return stored.payload if stored._header(codec.CONTENT_HEADER) == "bytes" else codec.value_of(stored)


def steps_of(fields: dict[str, Any], result_of: Callable[[str, Event], Any] | None = None) -> JobSteps:
    """`result_of` decodes the result of the step with this name."""

    def step_of(step: dict[str, Any]) -> RecordedStep:
        value = step["value"] if step["error"] is None else None
        if result_of and value is not None and step["state"] in ("returned", "reused"):
            value = result_of(step["name"], value)
        else:
            value = decode(value)
        return RecordedStep(**step | {"arguments": decode(step["arguments"]), "value": value})

    checkpoint = fields["checkpoint"] and step_of(fields["checkpoint"])
    return JobSteps(list(map(step_of, fields["calls"])), checkpoint, fields["has_values"])
