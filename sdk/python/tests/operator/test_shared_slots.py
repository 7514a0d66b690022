"""An operator's topics share its slots."""

import asyncio
import threading
from contextlib import ExitStack

import pytest

from arqonbus import AsyncBusClient, BusClient, LocalBus


@pytest.mark.parametrize("is_async", [False, True])
def test_a_full_operator_leaves_the_jobs_of_its_other_topic_to_idle_workers(
    local_bus: LocalBus, bus: BusClient, jobs: str, is_async: bool
) -> None:
    slow = bus.create_topic(f"slow-{jobs}").name
    started = threading.Event()
    finish = threading.Event()

    def handle(*_: object) -> bool:
        started.set()
        return finish.wait(120)

    def check() -> None:
        with ExitStack() as ends:
            ends.callback(finish.set)
            bus.submit(slow, {})
            assert started.wait(60)
            bus.submit(jobs, {})
            with bus.worker(jobs, group="generic") as idle:
                job = idle.next(60)
                assert job is not None and job.attempt == 1
                job.complete({})
        assert bus.submit(jobs, {}).result(60).json()

    async def serve() -> None:
        async with await AsyncBusClient.connect(local_bus.url, token=local_bus.token) as client:
            await client.register_operator(jobs, resource_limits={"max_parallel_jobs": 1})
            for topic in jobs, slow:
                client.subscribe(topic, lambda *_: asyncio.to_thread(handle))
            running = asyncio.create_task(client.run_forever())
            await asyncio.to_thread(check)
            client.stop()
            await running

    if is_async:
        asyncio.run(serve())
    else:
        bus.register_operator(jobs, resource_limits={"max_parallel_jobs": 1})
        for topic in jobs, slow:
            bus.subscribe(topic, handle)
        bus.start()
        check()
