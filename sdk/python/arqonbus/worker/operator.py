"""Operators: worker services that register with the bus, process jobs and publish results."""

from __future__ import annotations

import asyncio
import re
import socket
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextvars import copy_context
from datetime import timedelta
from difflib import get_close_matches
from functools import partial
from inspect import iscoroutinefunction
from numbers import Real
from typing import TYPE_CHECKING, Any, ClassVar, Final, Literal, TypedDict, Unpack, overload

from .. import _core
from ..errors import Invalid
from ..hardware.silence import SilenceHook, check_hook
from ..runtime.connection import Connection, logger
from ..runtime.context import current
from ..runtime.locks import cached_property
from ..runtime.signals import is_main_task, stop_handlers
from ..runtime.waiting import Wait, blocking, run_blocking
from ..values.event import Seconds, seconds
from .handlers import ANY_SCHEMA, Subscribed, TopicHandlers, schemas_of
from .job import AsyncJobMessage, Execution, JobMessage, NoJob
from .leases import labels_of
from .running import Run
from .subscription import BACKOFF, BACKOFF_MAX, Registration, ServedQueue, Subscription

if TYPE_CHECKING:
    from ..bus.aio import AsyncBusClient
    from ..bus.sync import BusClient

Handler = Callable[["BusClient", JobMessage], object]
AsyncHandler = Callable[["AsyncBusClient", AsyncJobMessage], Awaitable[object]]
BatchHandler = Callable[["BusClient", list[JobMessage]], object]
AsyncBatchHandler = Callable[["AsyncBusClient", list[AsyncJobMessage]], Awaitable[object]]

DAY = 24 * 3_600.0
BATCH_SIZE_MAX = 1_000
PROVENANCE_KEYS: Final = ("calibration", "instrument", "commit")
PROVENANCE_SIZE_MAX = 200
ALLOWED_VALUES = {
    "hardware_profile": ("cpu", "gpu", "fpga", "audio", "optical"),
    "stage": ("prototype", "staging", "production"),
    "resource_limits": ("max_parallel_jobs", "max_energy_joules", "max_runs"),
}


class OperatorOptions(TypedDict, total=False):
    """Metadata that an operator registers."""

    version: str
    """Recorded on every result. Default: `1`."""
    app: str
    """The app that it is released with, whose version is `version`. It registers once it runs its subscriptions."""
    stage: str
    """`prototype`, `staging` (the default) or `production`."""
    hardware_profile: str
    """`cpu` (the default), `gpu`, `fpga`, `audio` or `optical`."""
    supported_schemas: Sequence[str]
    """For routing, on topics that have a handler without `schema=`."""
    resource_limits: Mapping[str, float]
    """`max_parallel_jobs` limits concurrent handlers (default 4).

    `max_energy_joules` and `max_runs` limit what an exclusive queue may have spent when this operator fires, in
    addition to the queue's own budget. Only `job.fire` counts; a warning is logged where they have no effect.
    """
    capabilities: Sequence[str]
    """Free-form labels. Like `hardware_profile`, they count for routing."""
    labels: Sequence[str]
    """Labels for routing: a job that needs some goes only to an operator that has them all."""
    calibration: str
    """The default for its handlers' results; see `EventOptions`. Not added in a replay without effects."""
    instrument: str
    """As `calibration`."""
    commit: str
    """The default for its handlers' results, also in replays."""


