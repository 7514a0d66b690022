"""Listing and finding jobs, and retrying those that failed."""

from __future__ import annotations

import warnings
from collections.abc import AsyncIterator, Iterator, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any, NamedTuple, TypedDict, Unpack

from .. import _core
from ..errors import BusError, Invalid, NotFound
from ..runtime.connection import Connection, logger
from ..runtime.dispatcher import outcome
from ..runtime.effects import require_effects
from ..values.event import millis
from .handles import AsyncJobHandle, JobHandle
from .pipelines import PipelineStep
from .reports import JobProgress
from .steps import RerunSteps

PAGE_COUNT_MAX = 1_000

Response = tuple[list[dict[str, Any]], str | None, str | None, int]
"""A page's jobs, its cursor, an error of the filter, and how many jobs have an unknown final outcome."""


class JobFilter(TypedDict, total=False):
    """Selects jobs. A job must match every option that is given."""

    state: str | Sequence[str]
    """Any of these states (`open`, `scheduled`, `waiting`, `running`, `retrying`, `done`), or any of these outcomes
    (`succeeded`, `failed`, `cancelled`, `expired`, `dead`). `open` is every state but `done`.
    """
    job_id: str
    key: str | bytes
    worker: str
    """The worker or operator id that holds the lease. With outcomes: the operator id in the result."""
    since: datetime | timedelta
    """Submitted at or after this time. A `timedelta` means that long ago."""
    until: datetime | timedelta
    """Submitted before this time."""
    filter: str
    """A CEL expression over `event` and `data` (the payload), such as `data.epochs > 1`."""
    pipeline: bool
    """By default, a job has the state of its pipeline's last job. `False` looks only at the job itself."""


@dataclass(frozen=True)
class ListedJob:
    """A job in a listing. `bus.job_at(job.topic, job.partition, job.offset)` returns its handle."""

    topic: str
    partition: int
    offset: int
    state: str
    """Its outcome, or its state if it has no result. See `JobFilter.state`; it may also be `ending` or `gone`.

    After a handover, this, `ended_ms` and `error` are those of the last step, and the state may be `unknown`.
    """
    job_id: str
    key: bytes
    time_ms: int
    """When it was submitted, or became due."""
    attempt: int
    worker: str
    """The worker that runs it, or the operator id in its result."""
    progress: JobProgress | None
    ended_ms: int | None
    operator_version: str
    error: str
    """Why it failed, shortened to 256 bytes."""
    latest_run: int | None = None
    """The offset of its last retry in the same partition, if it was retried."""
    retry_of: int | None = None
    """The offset of the run that it retries."""
    final_state: str | None = None
    """As `state`, but `unknown` also if it has ended without a result. `None` with `pipeline=False`."""
    last_step: PipelineStep | None = None
    """Set if it has handed over."""


class JobPage(NamedTuple):
    """One page of a listing."""

    jobs: list[ListedJob]
    """A page scans for about a second at most, so it may be short or empty even though more jobs match."""
    cursor: str | None
    """Continues the listing with the same filter. `None` on the last page."""


class FailedJobsBase:
    """Properties shared by `FailedJobs` and `AsyncFailedJobs`."""

    def __init__(self, core: _core.FailedJobs, topic: str, refire: bool) -> None:
        """Use `BusClient.failed_jobs`."""
        self._core = core
        _warn_of(core.filter_error)
        warn_of_fired(topic, core.may_have_fired, refire)
        if self.skipped:
            logger.warning("%s: jobs that cannot be retried: %d, such as %s", topic, *core.skipped)

    @property
    def skipped(self) -> int:
        """How many jobs of pipelines cannot be retried, because they or their members were cancelled, expired or lost."""
        return self._core.skipped[0]

    @property
    def count(self) -> int:
        """The number of selected jobs."""
        return self._core.count

    @property
    def may_have_fired(self) -> int:
        """How many matching jobs of an exclusive queue may have fired. They are selected only with `refire=True`."""
        return self._core.may_have_fired

    def __repr__(self) -> str:
        return f"{type(self).__name__}(count={self.count})"


