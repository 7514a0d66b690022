"""What a run serves: queues, and their handlers by schema."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from .. import _core
from ..capacity.member import Share
from ..errors import Invalid
from ..runtime.waiting import Wait
from ..values.event import seconds
from .handlers import ANY_SCHEMA
from .log_capture import capture_logging

if TYPE_CHECKING:
    from .job import Execution

JOB_TIMEOUT = 3_600.0
BACKOFF, BACKOFF_MAX = 1.0, 60.0
LINGER = 0.01
REPLAY_UNSAFE = "replay-unsafe"
"""The capability that tells a pipeline replay to use the recorded results of a task."""

Callee = Callable[[list["Execution"]], Any]
"""Runs user code for one job or a batch. On an event loop, it returns an awaitable."""


@dataclass(frozen=True, eq=False)
class Registration:
    """An operator, as its queues need it. They share its slots."""

    fields: Mapping[str, Any]
    """The arguments of `_core.Client.register_operator`."""
    topics: Collection[str]
    labels: Sequence[str] = ()
    provenance: tuple[str | None, str | None, str | None] = (None, None, None)
    """The default calibration, instrument and commit of results."""

    @property
    def slot_count(self) -> int:
        return int(self.fields["max_parallel_jobs"])

    @property
    def app_version(self) -> str | None:
        """`APP@VERSION`, if the operator belongs to an app."""
        return "{app}@{version}".format_map(self.fields) if "app" in self.fields else None


class Subscription:
    """The handler and settings for a topic's jobs of one schema."""

    def __init__(
        self,
        queue: _core.Topic,
        registration: Registration,
        callee: Callee,
        options: Mapping[str, Any],
        *,
        schemas: Sequence[str],
        is_async: bool,
        reads_payloads: bool,
    ) -> None:
        """`options` are those of `subscribe`."""
        self.registration = registration
        self.callee = callee
        """The only setting that can change during a run."""
        self.options = options
        self.schemas = schemas
        """Those that any of the topic's handlers accepts. Empty if one accepts all."""
        self.is_async = is_async
        self.reads_payloads = reads_payloads
        """Whether a job fails before the call unless its payload is a JSON object. A task parses its own."""
        self.topic = queue.name
        self.results_topic = queue.results_topic
        self.attempts_max = queue.attempts_max
        self.is_exclusive = queue.exclusive
        self.runs_at_most_once = queue.exclusive or queue.attempts_max == 1
        self.app_version = registration.app_version
        """The jobs that the handler submits are pinned to it."""
        self.group: str = options.get("group") or registration.fields["operator_type"]
        self.job_timeout = seconds(options.get("job_timeout", JOB_TIMEOUT))
        batch_size = int(options.get("batch_size", 0))
        self.batch_size = min(batch_size, 1) if queue.exclusive else batch_size
        """0 if the handler takes single jobs."""
        self.linger = seconds(options.get("linger", LINGER))
        self.replay_safe: bool | None = options.get("replay_safe")
        # A release needs no worker of a task that has registered as unsafe.
        is_needed = self.replay_safe is not None and REPLAY_UNSAFE not in registration.fields.get("capabilities", ())
        self.replays: str = options.get("replays", "also" if self.app_version and is_needed else "no")
        self.has_tracebacks: bool = options.get("tracebacks", True)
        self.captures_logging: bool = options.get("capture_logging", False)
        self.last_warning = ("", 0.0)
        """Why jobs last had to wait, and when that was logged."""
        if self.captures_logging:
            capture_logging()

    async def check(self, wait: Wait, client: _core.Client) -> None:
        """Raises if the queue cannot be served. It leases no job."""
        topic = self.topic
        if not self.results_topic:
            raise Invalid(
                f"topic: {topic} is not a jobs topic; use a name that ends in .jobs", "INVALID", field="topic"
            )
        if self.options.get("silence") is not None and not self.is_exclusive:
            raise Invalid(f"silence: needs an exclusive queue, and {topic} is not one", "INVALID", field="silence")
        await wait(client.check_worker(topic, self.group))
        await wait(client.describe_topic(self.results_topic))

    def settings(self, schema: str) -> _core.HandlerSettings:
        options, operator_type = self.options, self.registration.fields["operator_type"]
        backoff = seconds(options.get("backoff", BACKOFF)), seconds(options.get("backoff_max", BACKOFF_MAX))
        return schema, self.job_timeout, *backoff, options.get("result_schema", f"arqonbus.{operator_type}.result.v1")


class ServedQueue:
    """The subscriptions of one topic."""

    core: _core.Queue
    presence: _core.Presence
    """Both are set by `Run.serve`."""

    def __init__(self, by_schema: Mapping[str, Subscription], share: Share | None = None) -> None:
        self.by_schema = by_schema
        self.default = by_schema.get(ANY_SCHEMA) or next(iter(by_schema.values()))
        """Gets the jobs without a schema, and handles or rejects those with an unknown one."""
        self.topic = self.default.topic
        self.share = share
        """For a task whose calls need room."""
        self.has_asked = share is None
        """Whether it has asked for jobs. Only the answer says whether its version is live."""

    def subscription_of(self, job: _core.Event) -> Subscription:
        return self.default if len(self.by_schema) == 1 else self.by_schema.get(job.schema, self.default)

    def declared_schemas(self) -> list[str]:
        schemas = self.by_schema.keys() - {ANY_SCHEMA}
        if schemas and ANY_SCHEMA in self.by_schema:
            # The worker's list overrides the registration's, which the handler without a schema still serves.
            schemas.update(self.default.registration.fields.get("supported_schemas", ()))
        return sorted(schemas)