class SubscribeOptions(TypedDict, total=False):
    """Options of `subscribe`."""

    schema: str | Sequence[str]
    """The schemas that the handler accepts. Default: any for which the topic has no other handler.

    The bus prefers the workers that declare a job's schema. A job that no handler accepts gets an error result.
    """
    group: str
    """Each group gets every job, and its operators share them. Default in every SDK: the operator type."""
    result_schema: str
    """The schema of results that do not set one. Default: `arqonbus.TYPE.result.v1`."""
    job_timeout: Seconds
    """The job fails if its handler takes longer. Default: 1 hour.

    If the handler keeps running, `run_forever` exits the process; with `start`, the handler's slot is lost.
    """
    lease: Seconds
    """Time until a dead process's jobs are redelivered. Renewed while the handler runs. Default: 30 s."""
    replays: Literal["no", "also", "only"]
    """Whether to accept replayed jobs: see `JobMessage.replay`. Default: `no`."""
    tracebacks: bool
    """`False` omits the traceback and exception type from the headers of failed results. Default: `True`."""
    replay_safe: bool
    """`True` declares that the handler has no external side effects, or has them only if `job.has_effects`.

    Otherwise replayed jobs fail without reaching the handler, unless the replay allows effects. With `False`, a pipeline
    replay uses the recorded results instead.
    """
    retry_on: type[BaseException] | tuple[type[BaseException], ...]
    """Exceptions that fail only the attempt. The job is dead-lettered after the queue's last attempt. Default: none."""
    retries: int
    """After this many retries, such an exception fails the job instead. Default: only the queue's limit applies."""
    backoff: Seconds
    """The delay before the first retry. It doubles each time, and jitter takes off up to a quarter. Default: 1 s."""
    backoff_max: Seconds
    """The longest delay, at most a day. Default: 60 s."""
    labels: Sequence[str]
    """Labels for routing, in addition to the operator's."""
    capture_logging: bool
    """`True` adds the handler's `logging` records to the job's log. Default: `False`."""
    silence: SilenceHook | None
    """Exclusive queues: switches the device off, reconnecting if necessary, and raises if it cannot.

    It runs in its own thread when a pulse is interrupted or its block raises, when the process exits during a pulse, and
    when another gateway has left a pulse open. It may run several times. If it fails or takes over 30 s, it is retried
    and the queue starts no job.
    """


def check_subscription(options: Mapping[str, Any]) -> None:
    retry_on = options.get("retry_on", ())
    kinds = retry_on if isinstance(retry_on, tuple) else (retry_on,)
    if not all(isinstance(kind, type) and issubclass(kind, BaseException) for kind in kinds):
        message = f"retry_on is {retry_on!r}, it must be an exception class or a tuple of them"
        raise Invalid(message, "INVALID", field="retry_on")
    for field, default, limit in (("backoff", BACKOFF, DAY), ("backoff_max", BACKOFF_MAX, DAY), ("linger", 0, 60)):
        value = options.get(field, default)
        if not (isinstance(value, Real | timedelta) and 0 <= seconds(options.get(field, default)) <= limit):
            raise Invalid(f"{field} is {value!r}, it must be 0 to {limit:.0f} seconds", "INVALID", field=field)
    if not (isinstance(retries := options.get("retries", 0), int) and retries >= 0):
        raise Invalid(f"retries is {retries!r}, it must be 0 or more", "INVALID", field="retries")
    if not isinstance(is_safe := options.get("replay_safe", False), bool):
        raise Invalid(f"replay_safe is {is_safe!r}, it must be True or False", "INVALID", field="replay_safe")
    if "linger" in options and "batch_size" not in options:
        raise Invalid("linger: needs batch_size", "INVALID", field="linger")
    if (size := options.get("batch_size", 1)) not in range(1, BATCH_SIZE_MAX + 1):
        raise Invalid(f"batch_size is {size!r}, it must be 1 to {BATCH_SIZE_MAX}", "INVALID", field="batch_size")
    schemas_of(options)
    labels_of(options.get("labels", ()))
    check_hook(options.get("silence"))


def check_app(name: object, version: object) -> None:
    if not (isinstance(name, str) and re.fullmatch(r"[\w-]+(\.[\w-]+)*", name, re.ASCII)):
        message = f"the app's name is {name!r}, it must consist of ASCII letters, digits, '.', '-' and '_'"
        raise Invalid(message, "INVALID", field="app")
    if not (isinstance(version, str) and re.fullmatch(r"[^\s*]{1,200}", version)):
        message = f"version is {version!r}, but an app needs a string of 1 to 200 characters without spaces or '*'"
        raise Invalid(message, "INVALID", field="version")


def check_slot_count(count: object) -> None:
    if count not in range(1, 1_001):
        raise Invalid("resource_limits: max_parallel_jobs must be 1 to 1000", "INVALID", field="resource_limits")


