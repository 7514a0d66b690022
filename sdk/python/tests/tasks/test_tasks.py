"""Tasks, their options and their maps."""

import asyncio
import threading
import time

import pandas as pd
import pytest

from arqonbus import AccessDenied, App, BusClient, BusError, Invalid, JobFailed, NotFound, current_job


def test_a_task_is_an_ordinary_queue(app, local_bus):
    @app.task(version="3")
    def scale(first: int, /, *rest: int, factor: int = 2, **labels: str) -> dict:
        current_job().log("scaling")
        return {"sum": factor * sum((first, *rest)), **labels}

    app.start()
    job = scale.submit(1, 2, 3, error="none")
    assert job.result() == scale.job(job.reference).result() == scale(1, 2, 3, error="none")
    assert [report.text for report in job.logs()] == ["scaling\n"]
    assert local_bus.run("publish", scale.topic, "--wait", input='{"first": 1, "factor": 5}').strip() == '{"sum":5}'
    assert app.bus.submit(scale.topic, {"first": 1}).result().operator_version == "3"


def test_defining_a_task_again_replaces_the_running_one(app):
    app.task(lambda: 1, name="cell")
    app.start()
    assert app.task(lambda: 2, name="cell").submit().result() == 2


def test_only_the_functions_exceptions_are_retried(app):
    attempts = []

    @app.task(retries=2, backoff=0)
    def divide(x: int) -> int:
        attempts.append(current_job().attempt)
        return 1 / x

    app.start()
    with pytest.raises(JobFailed) as failed:
        divide.submit(0).result()
    assert failed.value.exception_type == "ZeroDivisionError" and "handler.py" not in failed.value.traceback
    for payload, error in (
        ({"x": 2}, "result is 0.5"),
        ({"x": "a"}, "x is 'a'"),
        ({}, "x is missing"),
        ({"y": 1}, "y is not"),
    ):
        with pytest.raises(JobFailed, match=error):
            app.bus.submit(divide.topic, payload).result()
    assert attempts == [1, 2, 3, 1]


def test_async_tasks_share_a_loop_and_are_cancelled_at_their_timeout(app):
    barrier, cancelled = asyncio.Barrier(8), asyncio.Event()

    @app.task(timeout=1)
    async def hang() -> None:
        try:
            await asyncio.Event().wait()
        finally:
            cancelled.set()

    @app.task
    async def meet() -> int:
        await cancelled.wait()
        await barrier.wait()
        return current_job().event.offset

    async def main():
        return await asyncio.gather(*[await meet.submit_async() for _ in range(8)])

    app.start()
    with pytest.raises(JobFailed, match="did not end within"):
        hang.submit().result()
    assert asyncio.run(main()) == list(range(8))


def test_a_blocked_event_loop_does_not_fail_the_jobs_behind_it(app):
    entered, released = threading.Event(), threading.Event()

    @app.task
    async def block() -> None:
        entered.set()
        released.wait()

    @app.task(timeout=4)
    async def quick() -> int:
        return current_job().attempt

    app.start(block.name)
    app.start(quick.name)
    block.submit()
    assert entered.wait(30)
    job = quick.submit()
    while job.status().state not in ("retrying", "done"):
        pass
    released.set()
    assert job.result() == 1


def test_a_bad_job_fails_alone_in_its_batch(app):
    sizes = []

    @app.task(batch_size=3, linger=30)
    def power(x: list[int], by: list[int] = (2,)) -> list[int | Exception]:
        sizes.append(len(x))
        return [base**exponent if base else ValueError("zero") for base, exponent in zip(x, by, strict=True)]

    good, zero, wrong = power.submit(3), power.submit(0, 1), app.bus.submit(power.topic, {"x": "a"})
    app.start()
    assert (good.result(), sizes) == (9, [2])
    for job, error in (zero, "zero"), (wrong, "x is 'a'"):
        with pytest.raises(JobFailed, match=error):
            job.result()


def test_a_worker_applies_its_limits_and_schedule_or_does_not_start(app, bus, local_bus):
    @app.task(rate="600/60s", concurrency=2, schedule="* * * * * *", needs=["gpu"])
    def tick(step: int = 1) -> int:
        return step

    name = tick.name
    permissions = f"subscribe:{name}.jobs", f"publish:{name}.results", f"execute:{name}"
    token = local_bus.run(
        "token",
        "--key",
        f"{local_bus.info['data']}/token.pem",
        "--tenant",
        "local",
        "--subject",
        "worker",
        *(f"--permission={it}" for it in permissions),
    ).strip()
    with BusClient.connect(local_bus.url, token=token) as restricted:
        app.bus = restricted
        with pytest.raises(Invalid, match="needs the label gpu"):
            app.start(name)
        with pytest.raises(NotFound, match="arqon topic create"):
            app.start(labels=["gpu"])
        bus.create_topic(tick.topic)
        with pytest.raises(AccessDenied, match="arqon queue set"):
            app.start(labels=["gpu"])
        app.bus = bus
        app.start(labels=["gpu"], replays="only")
        assert bus.queue_settings(tick.topic).rate is None
        app.start(labels=["gpu"])
        app.bus = restricted
        app.start(labels=["gpu"])
        assert bus.consume(f"{name}.results").next(30).json() == 1
        app.stop()
    bus.delete_schedule(name)
    assert (bus.queue_settings(tick.topic).rate, bus.job_at(tick.topic, 0, 0).status().needs) == ("600/m", ["gpu"])


