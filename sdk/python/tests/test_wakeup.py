"""The asyncio client in a loop without `add_reader`, like the default one on Windows."""

import asyncio
from typing import Any

from arqonbus import AsyncBusClient, BusClient
from arqonbus.testing import LocalBus


class LoopWithoutReaders(asyncio.SelectorEventLoop):
    def add_reader(self, *_: Any) -> None:  # type: ignore[override]
        raise NotImplementedError


def test_a_loop_without_add_reader_works(local_bus: LocalBus, bus: BusClient, jobs: str) -> None:
    async def main() -> list[Any]:
        async with await AsyncBusClient.connect(local_bus.url, token=local_bus.token) as own:
            return [point.json() async for point in await own.map(jobs, [{"n": 1}, {"n": 2}])]

    bus.register_operator("echo-1")
    bus.subscribe(jobs, lambda _, job: job.payload)
    bus.start()
    with asyncio.Runner(loop_factory=LoopWithoutReaders) as runner:
        assert runner.run(asyncio.wait_for(main(), 30)) == [{"n": 1}, {"n": 2}]