def _check(field: str, *values: str) -> None:
    for value in values:
        if value not in ALLOWED_VALUES[field]:
            raise Invalid(
                f"{field}: {value!r} is not one of {', '.join(ALLOWED_VALUES[field])}", "INVALID", field=field
            )


def _call_handler(bus: object, handler: Callable[[Any, Any], Any], executions: list[Execution]) -> Any:
    """Gives the handler its jobs, and a copy of the client that is bound to them."""
    first = executions[0]
    kind = AsyncJobMessage if first.subscription.is_async else JobMessage
    # `copy.copy` takes ten times as long.
    bound = object.__new__(type(bus))
    if first.subscription.batch_size:
        bound.__dict__ = bus.__dict__ | {"_replay": first.job.replay}
        return handler(bound if first.job.replay else bus, [kind._of(execution) for execution in executions])
    bound.__dict__ = bus.__dict__ | {"_replay": first.job.replay, "_execution": first}
    return handler(bound, kind._of(first))


class Operator:
    """Operator state, shared by a client and its per-handler copies."""

    closes_last = True
    """Workers need the registration until their pulses are closed."""

    def __init__(self, connection: Connection) -> None:
        self.subscriptions: dict[str, TopicHandlers] = {}
        self.results_topics: set[str] = set()
        self.run: Run | None = None
        self.ended: Run | None = None
        self._connection = connection
        self._registration: dict[str, Any] = {}
        self._provenance: tuple[str | None, str | None, str | None] = (None, None, None)
        self._labels: list[str] = []
        self._presence: _core.Presence | None = None
        self._bus: object = None
        """The client that runs it."""

    def subscribe(self, topic: str, handler: Callable[[Any, Any], Any], options: Mapping[str, Any]) -> None:
        """Sets the handler for the schemas in `options`. A running operator can only swap existing handlers."""
        check_subscription(options)
        for name in sorted(options.keys() - SubscribeOptions.__optional_keys__ - {"batch_size", "linger"}):
            close = get_close_matches(name, SubscribeOptions.__optional_keys__, n=1)
            advice = f"did you mean {close[0]}?" if close else "remove it"
            if name == "parallelism":
                advice = "use register_operator(resource_limits={'max_parallel_jobs': N})"
            raise Invalid(f"{name} is not an option of subscribe; {advice}", "INVALID", field=name)
        self.results_topics.add(topic.removesuffix(".jobs") + ".results")
        self.subscriptions.setdefault(topic, TopicHandlers(topic)).add(Subscribed(handler, options))
        if not self._update_run(topic):
            logger.warning("subscribe: new schemas and options for %s take effect after `stop` and a restart", topic)

    def _update_run(self, topic: str) -> bool:
        """Swaps the topic's running handlers. Returns `False` if other changes need a restart."""
        if (run := self.run) is None:
            return True
        running = run.queues[topic].by_schema if topic in run.queues else {}
        is_applied = True
        for schema, (handler, options) in self.subscriptions[topic].by_schema.items():
            subscription = running.get(schema)
            # A handler for batches cannot replace one for single jobs, nor the reverse.
            if subscription is not None and bool(subscription.batch_size) == ("batch_size" in options):
                subscription.callee = partial(_call_handler, self._bus, handler)
            is_applied &= subscription is not None and subscription.options == options
        return is_applied

    async def register(self, wait: Wait, names: tuple[str, str], options: OperatorOptions) -> None:
        operator_id, operator_type = names
        fields: dict[str, Any] = {"version": "1", "stage": "staging", "hardware_profile": "cpu", **options}
        limits = {"max_parallel_jobs": 4, **fields.pop("resource_limits", {})}
        labels = labels_of(fields.pop("labels", ()))
        _check("hardware_profile", fields["hardware_profile"])
        _check("stage", fields["stage"])
        if "app" in options:
            check_app(options["app"], options.get("version"))
        _check("resource_limits", *limits)
        check_slot_count(limits["max_parallel_jobs"])
        for key in PROVENANCE_KEYS:
            text = fields.pop(key, None)
            if text is not None and not (text.isprintable() and 1 <= len(text.encode()) <= PROVENANCE_SIZE_MAX):
                raise Invalid(f"{key}: must be one line of 1 to {PROVENANCE_SIZE_MAX} bytes", "INVALID", field=key)
        if self.run is not None:
            message = "operator_id: this client already runs an operator; call stop() first"
            raise Invalid(message, "INVALID", field="operator_id")
        await self.leave(wait)
        self._registration = {"operator_id": operator_id, "operator_type": operator_type, **fields, **limits}
        self._labels = labels
        self._provenance = options.get("calibration"), options.get("instrument"), options.get("commit")
        if "app" not in options:
            await self._announce(wait)

    def instance_of(self, operator_id: str | None) -> str | None:
        """The name under which this client is registered as `operator_id`, if it is."""
        is_registered = self._registration.get("operator_id") == operator_id
        if is_registered and "app" in self._registration and self._presence is None:
            message = f"operator_id: {operator_id} belongs to an app, which must know its queues; use `subscribe`"
            raise Invalid(message, "INVALID", field="operator_id")
        return self._presence.instance if self._presence is not None and is_registered else None

    def limits_of(self, operator_id: str | None) -> tuple[int, float]:
        """`max_runs` and `max_energy_joules`, if this client is registered as `operator_id`. 0 means no limit."""
        registered = self._registration if self.instance_of(operator_id) else {}
        return registered.get("max_runs", 0), registered.get("max_energy_joules", 0.0)

    def counted(self, operator_id: str | None, worker: _core.Worker) -> _core.Worker:
        """Includes the worker's jobs in the heartbeats, if this client is registered as `operator_id`."""
        if self._presence is not None and self.instance_of(operator_id):
            self._presence.count_jobs_of(worker)
        return worker

    async def _announce(self, wait: Wait) -> _core.Presence:
        self._presence = await wait(
            self._connection.core.register_operator(host=socket.gethostname(), **self._registration)
        )
        self._connection.resources.add(self)
        return self._presence

    async def leave(self, wait: Wait) -> None:
        """Deregisters the operator."""
        presence, self._presence = self._presence, None
        self._connection.resources.discard(self)
        if presence is not None:
            await wait(presence.leave())

    async def open(self, bus: object, wait: Wait, drain: float, called: str = "run_forever") -> Run:
        """Starts leasing jobs."""
        for is_missing, advice in (
            (not self._registration, "call register_operator first"),
            (not self.subscriptions, "call subscribe first"),
            (self.run is not None, "the operator is already running; call `stop` first"),
        ):
            if is_missing:
                raise Invalid(f"{called}: {advice}", "INVALID", field=called)
        if "app" in self._registration:
            # The registration lists the queues, which may have changed since a failed start.
            await self.leave(wait)
            group = self._registration["operator_type"]
            self._registration["app_queues"] = [
                (topic, handlers.worker_options.get("group") or group) for topic, handlers in self.subscriptions.items()
            ]
        presence = self._presence or await self._announce(wait)
        registration = Registration(self._registration, list(self.subscriptions), self._labels, self._provenance)
        # Validate all subscriptions before leasing any job.
        queues = [await self._queue(bus, wait, registration, topic) for topic in registration.topics]
        shared_slot_count = registration.slot_count if len(queues) > 1 else None
        run = Run(self._connection, shared_slot_count, is_background=called == "start")
        try:
            for queue in queues:
                await run.serve(wait, queue, presence, drain)
        except BaseException:
            await run.close(wait)
            await self.leave(wait)
            raise
        self.run, self._bus = run, bus
        # From now on the run deregisters, after its drain.
        self._connection.resources.discard(self)
        return run

    async def _queue(self, bus: object, wait: Wait, registration: Registration, topic: str) -> ServedQueue:
        handlers = dict(self.subscriptions[topic].by_schema)
        description = await wait(self._connection.core.describe_topic(topic))
        subscribe = partial(
            Subscription,
            description,
            registration,
            schemas=() if ANY_SCHEMA in handlers else tuple(handlers),
            is_async=wait is not blocking,
            reads_payloads=True,
        )
        queue = ServedQueue(
            {schema: subscribe(partial(_call_handler, bus, it.handler), it.options) for schema, it in handlers.items()}
        )
        await queue.default.check(wait, self._connection.core)
        self.results_topics.add(description.results_topic)
        return queue

    async def close(self, wait: Wait) -> None:
        """Ends the run and returns its remaining jobs to the queue."""
        run, self.run, self._bus = self.run, None, None
        self.ended = run
        if run is not None:
            await run.close(wait)
        await self.leave(wait)

    def stop(self) -> None:
        if (run := self.run) is not None:
            run.executor.stop()

    def _close_operation(self) -> _core.Pending[Any]:
        """What closing the client waits for."""
        assert self._presence is not None, "the operator is registered while the connection tracks it"
        return self._presence.leave()


