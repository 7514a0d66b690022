"""The options of a task, and how they are applied to its queue."""

from __future__ import annotations

import json
import shlex
from collections.abc import Mapping, Sequence
from contextlib import suppress
from hashlib import sha256
from typing import Any, Literal, NamedTuple, cast

from .._core import Topic, create_question_queue
from ..bus.sync import BusClient
from ..capacity.claims import amounts_of
from ..client.queues import QueueChange, QueueLimits, declare_queue, normalized
from ..client.schedules import CatchUp, Overlap
from ..errors import AccessDenied, Invalid, NotFound
from ..runtime.connection import logger
from ..runtime.effects import guarded
from ..values.event import JobOptions, Seconds, new_event
from ..worker.operator import check_subscription
from .origins import ScheduleOrigin
from .ownership import check_unnamed, claim

ATTEMPTS_MIN = 5
"""A job also uses an attempt when its worker dies, so a queue allows more than `retries` may need."""
QUEUE_DEFAULTS: Mapping[str, object] = {
    "concurrency": None,
    "rate": None,
    "key_concurrency": None,
    "key_rate": None,
    "fair": False,
    "large_payloads": True,
}
"""What a setting returns to when the code no longer declares it."""


class TaskOptions(QueueLimits, total=False):
    """Options of `App.task`. Those of `QueueLimits`, such as `rate` and `concurrency`, apply across all workers."""

    name: str
    """The operator type. Jobs go to `NAME.jobs`. Default: the function's name."""
    version: str
    """Recorded on every result, and selects the workers of a replay. Default: `1`. A named app sets it for all tasks."""
    schema: str
    """The schema name of its jobs, such as `count.job.v1`. Its workers declare it, and fail jobs with another."""
    needs: Sequence[str]
    """Only a worker with all these labels runs the task."""
    uses: Mapping[str, float]
    """What one call or batch takes of its worker's offers, such as `{"gpu": 0.5, "vram_gb": 8}`."""
    priority: int
    """The default priority of its jobs."""
    ttl: Seconds
    """The default time to live of its jobs. It counts from submission, so it must exceed any `delay`."""
    retries: int
    """How often a job runs again after an exception. Default: 0, or 3 with `retry_on`."""
    retry_on: type[BaseException] | tuple[type[BaseException], ...]
    """The exceptions to retry. Default: `Exception`."""
    backoff: Seconds
    """The delay before the first retry. Default: 1 s."""
    backoff_max: Seconds
    """The longest delay before a retry. Default: 60 s."""
    timeout: Seconds
    """The job fails, without a retry, if the function takes longer. Default: 1 hour."""
    lease: Seconds
    """How long after its worker dies a job is delivered again. A running worker renews the lease. Default: 30 s."""
    linger: Seconds
    """How long a batch waits for more jobs. Default: 10 ms."""
    parallelism: int
    """Concurrent calls in one process. Default: 32 if `async`, 1 if batched or with several processes, else 4.

    For a plain function without batches, a worker's `--concurrency` raises the default to that of one process.
    """
    partitions: int
    """For a new queue. Default: 1."""
    schedule: str
    """A cron expression. The job has the default arguments."""
    zone: str
    """The time zone of the schedule, such as `Europe/Berlin`."""
    overlap: Overlap
    """What the schedule does if its previous job has not finished."""
    catch_up: CatchUp
    """What the schedule does about runs that it has missed."""
    replays: Literal["no", "also", "only"]
    """Whether its workers take the jobs of replays. Default: `"also"` for a `replay_safe` task of a named app."""
    replay_safe: bool
    """Whether a replay may run it. Use `False` if it sends mail, charges a card or writes to a database.

    Until it is declared, here or in the `App`, replays that allow no effects are refused.
    """
    tracebacks: bool
    """Whether the result of a failed job includes the traceback. Default: `True`."""
    capture_logging: bool
    """Whether the `logging` records of a call go to its job's log. Default: `False`."""


def _pick(options: Mapping[str, Any], *names: str) -> Any:
    return {name: options[name] for name in names if name in options}


def job_options(options: TaskOptions) -> JobOptions:
    return cast(JobOptions, _pick(options, "schema", "needs", "priority", "ttl"))


