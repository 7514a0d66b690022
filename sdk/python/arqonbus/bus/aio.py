"""The asyncio client. It has the same methods and arguments as `BusClient`, which documents them."""

from __future__ import annotations

import asyncio
import inspect
import os
import sys
import weakref
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Iterable, Sequence
from contextlib import nullcontext
from datetime import datetime
from types import TracebackType
from typing import Any, Generic, Literal, Self, Unpack, overload

from .. import _core
from .._core import Client, Event, NewEvent, Pending, Producer, Receipt, Topic
from ..client import artifacts, side_calls
from ..client.artifacts import Content, read_in_thread
from ..client.consumer import Item, OnChange, apply_change
from ..client.handles import AsyncJobHandle
from ..client.joins import AsyncJoinMixin
from ..client.listing import AsyncListingMixin, warn_of_fired
from ..client.parents import child, children
from ..client.progress import Progress
from ..client.queues import AsyncQueueMixin
from ..client.schedules import AsyncScheduleMixin
from ..client.sends import Sends
from ..client.streams import AsyncStreamWriter, StreamItem, StreamOptions, item_of
from ..errors import BusError
from ..hardware.pulse import AsyncPulse, FireOptions
from ..hardware.rigs import Budget, StopStatus, budget_of, stop_status_of
from ..hardware.silence import SilenceHook, serve_hook
from ..runtime.connection import CLOSE_SECONDS, Compression, Connection, Token, connecting, logger
from ..runtime.dispatcher import Yielder, outcome
from ..runtime.effects import guarded, loop_replay, require_effects
from ..runtime.process import guard_exit
from ..sweeps.base import Parameters, check_queue, finish_sweeps
from ..sweeps.history import HistoryMixin
from ..sweeps.sweep import AsyncSweep
from ..values import arrays
from ..values.event import EventOptions, JobOptions, Payload, Seconds, new_event, seconds, start_of
from ..values.tables import Table
from ..worker.leases import JobBase, is_interrupted, is_orderly_stop, labels_of
from ..worker.operator import AsyncOperatorMixin
from .sync import compaction_of, retention_of


class AsyncDelivery:
    """The pending receipt of a sent event. Get it with `await delivery.wait()`."""

    def __init__(self, core: _core.Delivery | Receipt, sends: Sends | None = None) -> None:
        self._core, self._sends = core, sends

    async def wait(self) -> _core.Receipt:
        """See `Delivery.wait`."""
        if isinstance(self._core, Receipt):
            return self._core
        with self._sends.reporting(self._core) if self._sends else nullcontext():
            return await outcome(self._core.receipt())


class AsyncSource(ABC, Generic[Item]):
    """The asyncio version of `Source`. Cancelling `next` loses no item."""

    def __init__(self) -> None:
        self._lock = asyncio.Lock()
        self._process = os.getpid()

    async def next(self) -> Item | None:
        """Returns the next item, or `None` when there are no more."""
        if os.getpid() != self._process:
            raise _core.forked()
        async with self._lock:
            return await self._next()

    @abstractmethod
    async def _next(self) -> Item | None: ...

    @abstractmethod
    def _close_operation(self) -> Pending[object]: ...

    async def __aiter__(self) -> AsyncIterator[Item]:
        while (item := await self.next()) is not None:
            yield item
            del item

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None
    ) -> None:
        if os.getpid() == self._process:
            await outcome(self._close_operation())


class AsyncReader(AsyncSource[Event]):
    """The asyncio version of `Reader`."""

    async def close(self) -> None:
        """See `Consumer.close`."""
        await outcome(self._close_operation())


class AsyncConsumer(AsyncReader):
    """The asyncio version of `Consumer`."""

    def __init__(self, connection: Connection, core: _core.Consumer) -> None:
        super().__init__()
        self._core, self._yield_sometimes = core, Yielder()
        connection.add(self)

    async def _next(self) -> Event | None:
        await self._yield_sometimes()
        while (event := self._core.take()) is None:
            if not await outcome(self._core.ready()):
                return None
        return event

    @property
    def position(self) -> str:
        """See `Consumer.position`."""
        return self._core.position()

    def _close_operation(self) -> Pending[None]:
        return self._core.close()


