"""Workers and leased jobs."""

from __future__ import annotations

import sys
import weakref
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any, TypeVar, Unpack, overload

from .. import _core
from ..client.consumer import Remaining, Source
from ..client.reports import Reporting
from ..errors import Invalid
from ..hardware.pulse import FireOptions, Pulse
from ..runtime.connection import Connection
from ..runtime.effects import Replay, current_replay, loop_replay, scoped_job
from ..values.event import EventOptions, Payload, Seconds, new_event, seconds

T = TypeVar("T")


class JobBase(Reporting):
    """Properties shared by `Job` and `AsyncJob`."""

    def __init__(self, core: _core.Job) -> None:
        """Get jobs from a `Worker`."""
        self._core = core

    @property
    def event(self) -> _core.Event:
        """The job as it was submitted."""
        return self._core.event

    @property
    def payload(self) -> bytes:
        """The job's raw bytes."""
        return self._core.event.payload

    @overload
    def json(self, /, *, raw: bool = False) -> Any: ...
    @overload
    def json(self, kind: type[T], /, *, raw: bool = False) -> T: ...

    def json(self, kind: Any = None, /, *, raw: bool = False) -> Any:
        """Parses the payload; with `kind`, into that type. See `Event.json`."""
        return self._core.event.json(kind, raw=raw)

    @property
    def job_id(self) -> str | None:
        """The `job_id` that it was submitted with."""
        return self._core.event.job_id

    @property
    def attempt(self) -> int:
        """The attempt number, starting at 1. Only deliveries that reached the application count."""
        return self._core.attempt

    @property
    def replay(self) -> Replay | None:
        """The replay that this job belongs to, or `None` for a live job."""
        replay = self._core.replay
        return None if replay is None else Replay(*replay)

    @property
    def has_effects(self) -> bool:
        """`False` in a replay that was started without `--allow-effects`. Such a job cannot fire and must use a simulator."""
        return self.replay is None or self.replay.effects

    @contextmanager
    def scope(self) -> Iterator[None]:
        """Runs a block as this job's handler: new jobs get it as their parent, and writes need `has_effects`."""
        scope, loop, job = current_replay.set(self._core.replay), loop_replay.set(None), scoped_job.set(self.event)
        try:
            yield
        finally:
            current_replay.reset(scope)
            loop_replay.reset(loop)
            scoped_job.reset(job)

    @property
    def is_lost(self) -> bool:
        """Whether the lease is lost. Another worker may have the job, and this attempt no longer counts."""
        return self._core.is_lost

    @property
    def is_settled(self) -> bool:
        """Whether this attempt was ended, for example by `complete`, `ack` or `fail`."""
        return self._core.is_settled

    def __repr__(self) -> str:
        return repr(self._core)


class Job(JobBase):
    """A leased job. Settle it once, from any thread. The lease is renewed for as long as the work takes.

    A job that is garbage-collected without being settled fails and is retried.
    """

    def fire(self, **options: Unpack[FireOptions]) -> Pulse:
        """Use as `with job.fire(...) as pulse:` around one use of the hardware. See `FireOptions` and `Pulse`.

        Needs an exclusive queue and a registered operator. Once it has fired, a job that is not repeatable is never
        delivered again: without a result, it ends with `EFFECT_UNKNOWN`.
        """
        return Pulse(self._core, options)

    def complete(
        self, payload: Payload = b"", *, topic: str | None = None, **options: Unpack[EventOptions]
    ) -> _core.Receipt:
        """Publishes the job's single result, by default to the queue's results topic.

        If a result is already stored, that one is kept and `Receipt.duplicate` is true.
        """
        return self._core.complete(new_event(payload, **options), topic).wait()

    def ack(self) -> None:
        """Acknowledges the job without a result."""
        self._core.ack().wait()

    @staticmethod
    def ack_all(jobs: Sequence[Job]) -> list[Job]:
        """Acknowledges jobs in as few requests as possible. Returns those whose lease was lost."""
        return [jobs[number] for number in _core.ack_all([job._core for job in jobs]).wait()]

    def fail(self, reason: str) -> None:
        """Fails this attempt. The job is retried with increasing backoff, up to the topic's attempt limit."""
        self._core.fail(reason).wait()

    def retry(self, delay: Seconds, reason: str = "") -> None:
        """Like `fail`, with an explicit delay."""
        self._core.retry(seconds(delay), reason).wait()

    def put_back(self, delay: Seconds = 0.0) -> None:
        """Returns an unstarted job to the queue for redelivery after `delay`. Does not count as an attempt."""
        self._core.postpone(seconds(delay)).wait()


class Worker(Source[Job]):
    """Leases jobs from a topic as one member of a queue group. Thread-safe.

    `next` also blocks while the worker holds `parallelism` jobs.
    """

    def __init__(self, connection: Connection, core: _core.Worker) -> None:
        """Use `BusClient.worker`."""
        super().__init__()
        self._core = core
        connection.add(self)

    def __iter__(self) -> Iterator[Job]:
        """The body of the loop runs in the `scope` of its job."""

        def jobs() -> Iterator[Job]:
            while (job := self.next()) is not None:
                loop_replay.set((job.replay, reference, job.event))
                yield job
                loop_replay.set(None)
                del job

        iterator = jobs()
        reference = weakref.ref(iterator)
        return iterator

    def _next(self, remaining: Remaining) -> Job | None:
        while (job := self._core.take()) is None:
            if not self._core.ready(remaining()).wait():
                return None
        return Job(job)

    def next_many(self, count_max: int, timeout: float | None = None) -> list[Job]:
        """Returns up to `count_max` available jobs. Empty on timeout, if other threads took them, or after `stop`."""
        jobs: list[Job] = []
        if self._core.ready(timeout, count_max).wait():
            while len(jobs) < count_max and (job := self._core.take()) is not None:
                jobs.append(Job(job))
        return jobs

    def stop(self) -> None:
        """Stops leasing jobs. Calls blocked in `next` return `None`. Running jobs continue."""
        self._core.stop()

    def close(self, grace: Seconds = 0.0) -> int:
        """Stops, waits up to `grace` for running jobs, and requeues the rest. Returns the number requeued.

        That uses no attempt, unless the queue has one attempt or is exclusive, or an exception is being handled.
        """
        return self._core.close(seconds(grace), is_orderly_stop()).wait()

    def _close_operation(self) -> _core.Pending[Any]:
        return self._core.close(0.0, is_interrupted())


def is_orderly_stop() -> bool:
    """In a `finally` block, a running job may have caused the exception. Without an attempt, it would do so for ever."""
    return not isinstance(sys.exception(), Exception)


def is_interrupted() -> bool:
    """Of the ends of a `with` block or a process, only Ctrl-C is certainly no job's fault."""
    return isinstance(sys.exception(), KeyboardInterrupt)


def labels_of(labels: Sequence[str]) -> list[str]:
    if isinstance(labels, str):
        raise Invalid(f"labels must be a list, such as [{labels!r}]", "INVALID", field="labels")
    return list(labels)
