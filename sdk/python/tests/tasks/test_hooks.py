"""`App.setup` and `App.around`, in this process."""

import asyncio
import decimal
import functools
import logging
import queue
import sys
import threading
import time
from contextlib import contextmanager
from contextvars import ContextVar

import pytest

from arqonbus import Invalid, JobFailed, JobOver, Retry, current_job
from arqonbus.tasks.around import ResultDiscarded, wrapped

TIMEOUT = 60
variable = ContextVar("variable", default="unset")


def test_set_ups_run_once_and_clean_up_in_reverse_order(app):
    events, loops = [], []

    @app.setup
    def first():
        events.append("first")
        yield
        events.append("first ends")

    @app.setup
    async def second():
        async with asyncio.TaskGroup():
            loops.append(asyncio.get_running_loop())
            yield
        events.append("second ends")
        raise OSError

    @app.setup
    async def third():
        events.append("third")

    @app.task
    async def shares_the_loop() -> bool:
        return loops == [asyncio.get_running_loop()]

    job = shares_the_loop.submit()
    assert events == []
    app.start()
    assert job.result(TIMEOUT)
    app.start()
    assert events == ["first", "third"]
    with pytest.raises(OSError):
        app.stop()
    assert events[2:] == ["second ends", "first ends"]


def test_a_failed_set_up_takes_no_job(app):
    job = app.task(lambda: 1, name="unready").submit()
    app.setup(lambda: 1 / 0)
    with pytest.raises(ZeroDivisionError):
        app.start()
    assert job.status().state == "waiting"


def test_a_cell_that_runs_again_replaces_its_set_up(app):
    cell = "@app.setup\ndef load():\n    events.append('load')\n    yield\n    events.append('free')"
    names = {"app": app, "events": []}
    app.task(lambda: 1, name="notebook")
    for _ in range(2):
        exec(cell, names)  # noqa: S102
        app.start()
    assert names["events"] == ["load", "free", "load"]


def test_a_program_that_exits_cleans_up(script):
    program = script("""
from arqonbus import App
app = App()
app.task(lambda: 1, name="exiting")
@app.setup
async def load():
    yield
    print("cleaned up")
app.start()
""")
    assert program.communicate(timeout=TIMEOUT) == ("cleaned up\n", "")


def plain_hook(seen):
    def hook(job):
        variable.set(job.payload["text"])
        try:
            yield
        except ValueError as problem:
            seen.append(problem.args)

    return hook


def async_hook(seen):
    async def hook(job):
        variable.set(await asyncio.sleep(0, job.payload["text"]))
        try:
            yield
        except ValueError as problem:
            seen.append(problem.args)

    return hook


def plain_task(text: str) -> str:
    if text == "bad":
        raise ValueError(text)
    return variable.get()


async def async_task(text: str) -> str:
    return await asyncio.sleep(0, plain_task(text))


@functools.wraps(async_task)
def decorated_task(text):
    return async_task(text)


@pytest.mark.parametrize("function", [plain_task, async_task, decorated_task])
@pytest.mark.parametrize("hook", [plain_hook, async_hook])
def test_a_hook_sees_the_job_and_the_exception_and_cannot_swallow_it(app, hook, function):
    seen, task = [], app.task(function)
    app.around(hook(seen))
    assert task.function is function and plain_task("direct") == "unset"
    app.start()
    assert task.submit("good").result(TIMEOUT) == "good"
    with pytest.raises(JobFailed, match="ValueError: bad") as failure:
        task.submit("bad").result(TIMEOUT)
    assert seen == [("bad",)] and "contextlib" not in failure.value.traceback


def test_hooks_nest_around_a_whole_batch_and_may_retry_it(app):
    events = []
    for name in "outer", "inner":

        @app.around
        def hook(job, name=name):
            if job.attempt == 1:
                raise Retry(0)
            events.append(name)
            yield
            events.append(f"{name} ends")

    @app.task(batch_size=8)
    def sizes(text: list[str]) -> list[int]:
        events.append("call")
        return [len(one) for one in text]

    jobs = sizes.map(["a", "bc"], progress=False)
    app.start()
    assert jobs.results() == [1, 2]
    assert events == ["outer", "inner", "call", "inner ends", "outer ends"] * events.count("call")


def test_a_plain_task_keeps_its_thread_inside_an_async_hook(app):
    threads = []

    @app.around
    async def hook(job):
        threads.append(threading.get_ident())
        yield

    task = app.task(lambda: threading.get_ident(), name="threaded")
    app.start()
    assert [task.submit().result(TIMEOUT)] != threads