class AsyncGroupConsumer(AsyncReader):
    """The asyncio version of `GroupConsumer`. `on_change` may be a coroutine function."""

    def __init__(self, connection: Connection, core: _core.GroupConsumer, on_change: OnChange | None) -> None:
        super().__init__()
        self._core, self._on_change, self._yield_sometimes = core, on_change, Yielder()
        self.partitions: set[int] = set()
        connection.add(self)

    async def _next(self) -> Event | None:
        await self._yield_sometimes()
        while True:
            item = self._core.take()
            if isinstance(item, tuple):
                change = apply_change(self.partitions, item)
                returned = None if self._on_change is None else self._on_change(change)
                if inspect.isawaitable(returned):
                    await returned
            elif item is not None:
                return item
            elif not await outcome(self._core.ready()):
                return None

    async def commit(self) -> None:
        """See `GroupConsumer.commit`."""
        await outcome(self._core.commit())

    async def seek(self, partition: int, offset: int) -> None:
        """See `GroupConsumer.seek`."""
        await outcome(self._core.seek(partition, offset))

    async def position(self) -> str:
        """See `GroupConsumer.position`."""
        return await outcome(self._core.position())

    def _close_operation(self) -> Pending[None]:
        return self._core.close()


class AsyncStreamReader(AsyncSource[StreamItem]):
    """The asyncio version of `StreamReader`."""

    def __init__(self, connection: Connection, core: _core.StreamReader) -> None:
        super().__init__()
        self._core, self._yield_sometimes = core, Yielder()
        connection.add(self)

    async def _next(self) -> StreamItem | None:
        await self._yield_sometimes()
        while (item := self._core.take()) is None:
            if not await outcome(self._core.ready()):
                return None
        return item_of(item)

    async def close(self) -> None:
        """See `StreamReader.close`."""
        await outcome(self._close_operation())

    def _close_operation(self) -> Pending[None]:
        return self._core.close()


class AsyncJob(JobBase):
    """The asyncio version of `Job`."""

    def fire(self, **options: Unpack[FireOptions]) -> AsyncPulse:
        """Use as `async with job.fire(...) as pulse:`. See `Job.fire`."""
        return AsyncPulse(self._core, options)

    async def complete(
        self, payload: Payload = b"", *, topic: str | None = None, **options: Unpack[EventOptions]
    ) -> _core.Receipt:
        """See `Job.complete`."""
        return await outcome(self._core.complete(new_event(payload, **options), topic))

    async def ack(self) -> None:
        """See `Job.ack`."""
        await outcome(self._core.ack())

    @staticmethod
    async def ack_all(jobs: Sequence[AsyncJob]) -> list[AsyncJob]:
        """See `Job.ack_all`."""
        return [jobs[number] for number in await outcome(_core.ack_all([job._core for job in jobs]))]

    async def fail(self, reason: str) -> None:
        """See `Job.fail`."""
        await outcome(self._core.fail(reason))

    async def retry(self, delay: Seconds, reason: str = "") -> None:
        """See `Job.retry`."""
        await outcome(self._core.retry(seconds(delay), reason))

    async def put_back(self, delay: Seconds = 0.0) -> None:
        """See `Job.put_back`."""
        await outcome(self._core.postpone(seconds(delay)))


class AsyncWorker(AsyncSource[AsyncJob]):
    """The asyncio version of `Worker`."""

    def __init__(self, connection: Connection, core: _core.Worker) -> None:
        super().__init__()
        self._core = core
        connection.add(self)

    def __aiter__(self) -> AsyncIterator[AsyncJob]:
        async def jobs() -> AsyncIterator[AsyncJob]:
            while (job := await self.next()) is not None:
                loop_replay.set((job.replay, reference, job.event))
                yield job
                loop_replay.set(None)
                del job

        iterator = jobs()
        reference = weakref.ref(iterator)
        return iterator

    async def _next(self) -> AsyncJob | None:
        while (job := self._core.take()) is None:
            if not await outcome(self._core.ready()):
                return None
        return AsyncJob(job)

    async def next_many(self, count_max: int) -> list[AsyncJob]:
        """See `Worker.next_many`."""
        jobs: list[AsyncJob] = []
        if await outcome(self._core.ready(None, count_max)):
            while len(jobs) < count_max and (job := self._core.take()) is not None:
                jobs.append(AsyncJob(job))
        return jobs

    def stop(self) -> None:
        """See `Worker.stop`."""
        self._core.stop()

    async def close(self, grace: Seconds = 0.0) -> int:
        """See `Worker.close`."""
        return await outcome(self._core.close(seconds(grace), is_orderly_stop()))

    def _close_operation(self) -> _core.Pending[Any]:
        return self._core.close(0.0, is_interrupted())


