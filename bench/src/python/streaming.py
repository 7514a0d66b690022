"""The app of the cases `stream` and `questions`, and their callers."""

import asyncio
import time
from collections.abc import AsyncIterator, Iterator

from arqonbus import App, Call
from task_queues import TIMEOUT

JOB_COUNT = 200
ITEMS_PER_SECOND = 50

app = App()


@app.task
def tokens(count: int) -> Iterator[float]:
    """Each item is the time at which it was yielded."""
    for _ in range(count):
        time.sleep(1 / ITEMS_PER_SECOND)
        yield time.monotonic()


@app.task(parallelism=JOB_COUNT)
async def tokens_async(count: int) -> AsyncIterator[float]:
    """Each item is the time at which it was due, so a worker that falls behind shows in the latency."""
    began = time.monotonic()
    for number in range(1, count + 1):
        due = began + number / ITEMS_PER_SECOND
        await asyncio.sleep(due - time.monotonic())
        yield due


@app.question
def approve(order: int) -> bool:
    raise NotImplementedError


@app.task
def pay(answers: list[bool]) -> bool:
    return answers[0]


@app.task
def review(order: int) -> Call[bool]:
    return pay.join([approve.call(order)])


def item_latencies(count: int) -> list[float]:
    return [time.monotonic() - yielded for yielded in tokens.submit(count).stream(timeout=TIMEOUT)]


def publish_latencies(count: int) -> list[float]:
    """At the pace of the items."""
    topic, latencies = app.bus.create_topic("paced.events").name, []
    for _ in range(count):
        time.sleep(1 / ITEMS_PER_SECOND)
        began = time.monotonic()
        app.bus.publish(topic, str(began))
        latencies.append(time.monotonic() - began)
    return latencies


async def concurrent_latencies(seconds: int) -> list[float]:
    async def read() -> list[float]:
        job = await tokens_async.submit_async(seconds * ITEMS_PER_SECOND)
        return [time.monotonic() - due async for due in job.stream_async(timeout=TIMEOUT)]

    return [latency for job in await asyncio.gather(*(read() for _ in range(JOB_COUNT))) for latency in job]
