"""Which jobs a replay runs, and what their handlers may do."""

import asyncio
import shlex
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from arqonbus import AsyncBusClient, AsyncJobMessage, BusClient, BusError, Invalid, Job, JobFailed, JobMessage, Worker
from arqonbus.local import find_program
from arqonbus.testing import LocalBus

WAIT = 120
Serve = Callable[..., None]


@pytest.fixture
def serve(local_bus: LocalBus, jobs: str) -> Iterator[Serve]:
    """Starts a version of an operator whose type is the queue's name. Only version 1 takes live jobs."""
    with ExitStack() as stack:

        def start(version: str, handler: Any, capabilities: tuple[str, ...] = (), **options: Any) -> None:
            client = stack.enter_context(local_bus.connect())
            client.register_operator(f"{jobs}-{version}", jobs, version=version, capabilities=capabilities)
            client.subscribe(jobs, handler, replays="also" if version == "1" else "only", replay_safe=True, **options)
            client.start()
            stack.callback(client.stop)

        yield start


def replay(bus: BusClient, jobs: str, **options: Any) -> dict[str, Any]:
    return bus.replays.wait(bus.replays.start(jobs, f"{jobs}@2", **options), timeout=WAIT, progress=False)


def results_of(bus: BusClient, status: dict[str, Any]) -> list[Any]:
    return [result.json() for result in bus.consume(status["results"], stop_at_end=True)]


def next_job(worker: Worker) -> Job:
    job = worker.next(WAIT)
    assert job
    return job


def echo(bus: BusClient, job: JobMessage) -> dict[str, Any]:
    job.log("replayed" if job.replay else "live")
    return job.payload


def side_calls(bus: Any, jobs: str, topic: str) -> list[Callable[[], Any]]:
    return [
        lambda: bus.submit(jobs, {}),
        lambda: bus.publish(topic, {}),
        lambda: bus.publish_many(topic, [{}]),
        lambda: bus.send(topic, {}),
    ]


def writes(bus: Any, jobs: str, topic: str) -> list[Callable[[], Any]]:
    return [
        lambda: bus.map(jobs, [{}]),
        lambda: bus.submit_join(jobs, [{}], then=jobs),
        lambda: bus.begin_stream(topic, "stream"),
        lambda: bus.create_topic(f"{topic}2"),
        lambda: bus.consume(topic, group="readers"),
        lambda: bus.pause_queue(jobs),
        lambda: bus.configure_queue(jobs, concurrency=9),
        lambda: bus.drop_dead_letters(jobs, []),
        lambda: bus.delete_schedule("nightly"),
        lambda: bus.budget(jobs, reset=True),
        lambda: bus.job_at(jobs, 0, 0).cancel(),
    ]


@pytest.mark.parametrize("options", [{}, {"batch_size": 2}])
def test_a_handler_cannot_write(bus: BusClient, jobs: str, topic: str, serve: Serve, options: dict[str, int]) -> None:
    def handler(own: BusClient, _: object) -> object:
        with ThreadPoolExecutor() as pool:
            for call in *side_calls(own, jobs, topic), *side_calls(bus, jobs, topic):
                call()
                pool.submit(call).result()
        others: list[Any] = [lambda: bus.circuits.delete("any")]
        for write in *writes(own, jobs, topic), *writes(bus, jobs, topic), *others:
            with pytest.raises(Invalid, match="allows no effects"):
                write()
        result = {"artifact": own.get_artifact(own.put_artifact(jobs, b"kept")).decode()}
        return [result] if options else result

    bus.submit(jobs, {})
    serve("2", handler, **options)
    assert results_of(bus, replay(bus, jobs)) == [{"artifact": "kept"}]
    assert (len(list(bus.list_jobs(jobs))), list(bus.consume(topic, stop_at_end=True))) == (1, [])


def test_a_handler_may_declare_what_exists(bus: BusClient, jobs: str, topic: str, serve: Serve) -> None:
    rig = bus.create_topic(f"rig-{jobs}", exclusive=True).name
    name = jobs.removesuffix(".jobs")

    def declarations(client: BusClient, n: int) -> list[Callable[[], Any]]:
        edge = {"name": "all", "from": topic, "to": jobs, "when": f"data.n == {n}"}
        circuit = {
            "apiVersion": "arqonbus/v1",
            "kind": "Circuit",
            "metadata": {"name": name},
            "spec": {"edges": [edge]},
        }
        return [
            lambda: client.create_topic(f"plain{n}-{topic}").name,
            lambda: client.create_topic(f"table{n}-{topic}", compact=True).name,
            lambda: client.configure_queue(jobs, concurrency=n, rate=None),
            lambda: (
                client.set_schedule(name, jobs, {"n": n}, cron="0 0 29 2 *", zone=None if client is bus else "UTC").cron
            ),
            lambda: (client.pause_schedule if n == 1 else client.resume_schedule)(name).paused,
            lambda: client.budget(rig, runs=n),
            lambda: client.circuits.apply(circuit)[0]["revision"],
        ]

    def handler(own: BusClient, _: object) -> object:
        for change in declarations(own, 2):
            with pytest.raises(Invalid, match="allows no effects"):
                change()
        assert [declare() for declare in declarations(own, 1)] == live
        return {}

    live = [declare() for declare in declarations(bus, 1)]
    bus.submit(jobs, {})
    serve("2", handler)
    assert results_of(bus, replay(bus, jobs)) == [{}]