class AsyncBusClient(
    AsyncOperatorMixin, AsyncJoinMixin, AsyncListingMixin, AsyncQueueMixin, AsyncScheduleMixin, HistoryMixin
):
    """The asyncio version of `BusClient`. Tasks may share it, even across event loops. Use asyncio's timeouts.

    Example:

        async with await AsyncBusClient.connect() as bus:
            await bus.publish("greetings", "hello")
    """

    _wait = staticmethod(outcome)

    def __init__(self, core: _core.Client) -> None:
        """Use `connect`."""
        self._connection = Connection(core)

    @classmethod
    async def connect(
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
        """See `BusClient.connect`."""
        return cls(await outcome(connecting(url, token, ca, wait, timeout, name, compression)))

    @property
    def _core(self) -> Client:
        return self._connection.core

    async def create_topic(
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
        """See `BusClient.create_topic`."""
        retention_seconds = retention_of(retention, compact)
        compaction = compaction_of(compact, compaction_delay, compaction_lag, tombstone_retention)
        local_seconds = None if local_retention is None else seconds(local_retention)
        local = local_seconds, local_retention_size
        rest = *local, keep_key_order, compression, partitioner, compaction, max_message_size, retention != "default"
        pending = self._core.create_topic(
            topic, partitions, replication, retention_seconds, retention_size, attempts_max, exclusive, results, *rest
        )
        return await outcome(guarded(pending, self))

    async def describe_topic(self, topic: str) -> Topic:
        """See `BusClient.describe_topic`."""
        return await outcome(self._core.describe_topic(topic))

    async def offset_at(self, topic: str, partition: int, start: str | datetime) -> int:
        """See `BusClient.offset_at`."""
        return await outcome(self._core.offset_at(topic, partition, start_of(start)))

    async def _producer(self, topic: str) -> Producer:
        require_effects("publish events or submit jobs", self)
        self._check_ordinary(topic)
        producers = self._connection.producers
        producer = producers.get(topic)
        if producer is None:
            producer = producers.setdefault(topic, await outcome(self._core.producer(topic)))
        return producer

    async def publish(self, topic: str, payload: Payload = b"", **options: Unpack[JobOptions]) -> Receipt:
        """See `BusClient.publish`."""
        event = new_event(payload, **options)
        if receipt := await self._publish_result(topic, event):
            return receipt
        if captured := side_calls.capture(self, topic, [event]):
            return captured[0]
        receipt = await outcome((await self._producer(topic)).publish(child(self, topic, event)))
        side_calls.record(self, topic, [event], [receipt])
        return receipt

    async def delete_key(self, topic: str, key: str | bytes) -> list[Receipt]:
        """See `BusClient.delete_key`."""
        require_effects("publish events or submit jobs", self)
        return await outcome(self._core.delete_key(topic, new_event(b"", key=key, tombstone=True)))

    async def publish_many(self, topic: str, events: Iterable[Payload | NewEvent]) -> list[Receipt]:
        """See `BusClient.publish_many`."""
        encoded_events = children(self, topic, events)
        if (receipts := side_calls.capture(self, topic, encoded_events)) is None:
            receipts = await outcome((await self._producer(topic)).publish_many(encoded_events))
            side_calls.record(self, topic, encoded_events, receipts)
        return receipts

    async def send(self, topic: str, payload: Payload = b"", **options: Unpack[JobOptions]) -> AsyncDelivery:
        """See `BusClient.send`."""
        guard_exit()
        event = new_event(payload, **options)
        if captured := side_calls.capture(self, topic, [event]):
            return AsyncDelivery(captured[0])
        if sends := side_calls.sends_of(self):
            await sends.limit(outcome)
        delivery = await outcome((await self._producer(topic)).send(child(self, topic, event)))
        if sends:
            sends.add(delivery, topic)
        side_calls.record(self, topic, [event])
        return AsyncDelivery(delivery, sends)

    async def flush(self) -> None:
        """See `BusClient.flush`."""
        if sends := side_calls.sends_of(self):
            await sends.confirm(outcome)
            return
        for producer in list(self._connection.producers.values()):
            await outcome(producer.flush())

    @overload
    async def consume(
        self,
        topic: str,
        *,
        start: str | int | datetime = "earliest",
        group: None = None,
        partitions: Sequence[int] | None = None,
        stop_at_end: bool = False,
        payload_references: bool = False,
    ) -> AsyncConsumer: ...

    @overload
    async def consume(
        self,
        topic: str,
        *,
        start: str | int | datetime = "earliest",
        group: str,
        commit_interval: float | None = 5.0,
        session: float = 15.0,
        on_change: OnChange | None = None,
        payload_references: bool = False,
    ) -> AsyncGroupConsumer: ...

    async def consume(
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
    ) -> AsyncConsumer | AsyncGroupConsumer:
        """See `BusClient.consume`."""
        if group is not None:
            require_effects("join a consumer group", self)
        core, first = self._core, start_of(start)
        if group is None:
            reading = core.consumer(
                topic, first, partitions=partitions, stop_at_end=stop_at_end, references=payload_references
            )
            return AsyncConsumer(self._connection, await outcome(reading))
        sharing = core.group_consumer(
            topic, group, first, session=session, commit_interval=commit_interval, references=payload_references
        )
        return AsyncGroupConsumer(self._connection, await outcome(sharing), on_change)

    async def submit(self, topic: str, payload: Payload = b"", **options: Unpack[JobOptions]) -> AsyncJobHandle:
        """See `BusClient.submit`."""
        event = new_event(payload, **options)
        if captured := side_calls.capture(self, topic, [event]):
            return self.job(captured[0])
        receipt = await outcome((await self._producer(topic)).submit(child(self, topic, event)))
        side_calls.record(self, topic, [event], [receipt])
        return self.job(receipt)

    def job(self, receipt: Receipt) -> AsyncJobHandle:
        """See `BusClient.job`."""
        core = side_calls.job_of(self, self._core, receipt)
        return AsyncJobHandle(core, receipt)

    def job_at(self, topic: str, partition: int, offset: int) -> AsyncJobHandle:
        """See `BusClient.job_at`."""
        return AsyncJobHandle(self._core.job(topic, partition, offset))

    async def pause_queue(self, topic: str, group: str | None = None) -> None:
        """See `BusClient.pause_queue`."""
        require_effects("change a queue", self)
        await outcome(_core.pause_queue(self._core, topic, group, True))

    async def resume_queue(self, topic: str, group: str | None = None) -> None:
        """See `BusClient.resume_queue`."""
        require_effects("change a queue", self)
        await outcome(_core.pause_queue(self._core, topic, group, False))

    async def dead_letters(self, topic: str, limit: int | None = None, payload_references: bool = False) -> list[Event]:
        """See `BusClient.dead_letters`."""
        return await outcome(_core.dead_letters(self._core, topic, limit, payload_references))

    async def retry_dead_letters(self, topic: str, letters: Iterable[Event], *, refire: bool = False) -> int:
        """See `BusClient.retry_dead_letters`."""
        require_effects("retry dead letters", self)
        letters = list(letters)
        if refire:
            warn_of_fired(topic, sum(await outcome(_core.may_have_fired(self._core, topic, letters))), refire)
        return await outcome(_core.handle_dead_letters(self._core, topic, letters, True, refire))

    async def drop_dead_letters(self, topic: str, letters: Iterable[Event]) -> int:
        """See `BusClient.drop_dead_letters`."""
        require_effects("drop dead letters", self)
        return await outcome(_core.handle_dead_letters(self._core, topic, list(letters), False, False))

    async def worker(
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
    ) -> AsyncWorker:
        """See `BusClient.worker`."""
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
        return AsyncWorker(self._connection, self._operator.counted(operator_id, await outcome(opened)))

    async def map(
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
    ) -> AsyncSweep:
        """See `BusClient.map`."""
        queue = check_queue(await self.describe_topic(topic))
        producer = await self._producer(topic)
        sweep = AsyncSweep(
            self, producer, queue, parameters, name, operator_version, under_way, progress, refire, options
        )
        await sweep._start()
        return sweep

    async def budget(
        self,
        topic: str,
        *,
        runs: float | None = None,
        joules: float | None = None,
        seconds: float | None = None,
        reset: bool = False,
    ) -> Budget:
        """See `BusClient.budget`."""
        return budget_of(await outcome(guarded(_core.budget(self._core, topic, runs, joules, seconds, reset), self)))

    async def acknowledge_pulses(self, topic: str, *, through: int, reason: str) -> Budget:
        """See `BusClient.acknowledge_pulses`."""
        require_effects("acknowledge pulses", self)
        return budget_of(await outcome(_core.acknowledge_pulses(self._core, topic, through, reason)))

    async def stop_operator(self, operator_type: str, *, now: bool = False, reason: str = "") -> StopStatus:
        """Stops an operator type, an exclusive queue, or with `*` all rigs. See `BusClient.stop_operator`."""
        return stop_status_of(
            operator_type, now, await outcome(_core.stop_operator(self._core, operator_type, now, reason))
        )

    async def resume_operator(self, operator_type: str) -> bool:
        """Lifts the stop with this name: an operator type, an exclusive queue or `*`. `False` if there was none."""
        require_effects("resume an operator", self)
        return await outcome(_core.resume_operator(self._core, operator_type))

    async def put_artifact(self, jobs_topic: str, content: Content) -> str:
        """See `BusClient.put_artifact`."""
        return await artifacts.put(self._core, jobs_topic, content, outcome, read_in_thread)

    @overload
    async def get_artifact(self, artifact: str) -> bytes: ...
    @overload
    async def get_artifact(self, artifact: str, file: str | os.PathLike[str]) -> None: ...

    async def get_artifact(self, artifact: str, file: str | os.PathLike[str] | None = None) -> bytes | None:
        """See `BusClient.get_artifact`."""
        if file is None:
            return await outcome(_core.read_artifact(self._core, artifact))
        await outcome(_core.get_artifact(self._core, artifact, os.fspath(file)))
        return None

    async def put_array(self, jobs_topic: str, array: Any) -> str:
        """See `BusClient.put_array`."""
        return await self.put_artifact(jobs_topic, arrays.to_npy(array))

    async def get_array(self, artifact: str) -> Any:
        """See `BusClient.get_array`."""
        return arrays.from_npy(artifact, await self.get_artifact(artifact))

    async def begin_stream(self, topic: str, stream: str, **options: Unpack[StreamOptions]) -> AsyncStreamWriter:
        """See `BusClient.begin_stream`."""
        require_effects("write a stream", self)
        opened = await outcome(_core.write_stream(self._core, topic, stream, **options))
        return AsyncStreamWriter(self._connection, opened, stream, outcome)

    async def resume_stream(self, topic: str, stream: str, **options: Unpack[StreamOptions]) -> AsyncStreamWriter:
        """See `BusClient.resume_stream`."""
        require_effects("write a stream", self)
        opened = await outcome(_core.write_stream(self._core, topic, stream, resumes=True, **options))
        return AsyncStreamWriter(self._connection, opened, stream, outcome)

    async def read_streams(
        self,
        topic: str,
        stream: str | None = None,
        *,
        start: str | int | datetime | None = None,
        stop_at_end: bool = False,
    ) -> AsyncStreamReader:
        """See `BusClient.read_streams`."""
        first = None if start is None else start_of(start)
        opened = _core.read_streams(self._core, topic, first, stream=stream, stop_at_end=stop_at_end)
        return AsyncStreamReader(self._connection, await outcome(opened))

    async def renew_token(self, token: str) -> None:
        """See `BusClient.renew_token`."""
        await outcome(self._core.renew_token(token))

    async def close(self) -> None:
        """See `BusClient.close`."""
        try:
            await finish_sweeps(self._connection, sys.exception())
        finally:
            await self._close_connection()

    async def _close_connection(self) -> None:
        steps = self._connection.close_operations(CLOSE_SECONDS)
        try:
            pending = next(steps)
            while True:
                try:
                    value = await outcome(pending)
                except BusError as problem:
                    pending = steps.throw(problem)
                else:
                    pending = steps.send(value)
        except StopIteration:
            return

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None
    ) -> None:
        try:
            await self.close()
        except BusError as problem:
            if error is None:
                raise
            logger.warning("%s", problem)
