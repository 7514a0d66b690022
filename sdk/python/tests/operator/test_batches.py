"""Batched handlers, and retries on chosen exceptions."""

import asyncio
import threading
import time
from collections.abc import Callable
from contextvars import ContextVar
from subprocess import Popen
from typing import Any

import numpy
import pytest

from arqonbus import AsyncBusClient, AsyncJobMessage, BusClient, Invalid, JobFailed, JobHandle, JobMessage
from arqonbus.testing import LocalBus


def serve(bus: BusClient, jobs: str, handler: Callable[[BusClient, Any], object], **options: Any) -> None:
    bus.register_operator("batch-1", "embedder", resource_limits={"max_parallel_jobs": 1})
    bus.subscribe(jobs, handler, **options)
    bus.start()


def submit(bus: BusClient, jobs: str, count: int) -> list[JobHandle]:
    return [bus.submit(jobs, {"n": n}) for n in range(count)]


def ending(handle: JobHandle) -> Any:
    try:
        return handle.result(timeout=30).json()
    except JobFailed as failed:
        return str(failed)


def test_each_job_gets_its_row_of_an_array(bus: BusClient, jobs: str) -> None:
    sizes = []

    def embed(_: BusClient, batch: list[JobMessage]) -> object:
        sizes.append(len(batch))
        return numpy.array([numpy.full((2, 3), job.payload["n"]) for job in batch], "float16")

    serve(bus, jobs, embed, batch_size=4, linger=60)
    rows = [handle.result(timeout=30).array() for handle in submit(bus, jobs, 8)]
    assert [(row.dtype, row.shape, row[0, 0]) for row in rows] == [("float16", (2, 3), n) for n in range(8)]
    assert sizes == [4, 4]


def test_a_failed_batch_is_retried_singly_in_the_same_attempt(bus: BusClient, jobs: str) -> None:
    calls = []

    def handle(_: BusClient, batch: list[JobMessage]) -> object:
        numbers = [job.payload.pop("n") for job in batch]
        calls.append([job.attempt for job in batch])
        if 1 in numbers:
            raise MemoryError("too large")
        return [KeyError("two") if n == 2 else {"n": n} for n in numbers if n != 3]

    serve(bus, jobs, handle, batch_size=5, linger=60)
    handles = [*submit(bus, jobs, 4), bus.submit(jobs, "no JSON")]
    assert [ending(handle) for handle in handles[:4]] == [
        {"n": 0},
        "MemoryError: too large",
        "KeyError: 'two'",
        "BatchResultError: the handler returned 0 results for a batch of 1",
    ]
    assert "not JSON" in ending(handles[4])
    assert calls == [[1, 1, 1, 1], [1], [1], [1], [1]]


def test_cancelling_a_job_leaves_the_rest_of_its_batch(bus: BusClient, jobs: str) -> None:
    def handle(_: BusClient, batch: list[JobMessage]) -> object:
        assert bus.job_at(jobs, 0, 0).cancel("not needed")
        return [job.payload for job in batch]

    serve(bus, jobs, handle, batch_size=2, linger=60)
    first, second = submit(bus, jobs, 2)
    assert "not needed" in ending(first)
    assert ending(second) == {"n": 1}


def test_a_stop_returns_the_rest_of_a_failed_batch_without_an_attempt(bus: BusClient, jobs: str) -> None:
    def handle(own: BusClient, batch: list[JobMessage]) -> object:
        own.stop()
        raise RuntimeError

    submit(bus, jobs, 2)
    bus.register_operator("batch-1", "embedder")
    bus.subscribe(jobs, handle, batch_size=2, linger=60)
    bus.run_forever()
    with bus.worker(jobs, group="embedder") as worker:
        assert [job and job.attempt for job in [worker.next(timeout=30), worker.next(timeout=30)]] == [1, 1]


