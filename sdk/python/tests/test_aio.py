"""The asyncio client."""

import asyncio
from collections.abc import Coroutine
from typing import Any

import pytest

from arqonbus import AsyncBusClient, BusClient, Change, Closed, NotFound
from arqonbus.testing import LocalBus


def run(work: Coroutine[Any, Any, None]) -> None:
    async def soon() -> None:
        async with asyncio.timeout(60):
            await work

    asyncio.run(soon())


def test_publish_read_submit_and_work(local_bus: LocalBus, topic: str, jobs: str) -> None:
    async def work_on(bus: AsyncBusClient) -> None:
        async with await bus.worker(jobs) as worker:
            async for job in worker:
                await job.complete(job.payload.upper())

    async def main() -> None:
        async with await AsyncBusClient.connect(local_bus.url, token=local_bus.token) as bus:
            assert (await bus.publish(topic, b"0")).offset == 0
            receipts = await bus.publish_many(topic, [str(number) for number in range(1, 300)])
            assert receipts[-1].offset == 299
            delivery = await bus.send(topic, "300")
            async with await bus.consume(topic, stop_at_end=True) as events:
                assert [int(event.text()) async for event in events][:300] == list(range(300))
            assert (await delivery.wait()).offset == 300
            worker = asyncio.create_task(work_on(bus))
            handles = [await bus.submit(jobs, f"job {number}") for number in range(20)]
            results = await asyncio.gather(*(handle.result() for handle in handles))
            assert [result.text() for result in results] == [f"JOB {number}" for number in range(20)]
            worker.cancel()
            with pytest.raises(asyncio.CancelledError):
                await worker
            with pytest.raises(NotFound):
                await bus.publish("nowhere.events", b"")
        with pytest.raises(Closed):
            await bus.publish(topic, b"")

    run(main())


def test_a_cancelled_wait_loses_nothing(local_bus: LocalBus, bus: BusClient, topic: str) -> None:
    """A loop reads with a timeout, and events arrive just as it expires."""
    count = 300

    async def main() -> None:
        async with await AsyncBusClient.connect(local_bus.url, token=local_bus.token) as reader:
            events = await reader.consume(topic)
            read: list[int] = []
            writing = asyncio.get_running_loop().run_in_executor(None, write)
            while len(read) < count:
                try:
                    event = await asyncio.wait_for(events.next(), 0.002)
                except TimeoutError:
                    continue
                assert event is not None
                read.append(int(event.text()))
            await writing
            assert read == list(range(count))

    def write() -> None:
        for number in range(count):
            bus.publish(topic, str(number))

    run(main())


def test_busy_consumer_yields_to_other_tasks(local_bus: LocalBus, bus: BusClient, topic: str) -> None:
    bus.publish_many(topic, [b"x"] * 20_000)

    async def main() -> None:
        turns = 0

        async def other() -> None:
            nonlocal turns
            while True:
                turns += 1
                await asyncio.sleep(0)

        async with await AsyncBusClient.connect(local_bus.url, token=local_bus.token) as reader:
            task = asyncio.create_task(other())
            async with await reader.consume(topic, stop_at_end=True) as events:
                assert len([event async for event in events]) == 20_000
            task.cancel()
        assert turns > 100

    run(main())


def test_on_change_may_be_a_coroutine(local_bus: LocalBus, bus: BusClient, topic: str) -> None:
    bus.publish(topic, b"0")

    async def main() -> None:
        changes: list[Change] = []

        async def note(change: Change) -> None:
            await asyncio.sleep(0)
            changes.append(change)

        async with await AsyncBusClient.connect(local_bus.url, token=local_bus.token) as reader:
            events = await reader.consume(topic, group="readers", on_change=note)
            event = await events.next()
            assert event is not None
            assert changes == [Change("assigned", [0])]
            await events.commit()
            await events.seek(0, 0)
            assert await events.next() is not None

    run(main())


def test_asyncio_timeouts_apply(local_bus: LocalBus, jobs: str) -> None:
    async def main() -> None:
        async with await AsyncBusClient.connect(local_bus.url, token=local_bus.token) as bus:
            handle = await bus.submit(jobs, b"")
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(0.05):
                    await handle.result()
            assert await handle.cancel()

    run(main())