class FailedJobs(FailedJobsBase):
    """Failed and dead-lettered jobs that are selected for a retry."""

    def retry(self, *, live: bool = False, rerun_steps: RerunSteps = "safe") -> int:
        """Submits each job again, without its delay, expiry and id, and returns the number of new jobs.

        Each run is retried only once. An app's step stays on its pipeline's version, unless `live` is set.
        `rerun_steps` says which finished recorded steps run again: the `replay_safe` ones, all or none.
        """
        require_effects("retry jobs")
        if not live:
            warn_of_pins(self._core.pins().wait())
        return self._core.retry(live, rerun_steps).wait()


class AsyncFailedJobs(FailedJobsBase):
    """The asyncio version of `FailedJobs`."""

    async def retry(self, *, live: bool = False, rerun_steps: RerunSteps = "safe") -> int:
        """See `FailedJobs.retry`."""
        require_effects("retry jobs")
        if not live:
            warn_of_pins(await outcome(self._core.pins()))
        return await outcome(self._core.retry(live, rerun_steps))


def retry_all(steps: FailedJobs, live: bool, rerun_steps: RerunSteps) -> int:
    """Retries the jobs of pipelines, and then raises an error if others cannot be retried."""
    count = steps.retry(live=live, rerun_steps=rerun_steps)
    skipped, example = steps._core.skipped
    if skipped:
        raise BusError(f"jobs retried: {count}; jobs that cannot be: {skipped}, such as {example}", "INCOMPLETE")
    return count


def warn_of_pins(pins: dict[str, int], remedy: str = "live=True") -> None:
    """Logs which app versions will run retries."""
    for pin, count in pins.items():
        logger.warning("retries that stay on %s until it is retired: %d; %s uses the live version", pin, count, remedy)


def warn_of_fired(topic: str, count: int, refire: bool) -> None:
    """Logs how many jobs of a bulk action may have fired."""
    if count:
        effect = "selected to fire again" if refire else "left out; pass refire=True to fire such jobs again"
        logger.warning("%s: %d %s that may have fired: %s", topic, count, "job" if count == 1 else "jobs", effect)


def _warn_of(filter_error: str | None) -> bool:
    if filter_error is not None:
        warnings.warn(f"jobs on which the filter failed are left out, such as {filter_error}", stacklevel=4)
    return filter_error is not None


def _plain(options: JobFilter) -> dict[str, Any]:
    """Converts a filter to the form that the Rust extension expects."""
    for name in options.keys() - JobFilter.__optional_keys__:
        raise TypeError(f"unexpected keyword argument {name!r}; expected {', '.join(JobFilter.__annotations__)}")
    state, key = options.get("state"), options.get("key")
    return {
        "states": [state] if isinstance(state, str) else list(state or ()),
        "job_id": options.get("job_id"),
        "key": key.encode() if isinstance(key, str) else key,
        "worker": options.get("worker"),
        "since_ms": time_ms("since", options.get("since")),
        "until_ms": time_ms("until", options.get("until")),
        "expression": options.get("filter"),
        "pipeline": bool(options.get("pipeline", True)),
    }


def time_ms(field: str, time: object) -> int | None:
    if isinstance(time, timedelta):
        return millis(datetime.now().astimezone() - time)
    if isinstance(time, datetime):
        return millis(time)
    if time is None:
        return None
    raise Invalid(f"{field} must be a datetime or timedelta, not {type(time).__name__}", "INVALID", field=field)


class Pager:
    """The state of a listing of up to `limit` jobs."""

    def __init__(self, topic: str, limit: int | None, options: JobFilter, cursor: str | None = None) -> None:
        if limit is not None and limit < 1:
            raise Invalid(f"limit is {limit}; expected 1 or more", "INVALID", field="limit")
        self._topic, self._remaining, self._filter, self._cursor = topic, limit, _plain(options), cursor
        self.is_finished = self._has_warned = False

    def request(self, core: _core.Client) -> _core.Pending[Response]:
        count = min(self._remaining or PAGE_COUNT_MAX, PAGE_COUNT_MAX)
        return _core.list_jobs(core, self._topic, self._filter, count, self._cursor)

    def advance(self, response: Response) -> JobPage:
        jobs, self._cursor, filter_error, unknown_count = response
        if unknown_count:
            warnings.warn(f"jobs of {self._topic} whose final outcome is unknown are left out", stacklevel=3)
        for fields in jobs:
            fields["last_step"] = fields["last_step"] and PipelineStep(**fields["last_step"])
        if not self._has_warned:
            self._has_warned = _warn_of(filter_error)
        if self._remaining is not None:
            self._remaining -= len(jobs)
        self.is_finished = self._cursor is None or self._remaining == 0
        return JobPage([ListedJob(self._topic, **fields) for fields in jobs], self._cursor)


