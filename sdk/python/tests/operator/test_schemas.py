"""Several schemas on one queue."""

import asyncio
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import pytest

from arqonbus import AsyncBusClient, AsyncJobMessage, BusClient, Invalid, JobFailed, JobMessage
from arqonbus.testing import LocalBus

V1, V2, V3, V4 = (f"test.job.v{version}" for version in range(1, 5))


def answer(text: str) -> Callable[[BusClient, JobMessage], str]:
    return lambda _, job: text


def answers(bus: BusClient, jobs: str, schemas: Sequence[str]) -> list[str]:
    handles = [bus.submit(jobs, {}, schema=schema) for schema in schemas]
    return [handle.result(60).text() for handle in handles]


def test_each_schema_has_its_handler_and_options(bus: BusClient, jobs: str, caplog: pytest.LogCaptureFixture) -> None:
    bus.register_operator("test-1")
    bus.subscribe(jobs, answer("old"), schema=V1, result_schema="test.result.v1")
    bus.subscribe(jobs, answer("new"), schema=[V2, V3], result_schema="test.result.v2")
    assert "subscribe" not in caplog.text
    bus.start()
    assert answers(bus, jobs, [V1, V2, V3, ""]) == ["old", "new", "new", "old"]
    for schema in V1, V2:
        assert bus.submit(jobs, {}, schema=schema).result(60).schema == schema.replace("job", "result")
    with pytest.raises(JobFailed, match=f"has schema {V4}, but this operator expects {V1} or {V2} or {V3}"):
        answers(bus, jobs, [V4])

    bus.subscribe(jobs, answer("newer"), schema=V3)
    assert f"replaces the earlier handler of {jobs} for {V3}" in caplog.text
    assert answers(bus, jobs, [V1, V2, V3]) == ["old", "new", "newer"]


def test_a_handler_without_a_schema_gets_the_remaining_jobs(bus: BusClient, jobs: str) -> None:
    bus.register_operator("test-1")
    bus.subscribe(jobs, answer("any"))
    bus.subscribe(jobs, answer("new"), schema=V2)
    bus.start()
    assert answers(bus, jobs, [V1, V2, ""]) == ["any", "new", "any"]


def test_an_unnamed_job_goes_to_the_handler_of_the_topics_first_schema(
    bus: BusClient, jobs: str, local_bus: LocalBus, tmp_path: Path
) -> None:
    (tmp_path / "any.json").write_text("{}")
    local_bus.run("schema", "add", jobs, V2, str(tmp_path / "any.json"))
    bus.register_operator("test-1")
    bus.subscribe(jobs, answer("old"), schema=V1)
    bus.subscribe(jobs, answer("new"), schema=V2)
    bus.start()
    assert answers(bus, jobs, [""]) == ["new"]


def test_conflicting_options_are_reported(bus: BusClient, jobs: str, caplog: pytest.LogCaptureFixture) -> None:
    bus.subscribe(jobs, answer("old"), schema=V1)
    bus.subscribe(jobs, answer("new"), schema=V2, replays="also", replay_safe=True)
    assert f"handler of {jobs} for {V1}; to keep both, pass the same replays" in caplog.text
    wrong: Any
    for wrong in 1, [V1, ""], b"a":
        with pytest.raises(Invalid, match="^schema is"):
            bus.subscribe(jobs, answer("wrong"), schema=wrong)


def test_a_batch_is_split_by_schema(bus: BusClient, jobs: str) -> None:
    def fails_together(_: BusClient, batch: list[JobMessage]) -> list[str]:
        assert len(batch) == 1
        return ["alone"]

    handles = [bus.submit(jobs, {}, schema=schema) for schema in [V1, V2] * 2]
    bus.register_operator("test-1")
    bus.subscribe(jobs, fails_together, schema=V1, batch_size=4, linger=60)
    bus.subscribe(jobs, lambda _, batch: [f"of {len(batch)}"] * len(batch), schema=V2, batch_size=4, linger=60)
    bus.start()
    assert [handle.result(60).text() for handle in handles] == ["alone", "of 2"] * 2


def test_async_handlers_share_their_parallelism(bus: BusClient, jobs: str, local_bus: LocalBus) -> None:
    running = asyncio.Lock()

    async def old(own: AsyncBusClient, job: AsyncJobMessage) -> str:
        assert not running.locked()
        async with running:
            await own.queue_settings(jobs)
        return "old"

    async def new(own: AsyncBusClient, job: AsyncJobMessage) -> str:
        return "not " + await old(own, job)

    async def main() -> list[str]:
        async with await AsyncBusClient.connect(local_bus.url, token=local_bus.token) as own:
            await own.register_operator("test-1", resource_limits={"max_parallel_jobs": 1})
            own.subscribe(jobs, old, schema=V1)
            own.subscribe(jobs, new, schema=[V2, V3])
            serving = asyncio.create_task(own.run_forever())
            try:
                return await asyncio.to_thread(answers, bus, jobs, [V1, V2, V3] * 3)
            finally:
                own.stop()
                await serving

    assert asyncio.run(main()) == ["old", "not old", "not old"] * 3


def test_operators_get_only_the_schemas_that_they_handle(bus: BusClient, jobs: str, local_bus: LocalBus) -> None:
    with local_bus.connect() as old, local_bus.connect() as new:
        for own, schema, label in (old, V1, "old"), (new, V2, "new"):
            own.register_operator(label, labels=[label])
            own.subscribe(jobs, answer(schema), schema=schema)
            own.start()
            # Its result shows that the queue's leader knows this worker.
            bus.submit(jobs, {}, schema=schema, needs=[label]).result(60)
        assert answers(bus, jobs, [V1, V1, V2, V2] * 5) == [V1, V1, V2, V2] * 5