def test_jobs_that_were_running_in_a_crash_run_alone(
    bus: BusClient, jobs: str, start: Callable[..., "Popen[str]"]
) -> None:
    program = """
import os, sys, arqonbus
bus = arqonbus.BusClient.connect()
bus.register_operator("batch-0", "embedder")
bus.subscribe(sys.argv[1], lambda *_: os.kill(os.getpid(), 9), batch_size=3, linger=60, lease=5)
bus.run_forever()
"""
    handles = submit(bus, jobs, 3)
    assert start(program, jobs).wait(30) == -9
    serve(bus, jobs, lambda _, batch: [{"size": len(batch)}] * len(batch), batch_size=3, linger=60)
    assert [ending(handle) for handle in handles] == [{"size": 1}] * 3


def test_async_batches(local_bus: LocalBus, bus: BusClient, jobs: str) -> None:
    hangs = threading.Event()

    async def handle(_: AsyncBusClient, batch: list[AsyncJobMessage]) -> object:
        if "hang" in batch[0].payload:
            hangs.set()
            await asyncio.Event().wait()
        return [{"inverse": 2 // job.payload["n"]} for job in batch]

    async def main() -> list[Any]:
        async with await AsyncBusClient.connect(local_bus.url, token=local_bus.token) as own:
            await own.register_operator("batch-1", resource_limits={"max_parallel_jobs": 1})
            own.subscribe(jobs, handle, batch_size=3)
            serving = asyncio.create_task(own.run_forever())
            endings = await asyncio.to_thread(lambda: [ending(handle) for handle in handles])
            await own.submit(jobs, {"hang": True})
            assert await asyncio.to_thread(hangs.wait, 30)
            serving.cancel()
            await asyncio.wait([serving])
            return endings

    handles = submit(bus, jobs, 3)
    failed, *others = asyncio.run(main())
    assert failed.startswith("ZeroDivisionError") and others == [{"inverse": 2}, {"inverse": 1}]
    assert bus.job_at(jobs, 0, 3).describe().reasons == [], "a stop uses no attempt"


@pytest.mark.parametrize("is_batched", [False, True])
def test_chosen_exceptions_are_retried_up_to_the_attempt_limit(bus: BusClient, jobs: str, is_batched: bool) -> None:
    def handle(_: BusClient, job: JobMessage) -> object:
        if job.payload["n"] == 0:
            raise ValueError(f"attempt {job.attempt}")
        if job.payload["n"] == 2 or job.attempt < 3:
            raise ConnectionResetError("no\ndatabase")
        return {"attempt": job.attempt}

    options: dict[str, Any] = {"retry_on": (ConnectionError,), "backoff": 0.01}
    if is_batched:
        serve(bus, jobs, lambda own, batch: [handle(own, job) for job in batch], batch_size=3, **options)
    else:
        serve(bus, jobs, handle, **options)
    other, recovers, hopeless = submit(bus, jobs, 3)
    assert (ending(other), ending(recovers)) == ("ValueError: attempt 1", {"attempt": 3})
    with pytest.raises(JobFailed, match="ConnectionResetError: no database") as failed:
        hopeless.result(timeout=30)
    assert failed.value.outcome == "dead-lettered"


@pytest.mark.parametrize(
    "option", [{"batch_size": 0}, {"linger": 1}, {"retry_on": [OSError]}, {"backoff": -1}, {"labels": "gpu"}]
)
def test_a_bad_option_is_named(bus: BusClient, jobs: str, option: dict[str, Any]) -> None:
    with pytest.raises(Invalid) as raised:
        bus.subscribe(jobs, lambda *_: None, **option)
    assert [raised.value.field] == list(option)


def test_replayed_jobs_are_batched(local_bus: LocalBus, bus: BusClient, jobs: str) -> None:
    effects = []

    def handle(_: BusClient, batch: list[JobMessage]) -> object:
        effects.append([job.has_effects for job in batch])
        return [job.payload for job in batch]

    bus.register_operator("replayed-1", "replayed")
    bus.subscribe(jobs, handle, batch_size=3, linger=60, replays="also", replay_safe=True)
    bus.start()
    assert [ending(handle) for handle in submit(bus, jobs, 3)] == [{"n": n} for n in range(3)]
    local_bus.run("replay", "start", "--source", jobs, "--operator", "replayed@1", "--wait", timeout=30)
    assert effects == [[True] * 3, [False] * 3]


def test_a_hanging_job_fails_alone(bus: BusClient, jobs: str) -> None:
    release = threading.Event()

    def handle(_: BusClient, batch: list[JobMessage]) -> object:
        if any(job.payload["n"] == 0 for job in batch):
            release.wait(60)
        return [job.payload for job in batch]

    handles = submit(bus, jobs, 3)
    bus.register_operator("batch-1")
    bus.subscribe(jobs, handle, batch_size=3, linger=0.2, job_timeout=4)
    bus.start()
    try:
        assert [ending(handle) for handle in handles] == ["the handler did not end within 4 s", {"n": 1}, {"n": 2}]
    finally:
        release.set()


def test_the_jobs_of_a_stuck_batch_run_alone_in_the_next_process(
    bus: BusClient, jobs: str, start: Callable[..., "Popen[str]"]
) -> None:
    program = """
import sys, time, arqonbus
bus = arqonbus.BusClient.connect()
bus.register_operator("batch-0", "embedder", resource_limits={"max_parallel_jobs": 1})
bus.subscribe(sys.argv[1], lambda *_: time.sleep(60), batch_size=3, linger=60, job_timeout=0.2)
bus.run_forever()
"""
    handles = submit(bus, jobs, 3)
    assert start(program, jobs).wait(30) == 1
    serve(bus, jobs, lambda _, batch: [[len(batch), job.attempt] for job in batch], batch_size=3)
    assert [ending(handle) for handle in handles] == [[1, 2]] * 3


def test_a_hanging_job_of_an_async_batch_fails_alone(local_bus: LocalBus, bus: BusClient, jobs: str) -> None:
    has_run = ContextVar("has_run", default=False)

    async def handle(_: AsyncBusClient, batch: list[AsyncJobMessage]) -> object:
        if "n" not in batch[0].payload:
            return [[has_run.get()]]
        has_run.set(True)
        if any(job.payload["n"] == 1 for job in batch):
            await asyncio.Event().wait()
        return [job.payload for job in batch]

    async def main() -> list[Any]:
        async with await AsyncBusClient.connect(local_bus.url, token=local_bus.token) as own:
            await own.register_operator("batch-1", resource_limits={"max_parallel_jobs": 1})
            own.subscribe(jobs, handle, batch_size=3, linger=0.2, job_timeout=4, retry_on=TimeoutError)
            serving = asyncio.create_task(own.run_forever())
            endings = await asyncio.to_thread(lambda: [*map(ending, handles), ending(bus.submit(jobs, {}))])
            own.stop()
            await serving
            return endings

    handles = submit(bus, jobs, 3)
    first, hanging, last, later = asyncio.run(main())
    assert (first, last) == ({"n": 0}, {"n": 2}) and isinstance(hanging, str)
    assert later == [False], "context variables do not reach a later batch"


def test_a_batch_backs_off_after_a_chosen_exception(bus: BusClient, jobs: str) -> None:
    times = []

    def handle(_: BusClient, batch: list[JobMessage]) -> object:
        times.append(time.monotonic())
        if len(times) == 1:
            raise ConnectionError
        return [[len(batch), job.attempt] for job in batch]

    handles = submit(bus, jobs, 3)
    serve(bus, jobs, handle, batch_size=3, linger=60, retry_on=ConnectionError, backoff=0.5)
    assert [ending(handle) for handle in handles] == [[1, 2]] * 3
    assert times[1] - times[0] > 0.2


def test_large_arrays_and_a_follow_up_survive_a_failed_batch(bus: BusClient, jobs: str) -> None:
    def handle(own: BusClient, batch: list[JobMessage]) -> object:
        [job] = batch
        if "array" in job.payload:
            return [job.payload["array"] * 2]
        return [[joined.result and joined.result.array().sum() for joined in own.joined_jobs(job)]]

    bus.configure_queue(jobs, large_payloads=True)
    join = bus.submit_join(jobs, [numpy.full(200_000, n, "int64") for n in (1, 2)], then=jobs)
    serve(bus, jobs, handle, batch_size=2, linger=0.5)
    assert ending(join.follow_up) == [400_000, 800_000]
