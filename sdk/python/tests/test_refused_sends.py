"""An event from `send` that the bus refuses is reported once, by whatever comes first."""

import asyncio
import json
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from subprocess import Popen
from threading import Event
from typing import Any

import pytest

from arqonbus import App, AsyncBusClient, AsyncJobMessage, BusClient, BusError, Call, Delivery, JobFailed, JobMessage
from arqonbus.client import sends
from arqonbus.testing import LocalBus

REFUSED = "50 events that were sent to .* were refused"


@pytest.fixture
def strict(local_bus: LocalBus, topic: str, tmp_path: Path) -> str:
    """A topic that accepts only numbers."""
    (tmp_path / "schema.json").write_text(json.dumps({"type": "number"}))
    local_bus.run("schema", "add", topic, "test.number.v1", str(tmp_path / "schema.json"))
    return topic


def send_mixed(bus: BusClient, topic: str) -> list[Delivery]:
    return [bus.send(topic, "{}" if number % 2 else "1") for number in range(100)]


def test_flush_and_close_raise_once(local_bus: LocalBus, strict: str) -> None:
    bus = BusClient.connect(local_bus.url, token=local_bus.token)
    deliveries = send_mixed(bus, strict)
    with pytest.raises(BusError, match=REFUSED):
        bus.flush()
    bus.flush()
    with pytest.raises(BusError):
        deliveries[1].wait()
    send_mixed(bus, strict)
    with pytest.raises(BusError, match=REFUSED):
        bus.close()


def test_an_error_that_was_raised_is_not_raised_again(local_bus: LocalBus, strict: str) -> None:
    with BusClient.connect(local_bus.url, token=local_bus.token) as bus:
        with pytest.raises(BusError):
            bus.send(strict, "{}").wait()
        with pytest.raises(BusError):
            bus.publish(strict, "{}")
        bus.flush()


def test_the_async_client_raises_too(local_bus: LocalBus, strict: str) -> None:
    async def send() -> None:
        async with await AsyncBusClient.connect(local_bus.url, token=local_bus.token) as bus:
            await bus.send(strict, "{}")

    with pytest.raises(BusError, match="were refused"):
        asyncio.run(send())


@pytest.mark.parametrize("ending", ["", "del bus", "os._exit(0)"])
def test_the_process_fails(script: Callable[..., "Popen[str]"], strict: str, ending: str) -> None:
    program = f"import os; from arqonbus import *; bus = BusClient.connect(); bus.send({strict!r}, '[]')\n{ending}"
    process = script(program)
    assert "1 events that were sent" in process.communicate(timeout=60)[1]
    assert process.returncode == 1


@pytest.mark.parametrize("way", ["plain", "thread", "async", "handover", "raises"])
def test_only_the_job_that_sent_the_event_fails(local_bus: LocalBus, strict: str, way: str) -> None:
    app, has_sent, has_flushed = App(local_bus.url, token=local_bus.token), Event(), Event()

    def send() -> None:
        app.bus.send(strict, "{}")
        has_sent.set()
        assert has_flushed.wait(60)

    @app.task(name=f"{strict}-good")
    def good() -> int:
        assert has_sent.wait(60)
        app.bus.send(strict, "1")
        try:
            app.bus.flush()
        finally:
            has_flushed.set()
        return 1

    def emit() -> Call[int] | None:
        if way == "thread":
            with ThreadPoolExecutor() as pool:
                pool.submit(send).result()
        else:
            send()
        if way == "raises":
            raise ValueError("its own")
        return good.call() if way == "handover" else None

    async def emit_async() -> None:
        await asyncio.to_thread(send)

    function: Callable[[], Any] = emit_async if way == "async" else emit
    bad = app.task(name=f"{strict}-bad")(function)
    app.start()
    with app.bus:
        failing = bad.submit()
        assert good.submit().result(60) == 1
        with pytest.raises(JobFailed, match="its own" if way == "raises" else "1 events that were sent to .* refused"):
            failing.result(60)
        assert len(list(app.bus.list_jobs(good.topic))) == 1
        app.stop()


def test_a_handler_sees_the_error_before_its_result_is_stored(
    local_bus: LocalBus, strict: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    def handle(bus: BusClient, job: JobMessage) -> None:
        deliveries = [bus.send(strict, "{}") for _ in range(job.payload["count"])]
        if job.payload["waits"]:
            with pytest.raises(BusError):
                deliveries[0].wait()
        job.complete({})

    monkeypatch.setattr(sends, "UNCONFIRMED_COUNT_MAX", 4)
    with BusClient.connect(local_bus.url, token=local_bus.token) as bus:
        jobs = bus.create_topic(f"{strict}.jobs").name
        bus.register_operator(strict)
        bus.subscribe(jobs, handle)
        bus.start()
        bus.submit(jobs, {"count": 1, "waits": True}).result(60)
        for count, reported in ((1, 1), (9, 2)):
            with pytest.raises(JobFailed, match=f"{reported} events that were sent"):
                bus.submit(jobs, {"count": count, "waits": False}).result(60)
        bus.stop()


def test_only_one_job_of_a_batch_fails(local_bus: LocalBus, strict: str) -> None:
    async def handle(bus: AsyncBusClient, jobs: list[AsyncJobMessage]) -> list[object]:
        for job in jobs:
            await bus.send(strict, job.payload["text"])
        return [{}] * len(jobs)

    async def run() -> list[bool]:
        async with await AsyncBusClient.connect(local_bus.url, token=local_bus.token) as bus:
            jobs = (await bus.create_topic(f"{strict}.jobs")).name
            sweep = await bus.map(jobs, [{"text": text} for text in ("1", "{}", "2")])
            await bus.register_operator(strict)
            bus.subscribe(jobs, handle, batch_size=3, linger=1)
            serving = asyncio.create_task(bus.run_forever())
            rows = await sweep.rows()
            bus.stop()
            await serving
            return [row["error"] is not None for row in rows]

    assert asyncio.run(run()) == [False, True, False]
