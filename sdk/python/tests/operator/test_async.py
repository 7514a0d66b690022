"""Operators with asyncio handlers."""

import asyncio
from collections.abc import Awaitable, Callable

import pytest

from arqonbus import AsyncBusClient, AsyncJobMessage, BusClient, JobFailed, Retry
from arqonbus.testing import LocalBus

Handler = Callable[[AsyncBusClient, AsyncJobMessage], Awaitable[object]]


async def while_serving(
    local_bus: LocalBus, jobs: str, handler: Handler, work: Callable[[], object], job_timeout: float = 60
) -> None:
    """Runs `work` in a thread while `handler` serves the queue."""
    async with await AsyncBusClient.connect(local_bus.url, token=local_bus.token) as bus:
        await bus.register_operator("test-1", resource_limits={"max_parallel_jobs": 20})
        bus.subscribe(jobs, handler, job_timeout=job_timeout)
        running = asyncio.create_task(bus.run_forever())
        await asyncio.to_thread(work)
        bus.stop()
        await running


def test_async_handlers_settle_jobs_like_sync_handlers(bus: BusClient, jobs: str, local_bus: LocalBus) -> None:
    results = jobs.replace(".jobs", ".results")
    globally: list[AsyncBusClient] = []

    async def handle(own: AsyncBusClient, job: AsyncJobMessage) -> object:
        globally[:] = [own]
        match job.payload["does"]:
            case "return":
                return {"attempt": job.attempt}
            case "publish":
                await own.publish(results, {"published": 1})
                assert (await own.publish(results, {"published": 2})).duplicate
            case "complete":
                await asyncio.create_task(complete(job))
            case "raise":
                raise ValueError("no")
            case "retry" if job.attempt == 1:
                raise Retry(0)
        return {"attempt": job.attempt}

    async def complete(job: AsyncJobMessage) -> None:
        await job.complete({"completed": True})

    def check() -> None:
        for does, result in {
            "return": {"attempt": 1},
            "publish": {"published": 1},
            "complete": {"completed": True},
            "retry": {"attempt": 2},
        }.items():
            assert bus.submit(jobs, {"does": does}).result(timeout=30).json() == result
        with pytest.raises(JobFailed, match="ValueError: no"):
            bus.submit(jobs, {"does": "raise"}).result(timeout=30)
        with pytest.raises(JobFailed, match="not a JSON object"):
            bus.submit(jobs, b"1").result(timeout=30)

    asyncio.run(while_serving(local_bus, jobs, handle, check))


def test_operator_continues_after_an_async_handler_times_out(bus: BusClient, jobs: str, local_bus: LocalBus) -> None:
    async def handle(_: AsyncBusClient, __: AsyncJobMessage) -> None:
        await asyncio.Event().wait()

    def check() -> None:
        for payload, error in {b"{}": "did not end within 4 s", b"1": "not a JSON object"}.items():
            with pytest.raises(JobFailed, match=error):
                bus.submit(jobs, payload).result(timeout=30)

    # The timeout is also how long the loop may take to cancel the handler.
    asyncio.run(while_serving(local_bus, jobs, handle, check, job_timeout=4))


def test_async_handlers_run_concurrently(bus: BusClient, jobs: str, local_bus: LocalBus) -> None:
    here = 0
    all_here = asyncio.Event()

    async def handle(_: AsyncBusClient, job: AsyncJobMessage) -> dict[str, int]:
        nonlocal here
        here += 1
        if here == 20:
            all_here.set()
        await all_here.wait()
        return {"number": job.payload["number"]}

    def check() -> None:
        submitted = [bus.submit(jobs, {"number": number}) for number in range(20)]
        assert [job.result(timeout=30).json()["number"] for job in submitted] == list(range(20))

    asyncio.run(while_serving(local_bus, jobs, handle, check))


def test_cancelled_run_requeues_its_jobs(bus: BusClient, jobs: str, local_bus: LocalBus) -> None:
    async def work() -> None:
        begun = asyncio.Event()

        async def handle(_: AsyncBusClient, __: AsyncJobMessage) -> None:
            begun.set()
            await asyncio.sleep(60)

        async with await AsyncBusClient.connect(local_bus.url, token=local_bus.token) as own:
            await own.register_operator("test-1")
            own.subscribe(jobs, handle)
            running = asyncio.create_task(own.run_forever())
            await begun.wait()
            running.cancel()
            with pytest.raises(asyncio.CancelledError):
                await running

    bus.submit(jobs, {})
    asyncio.run(work())
    with bus.worker(jobs, group="generic") as other:
        job = other.next(timeout=10)
        assert job is not None
        assert job.attempt == 1, "a stop uses no attempt"
        job.ack()


def test_a_timeout_is_explained_if_the_event_loop_notices_it_first(
    bus: BusClient, jobs: str, local_bus: LocalBus, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def handle(_: AsyncBusClient, __: AsyncJobMessage) -> None:
        await asyncio.Event().wait()

    def check() -> None:
        with pytest.raises(JobFailed, match="did not end within 60 s"):
            bus.submit(jobs, {}).result(timeout=30)

    monkeypatch.setattr("arqonbus.worker.loop_calls.CANCEL_DELAY", -60)
    asyncio.run(while_serving(local_bus, jobs, handle, check, job_timeout=60))