def subscribe_options(options: TaskOptions) -> dict[str, Any]:
    same = (
        "schema",
        "backoff",
        "backoff_max",
        "lease",
        "batch_size",
        "linger",
        "replays",
        "replay_safe",
        "tracebacks",
        "capture_logging",
    )
    retrying = {"retries": _retries(options), "retry_on": options.get("retry_on", Exception)}
    return {"job_timeout": options.get("timeout", 3_600.0), **retrying, **_pick(options, *same)}


def _retries(options: TaskOptions) -> int:
    return options.get("retries", 3 if "retry_on" in options else 0)


def check(options: TaskOptions) -> None:
    """Raises `Invalid` for the mistakes that can be found without a bus."""
    known = sorted({*TaskOptions.__annotations__, "batch_size"})
    for name in options.keys() - known:
        raise Invalid(f"{name} is not a task option; expected one of {', '.join(known)}", "INVALID", field=name)
    for name, text in _pick(options, "name", "version", "schema", "schedule").items():
        if not isinstance(text, str):
            raise Invalid(f"{name} is {text!r}, it must be a string", "INVALID", field=name)
    for name in () if "schedule" in options else _pick(options, "zone", "overlap", "catch_up"):
        raise Invalid(f"{name}: needs schedule", "INVALID", field=name)
    amounts_of(options.get("uses", {}), "uses")
    check_subscription(subscribe_options(options))
    _queue_settings(options)
    new_event(**job_options(options))


def _queue_settings(options: TaskOptions) -> dict[str, Any]:
    return normalized(_pick(options, *QueueLimits.__annotations__))


def _removable(settings: Mapping[str, Any]) -> dict[str, Any]:
    return {field: value for field, value in settings.items() if QUEUE_DEFAULTS.get(field, value) != value}


class Record(NamedTuple):
    """What a task's code declares, as its queue stores it."""

    settings: str
    """A JSON object: the limits and, with a schedule, its options and origin."""
    cron: str

    @staticmethod
    def of_code(options: TaskOptions, origin: ScheduleOrigin | None) -> Record:
        settings = _removable(_queue_settings(options))
        if "schedule" in options:
            settings |= {"origin": origin, **_pick(options, "zone", "overlap", "catch_up")}
        return Record(json.dumps(settings, sort_keys=True), options.get("schedule", ""))

    @staticmethod
    def of_queue(queue: Topic) -> Record | None:
        _, settings, cron = queue._task
        return Record(settings, cron) if settings else None

    @property
    def label(self) -> str:
        """Marks the workers that declare it, among the task options of their registration."""
        return "record-" + sha256(json.dumps(self).encode()).hexdigest()[:16]


def open_queue(bus: BusClient, topic: str, app: str | None, options: TaskOptions, answer_schema: str | None) -> Topic:
    """Returns the task's queue, and creates it if it is missing. Raises `Invalid` if it belongs to another app."""
    try:
        queue = bus.describe_topic(topic)
    except NotFound:
        queue = _create_queue(bus, topic, app, options, answer_schema)
    if (queue.answer_schema is None) != (answer_schema is None):
        kind = "for workers" if answer_schema else "questions"
        raise Invalid(
            f"name: the jobs of {topic} are {kind}; pass name=, or delete that queue", "INVALID", field="name"
        )
    if app is not None:
        return claim(bus, queue, app)
    check_unnamed(queue)
    return queue


def _create_queue(
    bus: BusClient, topic: str, app: str | None, options: TaskOptions, answer_schema: str | None
) -> Topic:
    attempts_max = max(ATTEMPTS_MIN, _retries(options) + 1)
    partitions = options.get("partitions", 1)
    try:
        if answer_schema is None:
            bus.create_topic(topic, partitions=partitions, attempts_max=attempts_max)
        else:
            guarded(create_question_queue(bus._connection.core, topic, partitions, answer_schema), bus).wait()
    except AccessDenied as problem:
        setting = (
            f"--answer-schema <(echo {shlex.quote(answer_schema)})"
            if answer_schema
            else f"--attempts-max {attempts_max}"
        )
        command = f"arqon topic create {topic} {setting} && arqon queue set {topic} --large-payloads"
        message = f"{topic} does not exist, and cannot be created ({problem}); ask an administrator to run `{command}`"
        raise NotFound(message, "TARGET_NOT_FOUND", field="topic") from None
    declared = _queue_settings(options)
    change = cast(QueueChange, {"large_payloads": True} | declared)
    settings = json.dumps(_removable(declared), sort_keys=True)
    pending = declare_queue(bus._connection, topic, change, app=app, settings=settings, is_reserved=app is not None)
    return guarded(pending, bus).wait()