@pytest.mark.parametrize(
    "options", [{"retry": 1}, {"retries": -1}, {"rate": "10"}, {"version": 2}, {"needs": "gpu"}, {"name": "a b"}]
)
def test_a_wrong_option_fails_at_the_decorator(options):
    with pytest.raises(Invalid) as refused:
        App().task(**options)(time.time)
    assert refused.value.field in options


@pytest.mark.full
def test_a_map_is_stored_at_once_and_can_be_attached_to(app, bus):
    @app.task(partitions=3)
    def add(x: int, y: int) -> int:
        return x + y

    with pytest.raises(Invalid, match="item 1: y is 'b'"):
        add.map([(1, 2), (1, "b")])
    name = add.map(range(1_200), range(1_200)).name
    assert sum(bus.offset_at(add.topic, partition, "latest") for partition in range(3)) == 1_200
    attached = add.attach(name)
    app.start()
    assert attached.results() == list(range(0, 2_400, 2))
    table = add.map(pd.DataFrame({"x": [1], "y": [2]}, index=["only"]), name='a "b" é').to_pandas()
    assert (
        table.loc["only"].to_dict() == add.attach('a "b" é').rows()[0] == {"x": 1, "y": 2, "result": 3, "error": None}
    )
    with pytest.raises(NotFound):
        add.attach("other")
    bus.submit(add.topic, {"x": 1, "y": 1}, headers={"arqonbus-sweep": "cut", "arqonbus-sweep-point": "0/2"})
    with pytest.raises(BusError, match="only 1 of its 2 jobs"):
        add.attach("cut")


def test_a_repeated_map_runs_what_is_new_failed_or_of_another_version(app):
    ran, broken = [], {1}

    def square(x: int) -> int:
        ran.append(x)
        assert x not in broken
        return x * x

    first = app.task(square)
    app.start()
    assert [bool(row["error"]) for row in first.map(range(3), name="run").rows()] == [False, True, False]
    broken.clear()
    first.map(range(4), name="run")
    assert (first.attach("run").results(), sorted(ran[3:])) == ([0, 1, 4, 9], [1, 3])
    second = app.task(square, version="2", replay_safe=True)
    app.start()
    second.map(range(4), name="run", operator_version="*").results()
    app.task(square, version="2", replay_safe=False).map(range(4), name="run").results()
    assert len(ran) == 5
    assert (second.map(range(4), name="run").results(), len(ran)) == ([0, 1, 4, 9], 9)


@pytest.mark.parametrize("name", [None, "texts"])
def test_a_map_with_an_item_past_a_limit_submits_nothing(app, bus, local_bus, name):
    @app.task
    def size(text: str) -> int:
        return len(text)

    long_key = size.options(key="k" * 5_000).call("a")
    with pytest.raises(Invalid, match=r"item 1: key .*; nothing was submitted"):
        size.map(["a", long_key, "b"], name=name)
    local_bus.run("queue", "set", size.topic, "--no-large-payloads")
    with pytest.raises(Invalid, match=r"item 2: payload has \d+ bytes.*; nothing was submitted"):
        size.map(iter(["a", "b", "c" * (2 << 20), "d"]), name=name)
    assert list(bus.list_jobs(size.topic)) == []


def test_an_unknown_job_option_is_refused_with_the_known_ones(app):
    @app.task
    def size(text: str) -> int:
        return len(text)

    with pytest.raises(TypeError, match=r"countdown is not a job option; expected one of .*\bdelay\b"):
        size.options(countdown=5)


def test_calls_from_asyncio_need_no_thread_once_their_queue_is_open(app, monkeypatch):
    @app.task
    def double(x: int) -> int:
        return 2 * x

    async def main():
        return await asyncio.gather(*await asyncio.gather(*map(double.submit_async, range(50))))

    app.start()
    double.submit(0)
    monkeypatch.delattr(asyncio, "to_thread")
    assert asyncio.run(main()) == list(range(0, 100, 2))
