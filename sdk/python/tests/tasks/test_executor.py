"""All tasks of a process share one executor."""

import asyncio
import os
import pickle
import threading
from contextlib import suppress
from pathlib import Path

import pytest

from arqonbus import Retry, current_job
from arqonbus.tasks import release

from .releasing import TIMEOUT, wait_until

MANY_TASKS = """
import os
from arqonbus import App

app = App()

def plain() -> int:
    return os.getpid()

async def coroutine() -> int:
    return os.getpid()

for number in range(int(os.environ["COUNT"])):
    app.task(coroutine if number % 2 else plain, name=f"t{number}-{os.environ['NAME']}")
"""


def socket_count(pid):
    count = 0
    for descriptor in Path(f"/proc/{pid}/fd").iterdir():
        with suppress(FileNotFoundError):
            count += os.readlink(descriptor).startswith("socket:")
    return count


@pytest.mark.full
@pytest.mark.parametrize("task_count", [30, pytest.param(200, marks=pytest.mark.full)])
@pytest.mark.parametrize("flags", [(), pytest.param(("--concurrency=4",), marks=pytest.mark.full)])
def test_threads_and_sockets_do_not_grow_with_the_tasks(worker_command, bus, topic, tmp_path, task_count, flags):
    (tmp_path / "tasks.py").write_text(MANY_TASKS)
    queues = [bus.create_topic(f"t{number}-{topic}.jobs").name for number in range(task_count)]
    worker = worker_command("tasks:app", *flags, COUNT=str(task_count), NAME=topic)
    worker.await_output(" running ")
    jobs = [bus.submit(queue, {}) for queue in queues]
    [pid] = {job.result(TIMEOUT).json() for job in jobs}
    counts = len(os.listdir(f"/proc/{pid}/task")), socket_count(pid)
    print("threads and sockets:", counts)
    assert counts[0] <= 40 and counts[1] <= 20
    assert worker.stop() == 0


def test_the_pool_grows_to_the_parallelism_and_a_full_task_starves_no_other(app):
    count = 24
    barrier, released = threading.Barrier(count + 1), threading.Event()

    @app.task(parallelism=count)
    def hold() -> None:
        barrier.wait(TIMEOUT)
        released.wait(TIMEOUT)

    @app.task
    def inner() -> int:
        return 1

    @app.task(parallelism=1)
    def outer() -> int:
        return inner.submit().result(TIMEOUT) + 1

    app.start()
    held = [hold.submit() for _ in range(count)]
    barrier.wait(TIMEOUT)
    assert outer.submit().result(TIMEOUT) == 2
    released.set()
    assert [job.result(TIMEOUT) for job in held] == [None] * count


def test_async_tasks_need_no_thread_each(app):
    count = 100
    barrier = asyncio.Barrier(count)

    @app.task(parallelism=count)
    async def meet(_number: int) -> int:
        await barrier.wait()
        return threading.active_count()

    before = threading.active_count()
    app.start()
    assert max(meet.map(range(count))) < before + 10


def test_a_task_sees_its_own_stop_and_the_others_go_on(app):
    started = threading.Event()

    @app.task
    def long() -> bool:
        was_stopping = current_job().is_stopping
        started.set()
        wait_until(lambda: current_job().is_stopping)
        return was_stopping

    @app.task
    def other() -> bool:
        return current_job().is_stopping

    app.start()
    job = long.submit()
    assert started.wait(TIMEOUT)
    app.stop(long.name)
    assert job.result(TIMEOUT) is False and other.submit().result(TIMEOUT) is False
    assert not current_job().is_stopping


def test_a_cancellation_inside_a_task_fails_its_job(app):
    @app.task
    async def cancelled() -> None:
        inner = asyncio.create_task(asyncio.sleep(TIMEOUT))
        inner.cancel()
        await inner

    app.start()
    with pytest.raises(Exception, match="CancelledError"):
        cancelled.submit().result(TIMEOUT)


def test_a_task_that_waits_for_capacity_does_not_blame_the_connection(app, caplog, monkeypatch):
    started, released = threading.Event(), threading.Event()

    @app.task(uses={"seat": 1})
    def hold() -> None:
        started.set()
        released.wait(TIMEOUT)

    @app.task(uses={"seat": 1})
    def behind() -> None:
        pass

    app.start(hold.name)
    hold.submit()
    assert started.wait(TIMEOUT)
    app.start(behind.name)
    monkeypatch.setattr(release, "REPORT_TIMEOUT", -1.0)
    _, queue = app._running[behind]
    assert release.Settings(behind, queue, is_first=True).update()
    released.set()
    assert "check the connection" not in caplog.text


def test_a_retry_can_be_raised_in_another_process():
    copy = pickle.loads(pickle.dumps(Retry(1, "busy")))
    assert (copy.delay, str(copy)) == (1, "busy")
