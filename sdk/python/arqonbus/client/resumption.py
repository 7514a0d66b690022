"""Resumes failed pipelines for a caller that asks for the same jobs again."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Any

from .. import _core
from ..errors import BusError, UnknownOutcome
from ..runtime.connection import logger
from .listing import warn_of_fired, warn_of_pins

Gather = Callable[[Sequence["_core.Pending[Any]"]], Awaitable[list[Any]]]
Location = tuple[str, int, int]

FOLLOW_BATCH_SIZE = 100


async def resume(
    gather: Gather, client: _core.Client, jobs: Sequence[_core.JobHandle], refire: bool = False
) -> set[Location]:
    """Retries the failed steps that these ended jobs of one queue have handed over to.

    Returns the jobs that must run again themselves: those that failed, and those whose step cannot be retried.
    """
    failed = await _failed_steps(gather, jobs)
    own = {job for job, step in failed.items() if step == job}
    for topic, partition in {job[:2] for job in failed.keys() - own}:
        offsets = [job[2] for job in failed if job[1] == partition and job not in own]
        if reason := await retry_steps(gather, client, topic, partition, offsets, refire):
            after = await _failed_steps(gather, [client.job(topic, partition, offset) for offset in offsets])
            if stuck := {job for job, step in after.items() if step == failed[job]}:
                logger.warning("%s: jobs that cannot be resumed and run again: %d (%s)", topic, len(stuck), reason)
                own |= stuck
    return own


async def _failed_steps(gather: Gather, jobs: Sequence[_core.JobHandle]) -> dict[Location, Location]:
    """The last step of each job whose pipeline has failed."""
    failed = {}
    for first in range(0, len(jobs), FOLLOW_BATCH_SIZE):
        batch = jobs[first : first + FOLLOW_BATCH_SIZE]
        for job, (step, ended) in zip(batch, await gather([job.follow(None, 0.0) for job in batch]), strict=True):
            if isinstance(ended, _core.Event) and ended.job_error is not None:
                failed[job.location] = step.location
    return failed


async def retry_steps(
    gather: Gather, client: _core.Client, topic: str, partition: int, offsets: list[int], refire: bool = False
) -> str | None:
    """Retries the unfinished steps and members of these jobs. If some cannot be retried, returns a reason."""
    try:
        steps: _core.FailedJobs
        (steps,) = await gather([_core.FailedJobs.unfinished(client, topic, partition, offsets, refire)])
        warn_of_fired(topic, steps.may_have_fired, refire)
        (pins,) = await gather([steps.pins()])
        warn_of_pins(pins, "`arqon job retry --live`")
        await gather([steps.retry(False)])
    except BusError as problem:
        if problem.retryable or isinstance(problem, UnknownOutcome):
            raise
        return str(problem)
    reason: str | None = steps.skipped[1]
    return reason
