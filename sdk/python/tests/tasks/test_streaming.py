"""Generator tasks, and the events of a pipeline."""

import asyncio
import functools
import inspect
from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass
from pathlib import Path
from threading import Event, Semaphore

import pytest

from arqonbus import Call, Invalid, JobFailed, Restarted, TaskHandle, TimedOut, current_job

TIMEOUT = 60
MASK = Path(__file__).parents[4] / "shield/overseer/tests/policies/mask.wasm"


@dataclass
class Token:
    text: str
    data: bytes = b""


def test_a_reader_gets_each_item_before_the_next_and_a_late_one_gets_all(app):
    turn = Semaphore(0)

    @app.task
    def reply(count: int) -> Iterator[Token]:
        token = Token("")
        for number in range(count):
            # The same object each time, and larger than one request.
            token.text, token.data = f"{number}\n", b"\xff" * 300_000 * number
            yield token
            assert turn.acquire(timeout=TIMEOUT)

    app.start()
    job, received = reply.submit(4), []
    for token in job.stream(timeout=TIMEOUT):
        received.append(token)
        assert next(job.stream()) == received[0]
        turn.release()
    assert received == [Token(f"{number}\n", b"\xff" * 300_000 * number) for number in range(4)]
    assert job.result() == list(reply.job(job.reference).stream()) == received
    assert list(reply.submit(0).stream()) == []


@pytest.mark.parametrize("is_decorated", [False, True])
def test_an_async_generator_is_read_from_a_coroutine_and_joined(app, is_decorated):
    def traced(function):
        return functools.wraps(function)(lambda **arguments: function(**arguments)) if is_decorated else function

    @app.task
    @traced
    async def count(end: int) -> AsyncIterator[int]:
        for number in range(end):
            yield number

    @app.task
    def total(parts: list[list[int]]) -> int:
        return sum(map(sum, parts))

    async def read():
        job = await count.submit_async(5_000)
        return [item async for item in job.stream_async()], await job.result_async(TIMEOUT)

    app.start()
    assert asyncio.run(read()) == (list(range(5_000)),) * 2
    assert total.join([count.call(3), count.call(4)]).submit().result() == 9


def test_readers_learn_of_a_new_attempt_and_a_late_one_sees_only_that(app):
    may_fail, may_end = Event(), Event()

    @app.task(retries=1, backoff=0.01)
    def flaky() -> Iterator[str]:
        yield f"a{current_job().attempt}"
        if current_job().attempt == 1:
            assert may_fail.wait(TIMEOUT)
            raise ValueError
        assert may_end.wait(TIMEOUT)
        yield "b"

    app.start()
    job, seen = flaky.submit(), []
    plain, restarting = job.stream(), job.stream(on_restart=lambda: seen.append("again"))
    assert next(plain) == next(restarting) == "a1"
    first_item = next(event for event in job.events() if event.kind == "item")
    may_fail.set()
    with pytest.raises(Restarted, match="on_restart"):
        next(plain)
    assert (next(restarting), seen) == ("a2", ["again"])
    assert next(job.stream()) == "a2"
    may_end.set()
    assert list(restarting) == ["b"]
    assert list(job.stream()) == job.result() == ["a2", "b"]
    resumed = [(event.kind, event.value) for event in job.events(after=first_item.id) if event.kind != "report"]
    assert resumed == [("restart", None), ("item", "a2"), ("item", "b"), ("end", ["a2", "b"])]


def test_the_stream_ends_with_its_job_however_that_ends(app):
    closed = Event()

    @app.task
    def broken(way: str) -> Iterator[int]:
        yield 1
        if way == "raise":
            raise ValueError("out of memory")
        if way == "type":
            yield "two"
        if way == "return":
            return 2
        try:
            while True:
                yield 1
                closed.wait(0.01)
        finally:
            closed.set()

    expired = broken.options(ttl=0.001).submit("raise")
    with pytest.raises(JobFailed, match="EXPIRED"):
        next(expired.stream())
    with pytest.raises(TimedOut):
        next(broken.submit("raise").stream(timeout=0.05))
    app.start()
    for way, error in [("raise", "out of memory"), ("type", "item is 'two'"), ("return", "cannot return a value")]:
        job = broken.submit(way)
        for items in (job.stream(), job.stream()):
            assert next(items) == 1
            with pytest.raises(JobFailed, match=error):
                next(items)
    job = broken.submit("forever")
    items = job.stream()
    assert next(items) == 1
    assert job.cancel()
    with pytest.raises(JobFailed, match="CANCELLED"):
        list(items)
    assert closed.wait(TIMEOUT)