def _found(job: _core.JobHandle | None, topic: str, job_id: str) -> _core.JobHandle:
    if job is None:
        raise NotFound(f"{topic} has no job with the id {job_id!r}", "TARGET_NOT_FOUND", field="job_id")
    return job


class ListingMixin:
    """The listing methods of `BusClient`."""

    _connection: Connection

    def list_jobs(self, topic: str, *, limit: int | None = None, **options: Unpack[JobFilter]) -> Iterator[ListedJob]:
        """Yields the jobs that match a `JobFilter`, newest first, and fetches pages as needed.

        A listing by outcome is ordered by when the jobs ended.
        """
        pager = Pager(topic, limit, options)
        while not pager.is_finished:
            yield from pager.advance(pager.request(self._connection.core).wait()).jobs

    def list_jobs_page(
        self, topic: str, *, limit: int = 100, cursor: str | None = None, **options: Unpack[JobFilter]
    ) -> JobPage:
        """Returns one page of `list_jobs`, with 1,000 jobs at most. Pass its `cursor` to get the next."""
        pager = Pager(topic, limit, options, cursor)
        return pager.advance(pager.request(self._connection.core).wait())

    def job_by_id(self, topic: str, job_id: str) -> JobHandle:
        """Returns a handle to the job that was submitted with this id, or raises `NotFound`.

        A recent id is found at once. For an older or unknown id, all retained jobs may be scanned.
        """
        return JobHandle(_found(_core.job_by_id(self._connection.core, topic, job_id).wait(), topic, job_id))

    def failed_jobs(self, topic: str, *, refire: bool = False, **options: Unpack[JobFilter]) -> FailedJobs:
        """Selects the jobs that match a `JobFilter` and whose latest run failed or was dead-lettered, for `retry()`.

        Jobs of an exclusive queue that may have fired are left out, unless `refire` is set. For a job that has
        handed over, or is the follow-up of a join, it selects the `failed_steps`, unless `pipeline` is `False`.
        """
        return FailedJobs(
            _core.failed_jobs(self._connection.core, topic, _plain(options), refire).wait(), topic, refire
        )

    def failed_steps(self, job: JobHandle, *, refire: bool = False) -> FailedJobs:
        """Selects the job at which a pipeline has failed, and for a join also its failed members, for `retry()`."""
        failed = _core.FailedJobs.of_pipeline(self._connection.core, job._core, refire)
        return FailedJobs(failed.wait(), job.location[0], refire)


class AsyncListingMixin:
    """The listing methods of `AsyncBusClient`. See `ListingMixin`."""

    _connection: Connection

    async def list_jobs(
        self, topic: str, *, limit: int | None = None, **options: Unpack[JobFilter]
    ) -> AsyncIterator[ListedJob]:
        """See `BusClient.list_jobs`."""
        pager = Pager(topic, limit, options)
        while not pager.is_finished:
            for job in pager.advance(await outcome(pager.request(self._connection.core))).jobs:
                yield job

    async def list_jobs_page(
        self, topic: str, *, limit: int = 100, cursor: str | None = None, **options: Unpack[JobFilter]
    ) -> JobPage:
        """See `BusClient.list_jobs_page`."""
        pager = Pager(topic, limit, options, cursor)
        return pager.advance(await outcome(pager.request(self._connection.core)))

    async def job_by_id(self, topic: str, job_id: str) -> AsyncJobHandle:
        """See `BusClient.job_by_id`."""
        job = await outcome(_core.job_by_id(self._connection.core, topic, job_id))
        return AsyncJobHandle(_found(job, topic, job_id))

    async def failed_jobs(self, topic: str, *, refire: bool = False, **options: Unpack[JobFilter]) -> AsyncFailedJobs:
        """See `BusClient.failed_jobs`."""
        return AsyncFailedJobs(
            await outcome(_core.failed_jobs(self._connection.core, topic, _plain(options), refire)), topic, refire
        )

    async def failed_steps(self, job: AsyncJobHandle, *, refire: bool = False) -> AsyncFailedJobs:
        """See `BusClient.failed_steps`."""
        failed = _core.FailedJobs.of_pipeline(self._connection.core, job._core, refire)
        return AsyncFailedJobs(await outcome(failed), job.location[0], refire)