def test_an_async_handler_cannot_write(local_bus: LocalBus, bus: BusClient, jobs: str, topic: str) -> None:
    async def handler(own: AsyncBusClient, job: AsyncJobMessage) -> dict[str, Any]:
        for call in side_calls(own, jobs, topic):
            await asyncio.ensure_future(call())
        for write in writes(own, jobs, topic):
            with pytest.raises(Invalid, match="allows no effects"):
                await asyncio.ensure_future(write())
        return {}

    async def main() -> dict[str, Any]:
        async with await AsyncBusClient.connect(local_bus.url, token=local_bus.token) as client:
            await client.register_operator(jobs, jobs, version="2")
            client.subscribe(jobs, handler, replays="only", replay_safe=True)
            running = asyncio.create_task(client.run_forever())
            status = await asyncio.to_thread(replay, bus, jobs)
            client.stop()
            await running
            return status

    bus.submit(jobs, {})
    assert results_of(bus, asyncio.run(main())) == [{}]
    assert (len(list(bus.list_jobs(jobs))), list(bus.consume(topic, stop_at_end=True))) == (1, [])


@pytest.mark.parametrize("effects", [False, True])
def test_a_job_s_scope_follows_its_replay(bus: BusClient, jobs: str, topic: str, effects: bool) -> None:
    bus.submit(jobs, {})
    bus.register_operator(jobs, jobs, version="2")
    worker = bus.worker(jobs, operator_id=jobs, replays="only", replay_safe=True)
    bus.replays.start(jobs, f"{jobs}@2", allow_effects=effects)
    job = next_job(worker)
    with job.scope():
        with ExitStack() if effects else pytest.raises(Invalid, match="allows no effects"):
            bus.publish(topic, {})
        job.complete({})
    bus.publish(topic, {})
    assert len(list(bus.consume(topic, stop_at_end=True))) == 1 + effects


def test_a_loop_over_a_worker_cannot_write_until_it_ends(local_bus: LocalBus, bus: BusClient, jobs: str) -> None:
    async def loop() -> None:
        async with await AsyncBusClient.connect(local_bus.url, token=local_bus.token) as client:
            await client.register_operator(jobs, jobs, version="2")
            worker = await client.worker(jobs, operator_id=jobs, replays="only", replay_safe=True)
            bus.replays.start(jobs, f"{jobs}@2")
            async for _ in worker:
                with pytest.raises(Invalid, match="allows no effects"):
                    await client.submit(jobs, {})
                break
            await client.submit(jobs, {})

    bus.submit(jobs, {})
    asyncio.run(loop())
    bus.register_operator(jobs, jobs, version="2")
    for job in bus.worker(jobs, operator_id=jobs, replays="only", replay_safe=True):
        job.complete({})
        with pytest.raises(Invalid, match="allows no effects"):
            bus.submit(jobs, {})
        break
    assert bus.submit(jobs, {})


def test_a_command_cannot_write(local_bus: LocalBus, bus: BusClient, jobs: str, topic: str, tmp_path: Path) -> None:
    (tmp_path / "file").write_text("kept")
    job = "/".join(map(str, bus.submit(jobs, {}).location))
    arqon = shlex.quote(find_program())
    refused = [f"publish {jobs}", f"topic delete {topic} --yes", f"job cancel {job}", f"queue budget {jobs} --reset"]
    manifest = "{{apiVersion: arqonbus/v1, kind: Topic, metadata: {{name: {}}}, spec: {{}}}}"
    (tmp_path / "old.yaml").write_text(manifest.format(topic))
    (tmp_path / "new.yaml").write_text(manifest.format(f"new-{topic}"))
    refused += [f"queue set {jobs} --fair", f"apply -f {tmp_path}/new.yaml"]
    unchanged = [f"queue set {jobs} --no-fair", f"apply -f {tmp_path}/old.yaml", f"apply -f {tmp_path} --dry-run"]
    steps = [f"{arqon} {command} 2>&1 | grep -q 'allows no effects'" for command in refused]
    steps += [f"{arqon} {command} >&2" for command in (f"job show {job}", f"artifact put {jobs} {tmp_path}/file")]
    steps += [f"{arqon} {command} >&2" for command in unchanged]
    name = bus.replays.start(jobs, f"{jobs}@2")
    work = f"work {jobs} --group g --operator {jobs}@2 --replays only --replay-safe --pass-token --limit 1 --exec"
    local_bus.run(*work.split(), " && ".join([*steps, "echo 1 || echo 0"]), timeout=WAIT)
    assert results_of(bus, bus.replays.wait(name, timeout=WAIT)) == [1]
    assert len(list(bus.list_jobs(jobs))) == 1