class OperatorBase:
    """Operator support shared by the synchronous and asyncio clients."""

    _connection: Connection
    _execution: Execution | None = None
    """The job that this copy of the client is bound to."""

    @cached_property
    def _operator(self) -> Operator:
        return Operator(self._connection)

    def _execution_completed_by(self, topic: str) -> Execution | None:
        """Returns the job that a publish to `topic` would complete, or `None` for an ordinary event."""
        execution, here = self._execution, current.get()
        if execution is None and here and here[0].run is self._operator.run and not here[0].subscription.batch_size:
            execution = here[0]
        return execution if execution is not None and execution.subscription.results_topic == topic else None

    def _check_ordinary(self, topic: str) -> None:
        """Raises `NoJob` for this operator's results topics, where an ordinary event would complete no job."""
        if topic in self._operator.results_topics:
            advice = "publish them with `publish` or `job.complete`, in the handler of the job"
            raise NoJob(f"{topic} only accepts job results: {advice}", "NO_JOB", field="topic")


class OperatorMixin(OperatorBase):
    """The operator methods of `BusClient`."""

    def _publish_result(self, topic: str, event: _core.NewEvent) -> _core.Receipt | None:
        """Publishes the event as the current job's result. Returns `None` if it is an ordinary event."""
        execution = self._execution_completed_by(topic)
        return None if execution is None else run_blocking(execution.publish(blocking, event))

    def register_operator(
        self, operator_id: str, operator_type: str = "generic", **options: Unpack[OperatorOptions]
    ) -> None:
        """Registers this process as an operator (a worker service) until the client closes. See `OperatorOptions`.

        `operator_id` identifies it in results and listings; several processes may share it. `operator_type` is a
        name of your choice, such as `embedder`. Replays select operators by type, and it is the default group.
        """
        run_blocking(self._operator.register(blocking, (operator_id, operator_type), options))

    @overload
    def subscribe(self, topic: str, handler: Handler, **options: Unpack[SubscribeOptions]) -> None: ...
    @overload
    def subscribe(
        self,
        topic: str,
        handler: BatchHandler,
        *,
        batch_size: int,
        linger: Seconds = ...,
        **options: Unpack[SubscribeOptions],
    ) -> None: ...

    def subscribe(self, topic: str, handler: Callable[[Any, Any], Any], **options: Any) -> None:
        """Sets `handler(bus, job)` as the function that `run_forever` calls for each job of `topic`.

        The job's result is what the handler publishes to the results topic, or else what it returns. An exception
        produces a result with `error`; raising `Retry` requeues the job, and `DeviceUnavailable` makes it wait.
        See `SubscribeOptions`.

        A topic can have one handler per `schema`. They share one worker, so pass each the same `group`, `lease`,
        `replays`, `labels`, `silence`, `batch_size` and `linger`. Subscribing again for the same schema, or with other
        values of these, replaces the earlier handler and logs a warning. A job without a schema goes to the handler
        without one, or else to the first handler.

        With `batch_size`, the handler gets a list of up to that many jobs: those that arrive within `linger` (default
        10 ms) of the first. It returns one result per job, in order; an exception in that list fails only its job. If
        the handler raises, it is called again with each job alone, which uses no attempt. If it raises a `retry_on`
        error or is stuck past `job_timeout`, each job uses an attempt and is retried alone.
        """
        if iscoroutinefunction(handler):
            raise Invalid("handler: an `async def` handler needs an AsyncBusClient", "INVALID", field="handler")
        self._operator.subscribe(topic, handler, options)

    def run_forever(
        self, *, drain: Seconds = 20.0, signals: bool = True, on_ready: Callable[[], object] | None = None
    ) -> None:
        """Processes jobs until Ctrl-C, SIGTERM or `stop`.

        On shutdown, running jobs have `drain` seconds to finish, and the rest are returned to the queue. A second
        signal exits as soon as any silence hooks have run. Outages are retried; permanent errors, such as a rejected
        token or a missing topic, are raised.

        The application's own signal handlers still run. With `signals=False`, or outside the main thread, signals
        do not stop the operator. `on_ready` is called once, when jobs are being leased and signals are handled.
        """
        signals_before = stop_handlers.total
        run = run_blocking(self._operator.open(self, blocking, seconds(drain)))
        with run.signals(signals, signals_before):
            try:
                if on_ready is not None:
                    on_ready()
                run.start()
                run.executor.closed().wait()
            except (KeyboardInterrupt, SystemExit):
                if not signals or stop_handlers.count < 2:
                    # A signal handler of the application raised it: running jobs may finish first.
                    run.executor.stop()
                    run.executor.closed().wait()
                raise
            finally:
                run_blocking(self._operator.close(blocking))
        run.check()

    def start(self, *, drain: Seconds = 20.0) -> None:
        """Like `run_forever`, but in the background, for notebooks or alongside other services. Handles no signals.

        Replaces an operator with the same id and topic that this process started earlier with `start`.
        """
        run = run_blocking(self._operator.open(self, blocking, seconds(drain), "start"))
        run.supervise(lambda: run_blocking(self._operator.close(blocking)))
        run.start()

    def stop(self) -> None:
        """Stops leasing jobs. After `start`, waits for running jobs and raises any error that ended the operator."""
        run = self._operator.run or self._operator.ended
        if run is None:
            return
        self._operator.stop()
        if run.join():
            self._operator.ended = None
            run.check()


