"""The synchronous client, for scripts, services and notebooks."""

from __future__ import annotations

import os
import sys
from collections.abc import Iterable, Sequence
from contextlib import nullcontext
from datetime import datetime
from types import TracebackType
from typing import TYPE_CHECKING, Any, Literal, Self, Unpack, overload

from .. import _core
from .._core import Client, Event, NewEvent, Producer, Receipt, Topic
from ..client import artifacts, side_calls
from ..client.artifacts import Content, read_blocking
from ..client.consumer import Consumer, GroupConsumer, OnChange
from ..client.handles import JobHandle
from ..client.joins import JoinMixin
from ..client.listing import ListingMixin, warn_of_fired
from ..client.parents import child, children
from ..client.progress import Progress
from ..client.queues import QueueMixin
from ..client.schedules import ScheduleMixin
from ..client.sends import Sends, blocking_for
from ..client.streams import StreamOptions, StreamReader, StreamWriter
from ..errors import BusError, Invalid
from ..hardware.rigs import Budget, StopStatus, budget_of, stop_status_of
from ..hardware.silence import SilenceHook, serve_hook
from ..runtime.connection import CLOSE_SECONDS, Compression, Connection, Token, connecting, logger, target_of
from ..runtime.effects import guarded, require_effects
from ..runtime.process import guard_exit
from ..runtime.waiting import blocking, run_blocking
from ..sweeps.base import Parameters, check_queue, finish_sweeps
from ..sweeps.history import HistoryMixin
from ..sweeps.sweep import Sweep
from ..values import arrays
from ..values.event import JobOptions, Payload, Seconds, new_event, seconds, start_of
from ..values.tables import Table
from ..worker.leases import Worker, labels_of
from ..worker.operator import OperatorMixin

if TYPE_CHECKING:
    from ..circuits import Circuits
    from ..replays import Replays

WEEK = 7 * 24 * 3_600.0


def retention_of(retention: Seconds | Literal["default"] | None, compact: bool) -> float | None:
    if retention == "default":
        return None if compact else WEEK
    return None if retention is None else seconds(retention)


def compaction_of(compact: bool, *times: Seconds | None) -> list[float | None] | None:
    if not compact and any(time is not None for time in times):
        message = "compaction_delay, compaction_lag and tombstone_retention need compact=True"
        raise Invalid(message, "INVALID", field="compact")
    return [None if time is None else seconds(time) for time in times] if compact else None


class Delivery:
    """The pending receipt of an event sent with `BusClient.send`."""

    def __init__(self, core: _core.Delivery | Receipt, sends: Sends | None = None) -> None:
        self._core, self._sends = core, sends

    def wait(self, timeout: float | None = None) -> _core.Receipt:
        """Waits until the event is written and returns its receipt. Raises if the write failed."""
        if isinstance(self._core, Receipt):
            return self._core
        with self._sends.reporting(self._core) if self._sends else nullcontext():
            return self._core.receipt().wait(timeout)