def check_attempts(queue: Topic, options: TaskOptions) -> None:
    topic, needed = queue.name, _retries(options) + 1
    if queue.attempts_max < needed:
        advice = f"run `arqon topic alter {topic} --attempts-max {needed}`"
        raise Invalid(
            f"retries: {topic} allows only {queue.attempts_max} attempts; {advice}", "INVALID", field="retries"
        )


def apply(bus: BusClient, name: str, topic: str, options: TaskOptions, origin: ScheduleOrigin | None) -> None:
    """Sets the limits and the schedule that a task declares. Without permission, they must be set already.

    Removes those that earlier code has set and this code lacks, unless an administrator has changed them since.
    """
    _, recorded, recorded_cron = bus.describe_topic(topic)._task
    earlier, declared, cron = json.loads(recorded or "{}"), _queue_settings(options), options.get("schedule", "")
    record = Record.of_code(options, origin)
    settings = vars(bus.queue_settings(topic))
    change = {field: value for field, value in declared.items() if settings[field] != value}
    dropped = (earlier.keys() & QUEUE_DEFAULTS.keys()) - declared.keys()
    removed = {field: QUEUE_DEFAULTS[field] for field in dropped if settings[field] == earlier[field]}
    try:
        if recorded_cron and not cron:
            _delete_schedule(bus, name, topic, recorded_cron)
        if change or (recorded or "{}", recorded_cron) != record:
            declare_queue(bus._connection, topic, cast(QueueChange, removed | change), **record._asdict()).wait()
        if change or removed:
            logger.info("%s: set %s", topic, removed | change)
    except AccessDenied as problem:
        if change:
            raise _unapplied(name, str(change), f"arqon queue set {topic}", problem) from None
        if left := [*removed, *(["schedule"] if recorded_cron and not cron else [])]:
            advice = "start a worker with `admin` on the queue once, or ask an administrator to remove it"
            logger.error(
                "%s no longer declares %s, which cannot be removed (%s); %s", name, ", ".join(left), problem, advice
            )
    if cron:
        _set_schedule(bus, name, topic, options)


def _delete_schedule(bus: BusClient, name: str, topic: str, cron: str) -> None:
    if any((it.name, it.topic, it.cron) == (name, topic, cron) for it in bus.schedules()):
        # Another worker may be faster.
        with suppress(NotFound):
            bus.delete_schedule(name)
        logger.info("%s: deleted the schedule %s, which the code no longer declares", topic, name)


def _set_schedule(bus: BusClient, name: str, topic: str, options: TaskOptions) -> None:
    timing = {"cron": options["schedule"], **_pick(options, "zone", "overlap", "catch_up")}
    try:
        known = next((schedule for schedule in bus.schedules() if schedule.name == name), None)
    except AccessDenied as problem:
        advice = "connect to a node, or replace the option with `arqon schedule set`"
        raise Invalid(
            f"schedule: cannot check that of {name} ({problem}); {advice}", "INVALID", field="schedule"
        ) from None
    if known is not None and known.topic != topic:
        raise Invalid(f"schedule: the name {name} is taken by a schedule of {known.topic}", "INVALID", field="schedule")
    try:
        bus.set_schedule(name, topic, **timing, **job_options(options))
    except AccessDenied as problem:
        if any(getattr(known, field, None) != value for field, value in timing.items()):
            flags = " ".join(f"--{field.replace('_', '-')} {shlex.quote(value)}" for field, value in timing.items())
            raise _unapplied(
                name, str(timing), f"arqon schedule set {name} --topic {topic} {flags} --payload '{{}}'", problem
            ) from None


def _unapplied(name: str, declared: str, command: str, problem: AccessDenied) -> AccessDenied:
    message = f"{name} declares {declared}, which cannot be set ({problem}); ask an administrator to use `{command}`"
    return AccessDenied(message, problem.code, field=problem.field)