def test_events_follow_a_pipeline_and_resume_after_any_of_them(app):
    @app.task
    def words(text: str) -> Iterator[str]:
        current_job().progress(1, 2)
        return iter(text.split())

    @app.task
    def begin(text: str) -> Call[list[str]]:
        current_job().log("starting")
        return words.call(text)

    app.start()
    job = begin.submit("a b")
    events = list(job.events())
    assert [event.kind for event in events] == ["job", "report", "job", "report", "item", "item", "end"]
    assert [events[0].job, events[-1].job] == [job.reference, f"{words.topic}/0/0"]
    assert (events[1].text, events[3].progress.done) == ("starting\n", 1)
    assert (events[-1].outcome, events[-1].value) == ("succeeded", ["a", "b"])
    for index, event in enumerate(events):
        assert list(job.events(after=event.id)) == events[index + 1 :]
    assert list(job.stream()) == ["a", "b"]
    with pytest.raises(Invalid, match="after"):
        next(job.events(after="7"))
    other = begin.submit("c d")
    for _ in "open", "ended":
        for event in events:
            with pytest.raises(Invalid, match="another pipeline"):
                next(other.events(after=event.id))
        other.result()


def test_a_task_that_returns_its_list_streams_it_and_another_is_refused(app):
    @app.task
    def echo(value):
        return value

    app.start()
    assert list(echo.submit([1, 2]).stream()) == [1, 2]
    with pytest.raises(Invalid, match="yields no items"):
        list(echo.submit("ab").stream())
    with pytest.raises(Invalid, match="batch_size"):
        app.task(name="batched", batch_size=2)(lambda values: (yield))


def test_no_item_passes_a_policy_of_the_results_unseen(app, local_bus):
    may_end = Event()

    @app.task
    def card() -> Iterator[str]:
        yield "4111"
        current_job().log("yielded")
        assert may_end.wait(TIMEOUT)
        yield "ok"

    local_bus.run("overseer", "add", MASK, "--name", "mask-items")
    local_bus.run("overseer", "bind", "mask-items", card._queue().results_topic)
    app.start()
    events = card.submit().events()
    assert [next(events).kind, next(events).kind] == ["job", "report"]
    may_end.set()
    assert [event.value for event in events] == ["#", "ok", ["#", "ok"]]


def test_a_hook_wraps_the_whole_generator(app):
    order = []

    @app.around
    def transaction(job):
        order.append("begin")
        yield
        order.append("commit")

    @app.task
    def rows() -> Iterator[int]:
        yield 1
        order.append("read")

    app.start()
    assert (rows.submit().result(), order) == ([1], ["begin", "read", "commit"])


def test_every_method_of_a_handle_has_an_async_form():
    methods = {name for name, _ in inspect.getmembers(TaskHandle, inspect.isfunction) if not name.startswith("_")}
    blocking = {name for name in methods if not name.endswith("_async")}
    assert {f"{name}_async" for name in blocking} == methods - blocking


def test_the_async_forms_act_like_the_blocking_ones(app):
    @app.task
    def idle() -> int:
        return 1

    async def use():
        job = await idle.job_async((await idle.submit_async()).reference)
        assert (await job.status_async()).wait_reason == "no_workers"
        with pytest.raises(TimedOut):
            await job.result_async(0.01)
        assert await job.cancel_async("enough")
        assert (await job.pipeline_async()).state == "cancelled"
        assert [event.outcome async for event in job.events_async()] == [None, "cancelled"]
        assert [report async for report in job.logs_async(follow=True)] == list((await job.steps_async()).calls) == []

    asyncio.run(use())
