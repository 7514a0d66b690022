"""Listing, inspecting and retrying jobs, on a node and through a Shield."""

import asyncio
from collections.abc import Iterator
from datetime import timedelta

import pytest

from arqonbus import AsyncBusClient, BusClient, Invalid, JobFailed, LocalBus, NotFound


@pytest.fixture
def shield() -> Iterator[BusClient]:
    """A client of a Shield, on a bus with the queue `a.jobs`."""
    with LocalBus() as local:
        with local.connect() as node:
            node.create_topic("a.jobs", partitions=2)
        assert local.info["shield"].startswith("ws://")
        with BusClient.connect(local.info["shield"], token=local.token) as client:
            yield client


def test_a_job_is_routed_listed_followed_and_cancelled_through_a_shield(shield: BusClient) -> None:
    shield.submit("a.jobs", {}, job_id="big", hardware_profile="gpu", needs=["cuda=12"], fairness_key="team-a")
    handle = shield.job_by_id("a.jobs", "big")
    assert (handle.status().needs, handle.status().wait_reason) == (["cuda=12", "gpu"], "no_workers")
    with shield.worker("a.jobs", labels=["gpu", "cuda=12"], name="w1") as worker:
        job = worker.next(timeout=30)
        assert job is not None
        job.progress(1, 4, "loading")
        job.log("hello")
        reports, text, progress = handle.logs(follow=True), "", None
        while not (text and progress):
            report = next(reports)
            text, progress = text + report.text, report.progress or progress
        assert (text, progress, handle.status().progress) == ("hello\n", (1, 4, "loading"), (1, 4, "loading"))
        (listed,) = shield.list_jobs("a.jobs", state="running", worker="w1")
        assert (listed.job_id, listed.attempt, listed.progress) == ("big", 1, progress)
        assert handle.cancel("enough")
    assert list(reports) == []
    with pytest.raises(JobFailed, match="enough"):
        handle.result(timeout=30)
    assert [job.job_id for job in shield.list_jobs("a.jobs", state="cancelled")] == ["big"]
    assert "".join(report.text for report in handle.logs()) == "hello\n"
    assert shield.submit_join("a.jobs", [{}], then="a.jobs").follow_up.status().wait_reason == "join"


def test_a_listing_pages_and_filters(bus: BusClient, jobs: str) -> None:
    bus.publish_many(jobs, [{"n": number} for number in range(1_200)])
    bus.submit(jobs, {"n": -1}, key="ada", delay=600)
    assert [job.offset for job in bus.list_jobs(jobs)] == list(range(1_200, -1, -1))
    assert len(list(bus.list_jobs(jobs, limit=1_100, since=timedelta(hours=1)))) == 1_100
    assert list(bus.list_jobs(jobs, until=timedelta(hours=1))) == []
    assert [(job.key, job.state) for job in bus.list_jobs(jobs, key="ada")] == [(b"ada", "scheduled")]
    assert [job.offset for job in bus.list_jobs(jobs, filter="data.n == 7")] == [7]
    with pytest.warns(UserWarning, match="filter failed"):
        assert list(bus.list_jobs(jobs, filter="data.misspelled == 7")) == []
    first = bus.list_jobs_page(jobs, limit=2, state="waiting")
    second = bus.list_jobs_page(jobs, limit=1, state="waiting", cursor=first.cursor)
    assert [job.offset for job in first.jobs + second.jobs] == [1_199, 1_198, 1_197]


def test_bad_arguments_are_named(bus: BusClient, jobs: str) -> None:
    with pytest.raises(Invalid, match='state.*"asleep"'):
        bus.list_jobs_page(jobs, state="asleep")
    with pytest.raises(TypeError, match="'status'"):
        bus.failed_jobs(jobs, status="failed")  # type: ignore[call-arg]
    with pytest.raises(NotFound, match="no job with the id 'x'"):
        bus.job_by_id(jobs, "x")
    for needs in "gpu", ["a,b"]:
        with pytest.raises(Invalid, match="needs"):
            bus.submit(jobs, {}, needs=needs)


def test_failed_jobs_are_counted_and_retried_once(local_bus: LocalBus, jobs: str) -> None:
    async def main() -> None:
        async with await AsyncBusClient.connect(local_bus.url, token=local_bus.token) as bus:
            for key in "ab":
                await bus.submit(jobs, {}, key=key, job_id=key)
            async with await bus.worker(jobs) as worker:
                for _ in "ab":
                    job = await worker.next()
                    assert job is not None
                    await job.complete({"error": "no memory"})
            assert [job.error async for job in bus.list_jobs(jobs, state="failed")] == ["no memory"] * 2
            handle = await bus.job_by_id(jobs, "a")
            assert ((await handle.status()).state, [report async for report in handle.logs()]) == ("done", [])
            failed = await bus.failed_jobs(jobs, key="b")
            assert (failed.count, await failed.retry(), await failed.retry()) == (1, 1, 0)
            assert [job.key for job in (await bus.list_jobs_page(jobs, state="open")).jobs] == [b"b"]

    asyncio.run(main())
