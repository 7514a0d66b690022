"""`current_job()` tells the truth or raises. Only a direct call outside a worker gets the stand-in."""

import asyncio
import signal
import sys
import threading
from concurrent import futures
from queue import SimpleQueue

import pytest

from arqonbus import NoJob, current_job


def seen():
    try:
        return current_job().job_id
    except NoJob as problem:
        return str(problem)


def test_threads_and_shared_pools_know_their_job(app):
    @app.task
    def look() -> list:
        answers = [seen(), pool.submit(seen).result(), asyncio.run(asyncio.to_thread(seen))]
        thread = threading.Thread(target=lambda: answers.append(seen()))
        thread.start()
        thread.join()
        return answers

    with futures.ThreadPoolExecutor(1) as pool:
        app.start()
        for name in "first", "second":
            assert look.options(job_id=name).submit().result(60) == [name] * 4
        assert "outside a task" in pool.submit(seen).result()
        assert current_job().devices == (0,)
        app.stop()
        assert pool.submit(current_job).result().devices == (0,)


@pytest.mark.parametrize("is_started_in_a_pool", [False, True])
def test_a_thread_that_outlives_its_task_has_no_job(app, is_started_in_a_pool):
    requests, answers = SimpleQueue(), SimpleQueue()

    def serve():
        requests.get()
        answers.put(seen())

    @app.task
    def start() -> None:
        service = threading.Thread(target=serve, daemon=True)
        with futures.ThreadPoolExecutor(1) as pool:
            pool.submit(service.start) if is_started_in_a_pool else service.start()

    @app.task
    def use() -> str:
        requests.put(None)
        return answers.get(timeout=60)

    app.start()
    start.submit().result(60)
    assert "after its task has returned" in use.submit().result(60)


@pytest.mark.skipif(sys.version_info < (3, 14), reason="needs InterpreterPoolExecutor")
def test_a_task_can_use_an_interpreter_pool(app):
    @app.task
    def magnitude(number: int) -> int:
        with futures.InterpreterPoolExecutor(1) as pool:
            return pool.submit(abs, number).result()

    app.start()
    assert magnitude.submit(-3).result(60) == 3


CHILDREN = """
import os, subprocess, sys, threading
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context
from arqonbus import App, current_job

app = App()

@app.task(name="NAME")
def look(method: str) -> str:
    if method == "subprocess":
        program = "import arqonbus; arqonbus.current_job()"
        return subprocess.run([sys.executable, "-c", program], capture_output=True, text=True).stderr
    with ProcessPoolExecutor(1, get_context(method)) as pool:
        return repr(pool.submit(current_job).exception())

if __name__ == "__main__" and sys.argv[1] == "command":
    os.execv(sys.executable, [sys.executable, "-m", "arqonbus", "worker", __file__])
elif __name__ == "__main__":
    app.start()
    threading.Event().wait()
"""


@pytest.mark.parametrize("way", ["command", "start"])
def test_a_child_process_has_no_job(script, bus, jobs, way):
    worker = script(CHILDREN.replace("NAME", jobs.removesuffix(".jobs")), way)
    methods = "fork", "forkserver", "spawn", "subprocess"
    for job in [bus.submit(jobs, {"method": method}) for method in methods]:
        assert "call it in the task" in job.result(60).json()
    worker.send_signal(signal.SIGTERM)