@pytest.mark.parametrize("decorate", [lambda function: function, lambda function: lambda: function()])
def test_a_hook_sees_the_timeout_of_an_async_task(app, decorate):
    has_ended = threading.Event()

    @app.around
    def hook(job):
        try:
            yield
        finally:
            has_ended.set()

    async def hang():
        await asyncio.Event().wait()

    task = app.task(decorate(hang), name=f"hang-{id(decorate)}", timeout=0.5)
    app.start()
    with pytest.raises(JobFailed):
        task.submit().result(TIMEOUT)
    assert has_ended.wait(TIMEOUT)


def test_without_hooks_the_function_is_called_directly():
    assert wrapped(plain_task, []) is plain_task


@pytest.mark.parametrize("hook", [lambda job: None, contextmanager(plain_hook([])), lambda: (yield)])
def test_a_hook_must_be_a_generator_that_takes_the_job(app, hook):
    with pytest.raises(Invalid, match="around"):
        app.around(hook)


def test_only_the_final_failure_is_an_error_and_logs_omit_its_message(app, caplog):
    @app.task(retries=1, backoff=0.01)
    def fail(text: str) -> None:
        raise ValueError(text)

    app.start()
    with pytest.raises(JobFailed):
        fail.submit("personal").result(TIMEOUT)
    retried, final = (record for record in caplog.records if "raised" in record.message)
    assert (retried.levelno, final.levelno) == (logging.WARNING, logging.ERROR)
    assert final.exc_info[1].args == ("personal",)
    assert "in fail" in caplog.text and "personal" not in caplog.text


def test_a_retry_without_an_attempt_left_is_an_error(app, caplog):
    @app.task
    def insist() -> None:
        raise Retry(0)

    app.start()
    with pytest.raises(JobFailed):
        insist.submit().result(TIMEOUT)
    assert [record.exc_info[0] for record in caplog.records if record.levelno == logging.ERROR] == [Retry]


def test_a_retry_is_no_error_after_its_queue_has_got_more_attempts(app, local_bus, caplog):
    @app.task
    def persist() -> int:
        if current_job().attempt < 7:
            raise Retry(0)
        return current_job().attempt

    app.start()
    local_bus.run("topic", "alter", persist.topic, "--attempts-max", "7")
    assert persist.submit().result(TIMEOUT) == 7
    assert [record.message for record in caplog.records if record.levelno == logging.ERROR] == []


def test_each_call_has_fresh_context_variables(app):
    @app.task(parallelism=1)
    def change() -> tuple[str, int]:
        before = variable.get(), decimal.getcontext().prec
        variable.set("changed")
        decimal.getcontext().prec = 2
        return before

    app.setup(decimal.getcontext)
    app.start()
    assert [change.submit().result(TIMEOUT) for _ in range(3)] == [("unset", 28)] * 3


@pytest.mark.parametrize("where", ["subtask", "callback"])
def test_an_exit_on_the_event_loop_fails_only_its_job(app, where):
    async def interrupt():
        raise KeyboardInterrupt

    @app.task
    async def leave(is_leaving: bool) -> int:
        if is_leaving and where == "subtask":
            await asyncio.gather(interrupt())
        elif is_leaving:
            asyncio.get_running_loop().call_soon(sys.exit, 2)
            await asyncio.Event().wait()
        return 1

    app.start()
    with pytest.raises(JobFailed, match="KeyboardInterrupt" if where == "subtask" else "SystemExit"):
        leave.submit(True).result(TIMEOUT)
    assert leave.submit(False).result(TIMEOUT) == 1


@pytest.mark.parametrize("cause", ["timeout", "cancel"])
def test_a_hook_sees_an_exception_if_the_task_returns_too_late(app, cause):
    seen, started, release = queue.Queue(), threading.Event(), threading.Event()

    @app.around
    def transaction(job):
        try:
            seen.put((yield))
        except JobOver as problem:
            seen.put(problem)

    @app.task(timeout=0.3 if cause == "timeout" else TIMEOUT)
    def late() -> int:
        started.set()
        release.wait(TIMEOUT)
        while cause == "cancel" and not current_job().is_lost:
            time.sleep(0.05)
        return 1

    app.start()
    job = late.submit()
    assert started.wait(TIMEOUT)
    if cause == "cancel":
        job.cancel()
    with pytest.raises(JobFailed):
        job.result(TIMEOUT)
    release.set()
    assert isinstance(seen.get(timeout=TIMEOUT), JobOver)


@pytest.mark.parametrize("is_async", [False, True])
def test_a_hook_sees_an_exception_if_the_result_cannot_be_stored(app, is_async):
    seen = []

    @app.around
    def transaction(job):
        try:
            seen.append((yield))
        except JobOver as problem:
            seen.append(problem)

    async def insert_async():
        return object()

    task = app.task(insert_async if is_async else lambda: object(), name=f"insert-{is_async}", retries=1)
    app.start()
    with pytest.raises(JobFailed, match="result"):
        task.submit().result(TIMEOUT)
    assert list(map(type, seen)) == [ResultDiscarded]
