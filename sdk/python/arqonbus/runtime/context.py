"""The jobs that the calling code runs for."""

from __future__ import annotations

from collections.abc import Sequence
from contextvars import ContextVar
from typing import TYPE_CHECKING, NamedTuple

from .._core import StepCall

if TYPE_CHECKING:
    from ..worker.job import Execution as Execution  # noqa: PLC0414 - the lower layers get the type here

current: ContextVar[Sequence[Execution]] = ContextVar("arqonbus_jobs", default=())
"""The jobs whose handler is running in this context: none, one, or a batch."""


class RunningStep(NamedTuple):
    name: str
    replay_safe: bool
    call: StepCall | None
    """`None` where a step is a plain function."""


running_step: ContextVar[RunningStep | None] = ContextVar("arqonbus_step", default=None)
"""The innermost step whose function is running in this context."""