class AsyncOperatorMixin(OperatorBase):
    """The operator methods of `AsyncBusClient`, for `async` handlers. See `OperatorMixin`."""

    _wait: ClassVar[Wait]

    async def _publish_result(self, topic: str, event: _core.NewEvent) -> _core.Receipt | None:
        execution = self._execution_completed_by(topic)
        return None if execution is None else await execution.publish(self._wait, event)

    async def register_operator(
        self, operator_id: str, operator_type: str = "generic", **options: Unpack[OperatorOptions]
    ) -> None:
        """See `BusClient.register_operator`."""
        await self._operator.register(self._wait, (operator_id, operator_type), options)

    @overload
    def subscribe(self, topic: str, handler: AsyncHandler, **options: Unpack[SubscribeOptions]) -> None: ...
    @overload
    def subscribe(
        self,
        topic: str,
        handler: AsyncBatchHandler,
        *,
        batch_size: int,
        linger: Seconds = ...,
        **options: Unpack[SubscribeOptions],
    ) -> None: ...

    def subscribe(self, topic: str, handler: Callable[[Any, Any], Any], **options: Any) -> None:
        """Like `BusClient.subscribe`. A handler that times out is cancelled."""
        self._operator.subscribe(topic, handler, options)

    async def run_forever(
        self, *, drain: Seconds = 20.0, signals: bool | None = None, on_ready: Callable[[], object] | None = None
    ) -> None:
        """Like `BusClient.run_forever`. If cancelled, it returns running jobs to the queue.

        By default SIGINT and SIGTERM stop it only if it is awaited in the task of `asyncio.run`. In any other task,
        as with `create_task` or `gather`, it leaves signals to the application unless `signals=True`.
        """
        signals_before = stop_handlers.total
        run = await self._operator.open(self, self._wait, seconds(drain))
        run.start(asyncio.get_running_loop, copy_context())
        try:
            with run.signals(is_main_task() if signals is None else signals, signals_before):
                if on_ready is not None:
                    on_ready()
                await self._wait(run.executor.closed())
        finally:
            run.executor.stop()
            await run.loop_calls.cancel()
            await self._operator.close(self._wait)
        run.check()

    def stop(self) -> None:
        """Stops `run_forever`. Running jobs may finish."""
        self._operator.stop()