class BusClient(OperatorMixin, JoinMixin, ListingMixin, QueueMixin, ScheduleMixin, HistoryMixin):
    """A thread-safe client. Call `close` when done, or use it as a context manager.

    Ctrl-C interrupts any blocking call immediately, and the client remains usable.
    """

    def __init__(self, core: _core.Client) -> None:
        """Use `connect`."""
        self._connection = Connection(core)

    @classmethod
    def connect(
        cls,
        url: str | Iterable[str] | None = None,
        *,
        token: Token | None = None,
        ca: str | os.PathLike[str] | bytes | None = None,
        wait: float = 0.0,
        timeout: float = 30.0,
        name: str | None = None,
        compression: Compression | None = None,
    ) -> Self:
        """Connects to the first server that responds.

        `url` is a comma-separated list of nodes (`host:port`) or Shield gateways (`ws://host:port`). `token` is a
        string, a file (`pathlib.Path`) or a function; a file or function is queried again before the token expires.
        `ca` is the certificate to trust, as a path or PEM bytes. Omitted values come from the environment variables
        that `arqon up` prints: ARQONBUS_URL and ARQONBUS_TOKEN, or ARQON_SERVER, ARQON_TOKEN, ARQON_TOKEN_FILE and
        ARQON_CA.

        `wait` is how many seconds to keep trying if no server responds, before raising `Unavailable`. `timeout`
        limits each operation, including retries, in seconds. `name` identifies this client in server logs.
        `compression` overrides the topics' default for the events, jobs and results that this client writes.
        """
        target = target_of(url, token)
        client = cls(connecting(*target, ca, wait, timeout, name, compression).wait())
        client._connection.target = target
        client._connection.ca = (os.environ.get("ARQON_CA") or None) if ca is None else ca
        return client

    @property
    def _core(self) -> Client:
        return self._connection.core

    @property
    def replays(self) -> Replays:
        """Starts, compares and promotes replays."""
        from ..replays import Replays

        return Replays(self)

    @property
    def circuits(self) -> Circuits:
        """Manages circuits (declarative pipelines)."""
        from ..circuits import Circuits

        return Circuits(self)

    # Topics

    def create_topic(
        self,
        topic: str,
        *,
        partitions: int = 1,
        replication: int | None = None,
        retention: Seconds | Literal["default"] | None = "default",
        retention_size: int | None = None,
        attempts_max: int | None = None,
        exclusive: bool = False,
        results: str | None = None,
        local_retention: Seconds | None = None,
        local_retention_size: int | None = None,
        keep_key_order: bool = False,
        compression: Compression | None = None,
        partitioner: Literal["xxh3", "murmur2"] | None = None,
        compact: bool = False,
        compaction_delay: Seconds | None = None,
        compaction_lag: Seconds | None = None,
        tombstone_retention: Seconds | None = None,
        max_message_size: int | None = None,
    ) -> Topic:
        """Creates a topic. A topic whose name ends in `.jobs` is a queue.

        An existing topic is left unchanged, and it is an error if it does not meet an option that you pass. More
        partitions, replicas or retention meet it.

        Events are kept for `retention` (`None`: no limit), or up to `retention_size` bytes per partition. A job is
        attempted up to `attempts_max` times (default 5), and its result goes to the topic `results` (default:
        `X.results` for `X.jobs`). An `exclusive` queue runs one job at a time, and its jobs can `fire` hardware.
        `local_retention` and `local_retention_size` limit the archived events that also stay on the nodes' disks.
        Adding partitions turns `keep_key_order` on; before that, it only refuses a restore that would break the order.
        `compression` is the default of the topic's producers.
        `max_message_size` is the largest payload of an events topic, in bytes: 1 MiB by default, and up to 3 MiB.
        `partitioner` maps keys to partitions and cannot change: `murmur2` as in Kafka (the default), or `xxh3`.

        With `compact`, the topic keeps the last event of each key, and `retention` defaults to no limit instead of a
        week. It is an error if the topic exists without compaction. A pass runs at least every `compaction_delay` (a
        day), skips events newer than `compaction_lag` (0), and keeps tombstones for `tombstone_retention` (a day).
        """
        retention_seconds = retention_of(retention, compact)
        compaction = compaction_of(compact, compaction_delay, compaction_lag, tombstone_retention)
        local_seconds = None if local_retention is None else seconds(local_retention)
        local = local_seconds, local_retention_size
        rest = *local, keep_key_order, compression, partitioner, compaction, max_message_size, retention != "default"
        pending = self._core.create_topic(
            topic, partitions, replication, retention_seconds, retention_size, attempts_max, exclusive, results, *rest
        )
        return guarded(pending, self).wait()

    def describe_topic(self, topic: str) -> Topic:
        """Returns a topic's settings. Raises `NotFound` if it does not exist."""
        return self._core.describe_topic(topic).wait()

    def offset_at(self, topic: str, partition: int, start: str | datetime) -> int:
        """Returns the offset of the first event (`earliest`), the end (`latest`), or the first event since a time."""
        return self._core.offset_at(topic, partition, start_of(start)).wait()

    # Events

    def _producer(self, topic: str) -> Producer:
        require_effects("publish events or submit jobs", self)
        self._check_ordinary(topic)
        producers = self._connection.producers
        producer = producers.get(topic)
        if producer is None:
            # If two threads open a producer concurrently, the first one wins.
            producer = producers.setdefault(topic, self._core.producer(topic).wait())
        return producer

    def publish(self, topic: str, payload: Payload = b"", **options: Unpack[JobOptions]) -> Receipt:
        """Publishes one event and waits until it is fsynced on a quorum. See `EventOptions`; for a queue, `JobOptions`.

        In an operator's handler, an event published to the results topic becomes the job's result.
        """
        event = new_event(payload, **options)
        if receipt := self._publish_result(topic, event):
            return receipt
        if captured := side_calls.capture(self, topic, [event]):
            return captured[0]
        receipt = self._producer(topic).publish(child(self, topic, event)).wait()
        side_calls.record(self, topic, [event], [receipt])
        return receipt

    def delete_key(self, topic: str, key: str | bytes) -> list[Receipt]:
        """Publishes a tombstone to each partition of a compacted topic that has `key`, or else to the usual one.

        A key may be in any partition of a topic that a Kafka client has created, so this first reads all of that.
        """
        require_effects("publish events or submit jobs", self)
        return self._core.delete_key(topic, new_event(b"", key=key, tombstone=True)).wait()

    def publish_many(self, topic: str, events: Iterable[Payload | NewEvent]) -> list[Receipt]:
        """Publishes payloads, or events from `new_event`, in batches and waits for all of them.

        Once every write has finished, raises the error of the first one that failed.
        """
        encoded_events = children(self, topic, events)
        if (receipts := side_calls.capture(self, topic, encoded_events)) is None:
            receipts = self._producer(topic).publish_many(encoded_events).wait()
            side_calls.record(self, topic, encoded_events, receipts)
        return receipts

    def send(self, topic: str, payload: Payload = b"", **options: Unpack[JobOptions]) -> Delivery:
        """Sends one event without waiting for its receipt. Blocks only while 32 MiB are in flight (backpressure).

        If the event fails and `Delivery.wait` has not raised that, the next `flush` or `close` does. At exit, the
        process waits up to 5 s for unacknowledged events, and exits with 1 if one is not written.

        In a handler, the job's result waits for the event, and the job fails if the event does.
        """
        guard_exit()
        event = new_event(payload, **options)
        if captured := side_calls.capture(self, topic, [event]):
            return Delivery(captured[0])
        if sends := side_calls.sends_of(self):
            run_blocking(sends.limit(blocking))
        delivery = self._producer(topic).send(child(self, topic, event)).wait()
        if sends:
            sends.add(delivery, topic)
        side_calls.record(self, topic, [event])
        return Delivery(delivery, sends)

    def flush(self, timeout: float | None = None) -> None:
        """Waits until every sent event is written. Raises once for failures that no `Delivery.wait` has raised.

        In a handler, this covers only the events of its own job.
        """
        if sends := side_calls.sends_of(self):
            run_blocking(sends.confirm(blocking_for(timeout)))
            return
        for producer in list(self._connection.producers.values()):
            producer.flush().wait(timeout)

    @overload
    def consume(
        self,
        topic: str,
        *,
        start: str | int | datetime = "earliest",
        group: None = None,
        partitions: Sequence[int] | None = None,
        stop_at_end: bool = False,
        payload_references: bool = False,
    ) -> Consumer: ...

    @overload
    def consume(
        self,
        topic: str,
        *,
        start: str | int | datetime = "earliest",
        group: str,
        commit_interval: float | None = 5.0,
        session: float = 15.0,
        on_change: OnChange | None = None,
        payload_references: bool = False,
    ) -> GroupConsumer: ...

    def consume(
        self,
        topic: str,
        *,
        start: str | int | datetime = "earliest",
        group: str | None = None,
        partitions: Sequence[int] | None = None,
        stop_at_end: bool = False,
        commit_interval: float | None = 5.0,
        session: float = 15.0,
        on_change: OnChange | None = None,
        payload_references: bool = False,
    ) -> Consumer | GroupConsumer:
        """Consumes a topic, standalone or as a member of the consumer group `group`.

        `start` is `earliest`, `latest`, an offset, a time, or an earlier consumer's `position`. A group uses it
        only the first time, and then resumes from its committed offsets.

        Standalone: `partitions` selects partitions, and `stop_at_end` stops at the current end of the topic.

        In a group (see `GroupConsumer`): `commit_interval=None` disables auto-commit. A consumer is considered dead
        after `session` seconds without a heartbeat; the library sends heartbeats automatically. `on_change` is
        called when the partition assignment changes.

        Large payloads are loaded. With `payload_references` they stay empty until you call `resolve_payload`.
        If the token may not read one, its event is returned, and raises an error when its payload is read.
        """
        if group is not None:
            require_effects("join a consumer group", self)
        core, first = self._core, start_of(start)
        if group is None:
            reading = core.consumer(
                topic, first, partitions=partitions, stop_at_end=stop_at_end, references=payload_references
            )
            return Consumer(self._connection, reading.wait())
        sharing = core.group_consumer(
            topic, group, first, session=session, commit_interval=commit_interval, references=payload_references
        )
        return GroupConsumer(self._connection, sharing.wait(), on_change)

    # Jobs

    def submit(self, topic: str, payload: Payload = b"", **options: Unpack[JobOptions]) -> JobHandle:
        """Submits a job and returns a handle to inspect it, cancel it or get its result. See `JobOptions`."""
        return self._submit(topic, new_event(payload, **options))

    def _submit(self, topic: str, event: NewEvent) -> JobHandle:
        if captured := side_calls.capture(self, topic, [event]):
            return self.job(captured[0])
        receipt = self._producer(topic).submit(child(self, topic, event)).wait()
        side_calls.record(self, topic, [event], [receipt])
        return self.job(receipt)

    def job(self, receipt: Receipt) -> JobHandle:
        """Returns a handle to the job with this receipt."""
        core = side_calls.job_of(self, self._core, receipt)
        return JobHandle(core, receipt)

    def job_at(self, topic: str, partition: int, offset: int) -> JobHandle:
        """Returns a handle to the job at this partition and offset, as given in its receipt."""
        return JobHandle(self._core.job(topic, partition, offset))

    def pause_queue(self, topic: str, group: str | None = None) -> None:
        """Pauses delivery to `group`, or to all groups, until `resume_queue`. Leased jobs may finish."""
        require_effects("change a queue", self)
        _core.pause_queue(self._core, topic, group, True).wait()

    def resume_queue(self, topic: str, group: str | None = None) -> None:
        """Resumes `group`, though a topic-wide pause still applies. Without `group`, lifts all the topic's pauses."""
        require_effects("change a queue", self)
        _core.pause_queue(self._core, topic, group, False).wait()

    def dead_letters(self, topic: str, limit: int | None = None, payload_references: bool = False) -> list[Event]:
        """Returns the dead letters not yet retried or dropped. The header `arqonbus-dead-reason` gives the cause."""
        return _core.dead_letters(self._core, topic, limit, payload_references).wait()

    def retry_dead_letters(self, topic: str, letters: Iterable[Event], *, refire: bool = False) -> int:
        """Resubmits each dead letter as a new job. Idempotent. Returns how many were still unresolved.

        If a job of an exclusive queue may have fired, raises `Invalid` and changes nothing, unless `refire` is set.
        """
        require_effects("retry dead letters", self)
        letters = list(letters)
        if refire:
            warn_of_fired(topic, sum(_core.may_have_fired(self._core, topic, letters).wait()), refire)
        return _core.handle_dead_letters(self._core, topic, letters, True, refire).wait()

    def drop_dead_letters(self, topic: str, letters: Iterable[Event]) -> int:
        """Discards dead letters permanently. Returns how many were still unresolved."""
        require_effects("drop dead letters", self)
        return _core.handle_dead_letters(self._core, topic, list(letters), False, False).wait()

    def worker(
        self,
        topic: str,
        *,
        group: str | None = None,
        parallelism: int = 4,
        lease: Seconds = 30.0,
        name: str | None = None,
        operator_id: str | None = None,
        replays: Literal["no", "also", "only"] = "no",
        replay_safe: bool = False,
        labels: Sequence[str] = (),
        silence: SilenceHook | None = None,
    ) -> Worker:
        """Opens a worker in `group` (`default` if omitted). Each job goes to one worker in each group.

        The worker leases up to `parallelism` jobs at a time. If its process dies, they are redelivered after
        `lease`. `replays` selects whether it receives replayed jobs too, or only those; that requires a registered
        `operator_id`, as does `Job.fire`. To confirm emergency stops, register it with this client and omit `name`.

        A job that needs labels goes only to a worker that has them all in `labels`. For `silence`, which needs an
        exclusive queue and `operator_id`, and for `replay_safe`, see `SubscribeOptions`.
        """
        require_effects("take jobs", self)
        opened = self._core.worker(
            topic,
            group=group,
            parallelism=parallelism,
            lease=seconds(lease),
            name=name,
            operator_id=operator_id,
            replays=replays,
            replay_safe=replay_safe,
            instance=self._operator.instance_of(operator_id),
            operator_limits=self._operator.limits_of(operator_id),
            labels=labels_of(labels),
            silence=serve_hook(topic, silence),
        )
        return Worker(self._connection, self._operator.counted(operator_id, opened.wait()))

    def map(
        self,
        topic: str,
        parameters: Iterable[Parameters] | Table,
        *,
        name: str | None = None,
        operator_version: str | None = None,
        under_way: int = 1_000,
        progress: Progress = True,
        refire: bool = False,
        **options: Unpack[JobOptions],
    ) -> Sweep:
        """Submits one job per parameter set (a dict, dataclass, model or DataFrame row) and returns a `Sweep` of the results.

        Rerunning a sweep with the same `name` runs only the jobs that are missing or whose latest run failed, for as
        long as the queue retains them. At most `under_way` jobs are in flight. `progress` is `True` for a progress line
        on the terminal, `False`, or `tqdm`.

        Parameter sets are read only as they are submitted, so an invalid one fails just its own point.

        The rest of a sweep with a length is submitted when the client is closed, the program exits or the calling
        handler returns, unless an exception causes that.

        With `operator_version`, it also recomputes the stored results of other versions, and with `"*"` it reuses them.
        By default, a result of another version than that of its first new result becomes an `Invalid` error, unless
        its handler declares `replay_safe=False`.

        On an exclusive queue, a point that may have fired keeps its outcome for as long as its job is retained, unless
        `refire` is set. `Sweep.may_have_fired` counts such points.
        """
        queue = check_queue(self.describe_topic(topic))
        sweep = Sweep(
            self,
            self._producer(topic),
            queue,
            parameters,
            name,
            operator_version,
            under_way,
            progress,
            refire,
            options,
        )
        run_blocking(sweep._start())
        return sweep

    # Hardware

    def budget(
        self,
        topic: str,
        *,
        runs: float | None = None,
        joules: float | None = None,
        seconds: float | None = None,
        reset: bool = False,
    ) -> Budget:
        """Returns the budget of an exclusive queue, after setting the given limits. `math.inf` removes a limit.

        `reset` forgets what was spent. Any change requires the `admin` permission on the topic.
        """
        return budget_of(guarded(_core.budget(self._core, topic, runs, joules, seconds, reset), self).wait())

    def acknowledge_pulses(self, topic: str, *, through: int, reason: str) -> Budget:
        """States that you have checked that the hardware is off, which closes the open pulses up to the id `through`.

        Take the id from `Budget.open_pulses` before you check. `reason` goes into the audit log. Requires the `admin`
        permission on the topic.
        """
        require_effects("acknowledge pulses", self)
        return budget_of(_core.acknowledge_pulses(self._core, topic, through, reason).wait())

    def stop_operator(self, operator_type: str, *, now: bool = False, reason: str = "") -> StopStatus:
        """Stops operators or rigs until `resume_operator`: they get no jobs and may not fire.

        `operator_type` is an operator type (`lamp`), an exclusive queue (`lamp.jobs`), or `*` for all of the tenant's
        rigs. A rig that is reported as silent stays stopped for workers of any type. It also works through a Shield.

        With `now`, pulses in progress are interrupted too. Check `StopStatus.silent`. Requires `admin:operators`.
        """
        return stop_status_of(operator_type, now, _core.stop_operator(self._core, operator_type, now, reason).wait())

    def resume_operator(self, operator_type: str) -> bool:
        """Lifts the stop with this name: an operator type, an exclusive queue or `*`. `False` if there was none."""
        require_effects("resume an operator", self)
        return _core.resume_operator(self._core, operator_type).wait()

    # Artifacts

    def put_artifact(self, jobs_topic: str, content: Content) -> str:
        """Uploads data too large for an event, for a job or result of this queue. Returns the name to send with it.

        `content` is a file path, bytes or an open file. Content uploaded in the last few hours is not sent again,
        unless it is passed as an open file.
        """
        return run_blocking(artifacts.put(self._core, jobs_topic, content, blocking, read_blocking))

    @overload
    def get_artifact(self, artifact: str) -> bytes: ...
    @overload
    def get_artifact(self, artifact: str, file: str | os.PathLike[str]) -> None: ...

    def get_artifact(self, artifact: str, file: str | os.PathLike[str] | None = None) -> bytes | None:
        """Downloads an artifact into `file`, or returns its bytes.

        The file is replaced only after the download is complete and verified.
        """
        if file is None:
            return _core.read_artifact(self._core, artifact).wait()
        _core.get_artifact(self._core, artifact, os.fspath(file)).wait()
        return None

    def put_array(self, jobs_topic: str, array: Any) -> str:
        """Stores a numpy array or a torch tensor as an artifact in .npy format, which keeps its dtype and shape."""
        return self.put_artifact(jobs_topic, arrays.to_npy(array))

    def get_array(self, artifact: str) -> Any:
        """Loads an artifact in .npy format as a numpy array."""
        return arrays.from_npy(artifact, self.get_artifact(artifact))

    # Streams

    def begin_stream(self, topic: str, stream: str, **options: Unpack[StreamOptions]) -> StreamWriter:
        """Starts a stream in a topic such as `lab.streams`. Ends any existing stream with the same id."""
        require_effects("write a stream", self)
        opened = _core.write_stream(self._core, topic, stream, **options)
        return StreamWriter(self._connection, opened.wait(), stream)

    def resume_stream(self, topic: str, stream: str, **options: Unpack[StreamOptions]) -> StreamWriter:
        """Resumes a stream after its last chunk, following a restart or an error."""
        require_effects("write a stream", self)
        opened = _core.write_stream(self._core, topic, stream, resumes=True, **options)
        return StreamWriter(self._connection, opened.wait(), stream)

    def read_streams(
        self,
        topic: str,
        stream: str | None = None,
        *,
        start: str | int | datetime | None = None,
        stop_at_end: bool = False,
    ) -> StreamReader:
        """Reads the newest recording of one stream to its end, or all streams of a topic.

        With `start`, such as `earliest` or a time, it reads the stream's first recording from there.
        A stream stays open if its writer dies. Use the reader's `next(timeout)` to limit the wait.
        """
        first = None if start is None else start_of(start)
        opened = _core.read_streams(self._core, topic, first, stream=stream, stop_at_end=stop_at_end)
        return StreamReader(self._connection, opened.wait())

    # Token renewal and shutdown

    def renew_token(self, token: str) -> None:
        """Switches to a new token without interrupting operations in flight."""
        self._core.renew_token(token).wait()

    def close(self) -> None:
        """Submits the rest of its sweeps, flushes sent events, returns leased jobs, and closes all that it has opened.

        Raises like `flush`, and `UnknownOutcome` if an event is not written within 30 s.
        """
        try:
            run_blocking(finish_sweeps(self._connection, sys.exception()))
        finally:
            self._connection.end(CLOSE_SECONDS)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        try:
            self.close()
        except BusError as problem:
            if error is None:
                raise
            # Do not mask the original exception.
            logger.warning("%s", problem)
