"""A daemon's metrics and readiness, with the names of the Rust daemons (`operators/src/framework/metrics.rs`)."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager

from prometheus_client import CollectorRegistry, Counter, Gauge, Histogram
from prometheus_client.openmetrics.exposition import generate_latest

from .. import _core
from ..bus.sync import BusClient
from ..errors import BusError
from ..hardware.pulse import DeviceUnavailable, PulseInterrupted, PulseRefused
from ..worker.job import Execution, JobMessage, Retry
from ..worker.operator import Handler

PROBE_SECONDS = 2.0
"""The interval and the timeout of the requests that show whether the bus is reachable."""


class Metrics:
    """The metrics and readiness of one daemon."""

    def __init__(self) -> None:
        self._registry = registry = CollectorRegistry()
        self._jobs = Counter("arqon_operator_jobs", "Jobs finished by this process", ["end"], registry=registry)
        self._running = Gauge("arqon_operator_running_jobs", "Jobs running now", registry=registry)
        self._duration = Histogram(
            "arqon_operator_job_duration_seconds",
            "Time in the handler",
            buckets=[0.001 * 2**power for power in range(22)],
            registry=registry,
        )
        self._heartbeat_failures = Counter(
            "arqon_operator_heartbeat_failures", "Registrations and heartbeats that failed", registry=registry
        )
        for end in ("done", "failed", "retried", "returned", "lost"):
            self._jobs.labels(end)
        self._bus: BusClient | None = None
        self._outage = ""

    def text(self) -> str:
        """All values in the OpenMetrics format."""
        return str(generate_latest(self._registry), "utf-8")  # type: ignore[no-untyped-call]

    def not_ready(self) -> str:
        """Why the daemon takes no jobs, or empty."""
        if self._bus is None:
            return "not registered"
        if (run := self._bus._operator.run) is None or run.executor.is_stopping:
            return "not taking jobs"
        refusals = (f"NOT_APPROVED: {reason}" for queue in run.queues.values() if (reason := queue.core.not_approved))
        return self._outage or next(refusals, "")

    def counted(self, handler: Handler) -> Handler:
        def handle(bus: BusClient, job: JobMessage) -> object:
            try:
                with self._running.track_inprogress(), self._duration.time():
                    returned = handler(bus, job)
            except BaseException as problem:
                self._jobs.labels(_end(job, problem)).inc()
                raise
            self._jobs.labels(_end(job, returned)).inc()
            return returned

        return handle

    @contextmanager
    def watching(self, bus: BusClient, topic: str) -> Iterator[None]:
        """Follows the state of a registered operator."""
        self._bus, ended = bus, threading.Event()

        def probe() -> None:
            counted = 0
            while not ended.wait(PROBE_SECONDS):
                if (presence := bus._operator._presence) and (count := presence.failure_count) > counted:
                    self._heartbeat_failures.inc(count - counted)
                    counted = count
                try:
                    bus._connection.core.describe_topic(topic).wait(PROBE_SECONDS)
                    self._outage = ""
                except BusError as problem:
                    self._outage = f"not taking jobs: cannot reach {topic}: {problem}"

        threading.Thread(target=probe, name="arqonbus-readiness", daemon=True).start()
        try:
            yield
        finally:
            ended.set()


def _end(job: JobMessage, returned: object) -> str:
    """The `end` label for what a handler has returned or raised."""
    if isinstance(job._execution, Execution) and job._execution.has_result:
        return "done"
    if job.is_lost:
        return "lost"
    is_postponed = isinstance(returned, DeviceUnavailable | PulseRefused) and returned.retry_in is not None
    if is_postponed or isinstance(returned, Retry | PulseInterrupted):
        return "retried"
    if isinstance(returned, _core.NewEvent):
        has_failed = returned.as_event(job.event.topic).job_error is not None
    elif isinstance(returned, dict):
        has_failed = bool(returned.get("error"))
    else:
        has_failed = isinstance(returned, BaseException)
    return "failed" if has_failed else "done"
