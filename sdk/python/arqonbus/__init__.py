"""The ArqonBus Python client: publish and consume events, submit and process jobs.

Example:

    from arqonbus import BusClient

    with BusClient.connect() as bus:  # uses the variables that `arqon up` prints
        bus.publish("greetings", {"hello": "world"})
"""

from typing import TYPE_CHECKING

from ._core import Event, NewEvent, Receipt, Topic
from .bus.aio import AsyncBusClient, AsyncConsumer, AsyncGroupConsumer, AsyncJob, AsyncStreamReader, AsyncWorker
from .bus.sync import BusClient, Delivery
from .client.consumer import Change, Consumer, GroupConsumer
from .client.events import JobEvent
from .client.handles import AsyncJobHandle, JobHandle, JobReport, JobState
from .client.joins import Join, JoinedJob
from .client.listing import AsyncFailedJobs, FailedJobs, JobFilter, JobPage, ListedJob
from .client.pipelines import CancelledPipeline, Pipeline, PipelineStep
from .client.queues import QueueChange, QueueSettings
from .client.reports import JobProgress
from .client.schedules import Schedule
from .client.steps import JobSteps, RecordedStep
from .client.streams import (
    AsyncStreamWriter,
    StreamChunk,
    StreamEnd,
    StreamGap,
    StreamItem,
    StreamOptions,
    StreamReader,
    StreamStart,
    StreamWriter,
)
from .errors import (
    AccessDenied,
    AlreadyAnswered,
    BusError,
    Closed,
    Forked,
    Invalid,
    JobFailed,
    LeaseLost,
    NoResult,
    NotFound,
    OffsetOutOfRange,
    QuotaExceeded,
    Restarted,
    TimedOut,
    TopicRecreated,
    Unavailable,
    UnknownOutcome,
)
from .hardware.pulse import AsyncPulse, DeviceUnavailable, FireOptions, Pulse, PulseInterrupted, PulseRefused
from .hardware.rigs import Allowance, Budget, OpenPulse, StopStatus
from .runtime.effects import Replay
from .sweeps.history import History
from .sweeps.point import SweepPoint
from .sweeps.sweep import AsyncSweep, Sweep
from .tasks.app import App
from .tasks.calls import Call
from .tasks.handles import TaskHandle
from .tasks.mapping import TaskMap
from .tasks.options import TaskOptions
from .tasks.question import OpenQuestion, Question, QuestionHandle, QuestionOptions
from .tasks.task import Task
from .values.event import Cause, EventOptions, JobOptions, JobOutcome, new_event
from .worker.current_job import current_job
from .worker.job import AsyncJobMessage, JobMessage, JobOver, NoJob, Retry
from .worker.leases import Job, Worker
from .worker.operator import OperatorOptions, SubscribeOptions

if TYPE_CHECKING:
    from .local import LocalBus
else:

    def __getattr__(name: str) -> object:
        """Imports `LocalBus` on first use, because most programs do not need the modules that it loads."""
        if name != "LocalBus":
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        from .local import LocalBus

        return LocalBus


__all__ = [
    "AccessDenied",
    "Allowance",
    "AlreadyAnswered",
    "App",
    "AsyncBusClient",
    "AsyncConsumer",
    "AsyncFailedJobs",
    "AsyncGroupConsumer",
    "AsyncJob",
    "AsyncJobHandle",
    "AsyncJobMessage",
    "AsyncPulse",
    "AsyncStreamReader",
    "AsyncStreamWriter",
    "AsyncSweep",
    "AsyncWorker",
    "Budget",
    "BusClient",
    "BusError",
    "Call",
    "CancelledPipeline",
    "Cause",
    "Change",
    "Closed",
    "Consumer",
    "Delivery",
    "DeviceUnavailable",
    "Event",
    "EventOptions",
    "FailedJobs",
    "FireOptions",
    "Forked",
    "GroupConsumer",
    "History",
    "Invalid",
    "Job",
    "JobEvent",
    "JobFailed",
    "JobFilter",
    "JobHandle",
    "JobMessage",
    "JobOptions",
    "JobOutcome",
    "JobOver",
    "JobPage",
    "JobProgress",
    "JobReport",
    "JobState",
    "JobSteps",
    "Join",
    "JoinedJob",
    "LeaseLost",
    "ListedJob",
    "LocalBus",
    "NewEvent",
    "NoJob",
    "NoResult",
    "NotFound",
    "OffsetOutOfRange",
    "OpenPulse",
    "OpenQuestion",
    "OperatorOptions",
    "Pipeline",
    "PipelineStep",
    "Pulse",
    "PulseInterrupted",
    "PulseRefused",
    "Question",
    "QuestionHandle",
    "QuestionOptions",
    "QueueChange",
    "QueueSettings",
    "QuotaExceeded",
    "Receipt",
    "RecordedStep",
    "Replay",
    "Restarted",
    "Retry",
    "Schedule",
    "StopStatus",
    "StreamChunk",
    "StreamEnd",
    "StreamGap",
    "StreamItem",
    "StreamOptions",
    "StreamReader",
    "StreamStart",
    "StreamWriter",
    "SubscribeOptions",
    "Sweep",
    "SweepPoint",
    "Task",
    "TaskHandle",
    "TaskMap",
    "TaskOptions",
    "TimedOut",
    "Topic",
    "TopicRecreated",
    "Unavailable",
    "UnknownOutcome",
    "Worker",
    "current_job",
    "new_event",
]