def test_filter_errors_block_a_promotion(bus: BusClient, jobs: str, serve: Serve) -> None:
    serve("1", echo)
    serve("2", echo)
    bus.map(jobs, [{"n": 1}, {"n": 0}, {"m": 1}, {"n": "text"}]).rows()
    status = replay(bus, jobs, filter="data.n > 0", baseline=f"{jobs}@1")
    assert (status["jobs"], status["skipped"]) == (1, 2)
    counts = bus.replays.diff(status["name"]).counts
    assert (counts["equal"], counts["skipped"], counts["missing"]) == (1, 2, 0)
    with pytest.raises(BusError, match="skipped"):
        bus.replays.promote(status["name"], retire="1")


def test_a_replayed_job_has_its_own_log(local_bus: LocalBus, bus: BusClient, jobs: str, serve: Serve) -> None:
    serve("1", echo)
    serve("2", echo)
    job = bus.submit(jobs, {}, job_id="only", delay=0.01)
    job.result(timeout=WAIT)
    status, logs = replay(bus, jobs), ("job", "logs", jobs, "--id", "only", "--follow")
    assert [local_bus.run(*logs, *more).strip() for more in ([], ["--replay", status["name"]])] == ["live", "replayed"]
    assert [report.text for report in job.logs(replay_id=status["id"])] == ["replayed\n"]


def test_only_the_last_run_of_a_retried_job_is_replayed(bus: BusClient, jobs: str, serve: Serve) -> None:
    answers = iter([{"error": "down"}, {"error": "down"}, {}])
    serve("1", lambda bus, job: next(answers))
    serve("2", echo)
    job = bus.submit(jobs, {}, delay=0.01)
    for retry in (2, 3):
        with pytest.raises(JobFailed):
            job.result(timeout=WAIT)
        assert bus.failed_jobs(jobs).retry() == 1
        job = bus.job_at(jobs, job.location[1], retry)
    job.result(timeout=WAIT)
    status = replay(bus, jobs)
    counts = bus.replays.diff(status["name"]).counts
    assert (status["jobs"], status["skipped"], counts["jobs"], counts["equal"]) == (1, 0, 1, 1)


def test_the_only_version_with_a_needed_label_is_not_retired(bus: BusClient, jobs: str, serve: Serve) -> None:
    serve("1", echo, ("gpu", "unneeded"))
    serve("2", echo)
    bus.submit(jobs, {"n": 0}).result(timeout=WAIT)
    name = replay(bus, jobs)["name"]
    bus.submit(jobs, {"n": 1}, needs=["gpu"]).result(timeout=WAIT)
    with pytest.raises(BusError, match=f"need gpu, and only {jobs}@1"):
        bus.replays.promote(name, retire="1")
    serve("2", echo, ("gpu",))
    bus.replays.promote(replay(bus, jobs)["name"], retire="1")
    assert bus.submit(jobs, {}, needs=["gpu"]).result(timeout=WAIT).operator_version == "2"


@pytest.mark.parametrize("first_outcome", ["unfinished", "failed"])
def test_a_replayed_follow_up_ignores_later_results(
    bus: BusClient, jobs: str, serve: Serve, first_outcome: str
) -> None:
    for version in "12":
        serve(version, lambda bus, job: {"outcomes": [joined.outcome for joined in bus.joined_jobs(job)]})
    parts = bus.create_topic(f"parts-{jobs}").name
    worker = bus.worker(parts)
    join = bus.submit_join(parts, [{}], then=jobs, join_timeout=0.01 if first_outcome == "unfinished" else None)
    if first_outcome == "failed":
        part = next_job(worker)
        part.complete({"error": "down"})
    seen = join.follow_up.result(timeout=WAIT).json()
    bus.failed_jobs(parts).retry()
    part = next_job(worker)
    part.complete({})
    assert results_of(bus, replay(bus, jobs)) == [seen] == [{"outcomes": [first_outcome]}]
