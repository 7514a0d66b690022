"""`python -m arqonbus worker`."""

import os
import signal
import subprocess
import sys
from contextlib import suppress

import pytest

from arqonbus import JobFailed

MODULE = """
import os, sys, threading
from arqonbus import App, current_job

app = App()

@app.task(name="NAME")
def hold(crash: bool = False) -> int:
    if crash and current_job().attempt == 1:
        os._exit(9)
    os.write(1, b"started\\n")
    os.read(0, 1)
    return os.getpid()

@app.task(name="NAME-hang", timeout=4)
def hang(forever: bool) -> int:
    if forever:
        threading.Event().wait()
    return os.getpid()
"""


@pytest.fixture
def worker(local_bus, jobs, tmp_path):
    """Starts a worker whose `hold` task prints a line, and returns once it has read a byte."""
    (tmp_path / "tasks.py").write_text(MODULE.replace("NAME", jobs.removesuffix(".jobs")))
    started = []

    def begin(*arguments):
        pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)
        command = [sys.executable, "-m", "arqonbus", "worker", *arguments]
        started.append(
            subprocess.Popen(
                command, cwd=tmp_path, env=local_bus.environment, bufsize=0, start_new_session=True, **pipes
            )
        )
        return started[-1]

    yield begin
    for process in started:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.communicate()


def await_line(pipe, part):
    assert any(part in line for line in pipe), part


@pytest.mark.full
def test_processes_share_the_jobs_and_finish_them_after_ctrl_c(worker, bus, jobs):
    process, submitted = worker("tasks:app", "--processes", "2"), [bus.submit(jobs, {}) for _ in range(2)]
    for _ in submitted:
        await_line(process.stdout, b"started")
        await_line(process.stderr, b"running")
    os.killpg(process.pid, signal.SIGINT)
    await_line(process.stderr, b"stopping")
    process.communicate(b"ab", timeout=60)
    assert (len({job.result(30).json() for job in submitted}), process.returncode) == (2, 0)


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL])
def test_no_process_outlives_the_command(worker, bus, jobs, number):
    process, job = worker("tasks.py", "--drain", "0"), bus.submit(jobs, {})
    await_line(process.stdout, b"started")
    process.send_signal(number)
    assert process.stdout.read() == b""
    assert job.status().state in ("waiting", "retrying")


def test_a_process_that_crashes_or_hangs_is_replaced_and_other_jobs_finish(worker, bus, jobs):
    process, held = worker("tasks", "--drain", "0"), bus.submit(jobs, {"crash": True})
    await_line(process.stdout, b"started")
    hang = jobs.replace(".jobs", "-hang.jobs")
    with pytest.raises(JobFailed, match="did not end"):
        bus.submit(hang, {"forever": True}).result(60)
    await_line(process.stderr, b"is replaced")
    replacement = bus.submit(hang, {"forever": False}).result(60).json()
    process.stdin.write(b"a")
    assert held.result(60).json() != replacement and held.result().cause.attempt == 2


@pytest.mark.full
@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        (["other:app"], b"cannot import other"),
        (["tasks:hold"], b"no App named hold"),
        (["tasks", "--task", "x"], b"no task x"),
    ],
)
def test_a_worker_that_cannot_start_says_why(worker, arguments, error):
    process = worker(*arguments)
    assert error in process.communicate(timeout=60)[1] and process.returncode == 1
