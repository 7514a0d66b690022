"""Joins, schedules, queue settings and large payloads."""

import asyncio
from dataclasses import dataclass
from pathlib import Path

import numpy
import pytest

from arqonbus import AsyncBusClient, BusClient, BusError, Invalid, JobMessage, LocalBus, QueueSettings, Retry

POLICY = Path(__file__).parents[3] / "shield/overseer/tests/policies/minimal.wasm"


def test_a_retried_handler_starts_its_joins_once_on_its_own_queue(
    local_bus: LocalBus, bus: BusClient, jobs: str
) -> None:
    follow_ups = []

    def handler(bus: BusClient, job: JobMessage) -> object:
        if "n" in job.payload:
            return {"inverse": 1 / job.payload["n"]}
        if "merge" in job.payload:
            return [child.json()["inverse"] if child.error is None else child.outcome for child in bus.joined_jobs(job)]
        for numbers in [4, 0, 2], []:
            join = bus.submit_join(jobs, [{"n": n} for n in numbers], then=jobs, then_payload={"merge": True})
            follow_ups.append(join.follow_up)
        if job.attempt == 1:
            raise Retry(0)
        return {}

    with local_bus.connect() as operator:
        operator.register_operator("joiner", resource_limits={"max_parallel_jobs": 1})
        operator.subscribe(jobs, handler)
        operator.start()
        bus.submit(jobs, {}).result(timeout=30)
        assert [handle.result(timeout=30).json() for handle in follow_ups] == [[0.25, "failed", 0.5], []] * 2
    assert len(list(bus.list_jobs(jobs, state="done"))) == 6
    assert list(bus.list_jobs(jobs, state="open")) == []


def test_a_replayed_job_submits_a_join_only_with_effects(local_bus: LocalBus, bus: BusClient, jobs: str) -> None:
    children = f"children-{jobs}"
    bus.create_topic(children)
    bus.submit(jobs, {})
    with local_bus.connect() as operator:
        operator.register_operator("splitter-1", "splitter", version="2")
        operator.subscribe(
            jobs, lambda bus, _: str(bus.submit_join(children, [{}], then=children)), replays="only", replay_safe=True
        )
        operator.start()
        for flags, count in ([], 0), (["--allow-effects"], 2):
            local_bus.run("replay", "start", "--source", jobs, "--operator", "splitter@2", "--wait", *flags, timeout=60)
            assert len(list(bus.list_jobs(children))) == count


def test_asyncio_joins_with_a_timeout_and_administers(local_bus: LocalBus, jobs: str) -> None:
    async def main() -> None:
        async with await AsyncBusClient.connect(local_bus.url, token=local_bus.token) as bus:
            with pytest.raises(Invalid, match="not valid JSON"):
                await bus.submit_join(jobs, [{}, {"x": object()}], then=jobs)
            # The count is checked before any payload is encoded.
            with pytest.raises(Invalid, match="limited to 200000"):
                await bus.submit_join(jobs, [{"x": object()}] * 200_001, then=jobs)
            assert (await bus.list_jobs_page(jobs)).jobs == []
            join = await bus.submit_join(jobs, [{}, {}], then=jobs, join_timeout=0.1, needs=["absent"])
            await join.jobs[0].cancel()
            async with await bus.worker(jobs) as worker:
                job = await worker.next()
                assert job is not None
                assert [child.outcome async for child in bus.joined_jobs(job)] == ["cancelled", "unfinished"]
            assert await bus.configure_queue(jobs, fair=True) == await bus.queue_settings(jobs)
            await bus.set_schedule("yearly", jobs, cron="@yearly")
            assert (await bus.pause_schedule("yearly")).paused and not (await bus.resume_schedule("yearly")).paused
            await bus.delete_schedule("yearly")
            assert "yearly" not in [schedule.name for schedule in await bus.schedules()]

    asyncio.run(main())


def test_queue_settings_change_one_at_a_time(bus: BusClient, jobs: str) -> None:
    bus.configure_queue(jobs, concurrency=8, rate="10/s", key_concurrency=2, key_rate="3/10s")
    bus.configure_queue(jobs, rate=None, key_concurrency=None, fair=True)
    assert bus.queue_settings(jobs) == QueueSettings(8, None, None, "3/10s", True, False)
    for rate in "10", "0/s", "1/2d":
        with pytest.raises(Invalid, match="key_rate"):
            bus.configure_queue(jobs, key_rate=rate)


def test_a_schedule_submits_jobs(bus: BusClient, jobs: str) -> None:
    with pytest.raises(Invalid, match="cron"):
        bus.set_schedule("often", jobs, cron="61 * * * *")
    bus.set_schedule("often", jobs, {"set": "dev"}, cron="* * * * * *", zone="Europe/Berlin", catch_up="none")
    with bus.worker(jobs) as worker:
        job = worker.next(timeout=30)
        assert job is not None and job.json() == {"set": "dev"}
    assert bus.pause_schedule("often").paused
    (listed,) = [schedule for schedule in bus.schedules() if schedule.topic == jobs]
    assert (listed.zone, listed.catch_up, listed.job_count) == ("Europe/Berlin", "none", 1)
    assert len(bus.resume_schedule("often").next_times) == 3
    bus.delete_schedule("often")
    assert not any(schedule.topic == jobs for schedule in bus.schedules())


@dataclass
class Text:
    text: str


def test_large_payloads_and_results_need_the_opt_in_and_no_policy(
    local_bus: LocalBus, bus: BusClient, jobs: str
) -> None:
    array = numpy.arange(600_000, dtype="float32").reshape(2, -1)
    with pytest.raises(Invalid, match=f"arqon queue set {jobs} --large-payloads"):
        bus.submit(jobs, array)
    bus.configure_queue(jobs, large_payloads=True)
    handle = bus.submit(jobs, array)
    with bus.worker(jobs) as worker:
        job = worker.next(timeout=30)
        assert job is not None
        job.complete(job.event.array() * 2)
    numpy.testing.assert_array_equal(handle.result(timeout=30).array(), array * 2, strict=True)
    for consumer in bus.consume(jobs), bus.consume(jobs.replace(".jobs", ".results"), group="readers"):
        with consumer:
            assert next(iter(consumer)).array().shape == array.shape
    (stored,) = bus.consume(jobs, stop_at_end=True, payload_references=True)
    assert (stored.payload, bus.resolve_payload(stored).array().shape) == (b"", array.shape)

    with local_bus.connect() as operator:
        operator.register_operator("adder")
        operator.subscribe(jobs, lambda _, job: array + len(job.json(Text).text), group="default")
        operator.start()
        sizes = [2_000_000, 1, 1_500_000]
        for point, size in zip(bus.map(jobs, [Text("a" * size) for size in sizes]), sizes, strict=True):
            assert point.error is None and point.result is not None and len(point.parameters["text"]) == size
            numpy.testing.assert_array_equal(point.result.array(), array + size, strict=True)

    local_bus.run("overseer", "add", POLICY, "--input", "payload")
    local_bus.run("overseer", "bind", "minimal", jobs)
    with pytest.raises(BusError, match="large"):
        bus.submit(jobs, array)
