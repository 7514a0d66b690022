"""Set-ups, logging, `--reload`, `--max-jobs` and `--idle-exit` of `python -m arqonbus worker`."""

import os
import re
import signal
import subprocess
from collections import Counter

import pytest

from arqonbus import JobFailed

TIMEOUT = 120
MODULE = """
import logging.config, os, pathlib, time
from arqonbus import App, current_job

app = App()

def wait_for(file):
    while not pathlib.Path(file).exists():
        time.sleep(0.05)

@app.setup
def load():
    print("set up")
    yield
    print("cleaned up")

@app.task(name="NAME", OPTIONS)
def run(after: str = ".") -> list[int]:
    print("started")
    wait_for(after)
    return [os.getpid(), current_job().attempt]
"""


@pytest.fixture
def write(jobs, tmp_path):
    """Writes `tasks.py`, whose task serves the queue `jobs`."""

    def write(more="", options=""):
        text = (MODULE + more).replace("NAME", jobs.removesuffix(".jobs")).replace("OPTIONS", options)
        (tmp_path / "tasks.py").write_text(text)

    return write


def assert_runs_for(worker, seconds):
    with pytest.raises(subprocess.TimeoutExpired):
        worker.process.wait(seconds)


def test_a_failed_set_up_ends_a_new_worker_before_it_registers(write, worker_command, bus, jobs, local_bus):
    write("@app.setup\ndef broken():\n    raise OSError('no model')")
    job, worker = bus.submit(jobs, {}), worker_command("tasks")
    assert worker.process.wait(TIMEOUT) == 1
    assert "OSError: no model" in worker.output and "cleaned up" in worker.output
    assert job.status().state == "waiting"
    assert jobs.removesuffix(".jobs") not in local_bus.run("operator", "list", "--json")


def test_a_stop_during_a_set_up_cleans_up_the_earlier_ones(write, worker_command):
    write("@app.setup\ndef slow():\n    print('loading')\n    wait_for('never')")
    worker = worker_command("tasks")
    worker.await_output("loading")
    assert worker.stop() == 0 and "cleaned up" in worker.output


def test_a_failed_clean_up_is_the_exit_code(write, worker_command):
    write("@app.setup\ndef broken():\n    yield\n    raise OSError")
    worker = worker_command("tasks")
    worker.await_output("running test")
    assert worker.stop() == 1 and "cleaned up" in worker.output


@pytest.mark.full
def test_max_jobs_replaces_a_process_without_using_attempts(write, worker_command, bus, jobs, tmp_path):
    write("@app.setup\ndef connect():\n    assert not os.path.exists('down')", options="parallelism=1")
    submitted = [bus.submit(jobs, {"after": after}) for after in (".", "go", ".", ".", ".")]
    worker = worker_command("tasks", "--max-jobs", "2", "--drain", "0")
    worker.await_output("reached --max-jobs")
    # The last job outlasts the drain time, and the replacement's set-up fails at first.
    (tmp_path / "down").touch()
    worker.await_output("a set-up failed")
    (tmp_path / "go").touch()
    worker.await_output("cleaned up", 2)
    (tmp_path / "down").unlink()
    processes, attempts = zip(*(job.result(TIMEOUT).json() for job in submitted))
    assert (sorted(Counter(processes).values()), set(attempts)) == ([1, 2, 2], {1})
    assert worker.stop() == 0


def test_a_replacement_waits_for_the_clean_up_after_short_jobs(write, worker_command, bus, jobs):
    write(options="parallelism=1")
    submitted = [bus.submit(jobs, {}) for _ in range(2)]
    worker = worker_command("tasks", "--max-jobs", "1")
    assert len({job.result(TIMEOUT).json()[0] for job in submitted}) == 2
    assert re.findall("set up|cleaned up", worker.output)[:3] == ["set up", "cleaned up", "set up"]


def test_a_spent_process_is_not_stopping_and_may_wait_for_its_replacement(write, worker_command, bus, jobs):
    write("""
@app.task(name="NAME-parent")
def parent() -> bool:
    run.submit().result()
    return current_job().is_stopping
""")
    bus.create_topic(parents := jobs.replace(".jobs", "-parent.jobs"))
    worker_command("tasks", "--max-jobs", "1")
    assert bus.submit(parents, {}).result(TIMEOUT).json() is False


@pytest.mark.full
def test_long_jobs_do_not_pile_up_spent_processes(write, worker_command, bus, jobs, tmp_path):
    write(options="parallelism=1")
    submitted = [bus.submit(jobs, {"after": "go"}) for _ in range(3)]
    worker = worker_command("tasks", "--max-jobs", "1")
    worker.await_output("started", 2)
    assert_runs_for(worker, 1)
    assert worker.output.count("reached --max-jobs") == 1
    (tmp_path / "go").touch()
    assert [job.result(TIMEOUT).json()[1] for job in submitted] == [1, 1, 1]


def test_a_checkpoint_at_a_stop_uses_no_attempt(write, worker_command, bus, jobs):
    write("""
from arqonbus import Retry

@app.around
def checkpoint(job):
    print("waiting")
    while not (job.is_stopping or "RESUMED" in os.environ):
        time.sleep(0.05)
    if job.is_stopping:
        raise Retry
    yield
""")
    job, worker = bus.submit(jobs, {}), worker_command("tasks")
    worker.await_output("waiting")
    assert worker.stop() == 0
    worker_command("tasks", RESUMED="1")
    assert job.result(TIMEOUT).json()[1] == 1


@pytest.mark.parametrize("then", ["pass", "raise KeyError"])
def test_a_task_that_outlasts_the_drain_commits_nothing_and_logs_no_error(write, worker_command, bus, jobs, then):
    write(f"""
@app.setup
def release():
    yield
    pathlib.Path("go").touch()
    wait_for("ended")
    time.sleep(0.3)

@app.around
def transaction(job):
    try:
        yield
        print("committed")
    finally:
        pathlib.Path("ended").touch()
        {then}
""")
    bus.submit(jobs, {"after": "go"})
    worker = worker_command("tasks", "--drain", "0")
    worker.await_output("started")
    assert worker.stop() == 0
    assert "committed" not in worker.output and "ERROR" not in worker.output


@pytest.mark.full
def test_idle_exit_waits_for_all_processes(write, worker_command, bus, jobs, tmp_path):
    write()
    job = bus.submit(jobs, {"after": "go"})
    worker = worker_command("tasks", "--idle-exit", "1s", "--processes", "2", "--drain", "0")
    worker.await_output("running test", 2)
    worker.await_output("started")
    assert_runs_for(worker, 2)
    assert "cleaned up" not in worker.output
    (tmp_path / "go").touch()
    assert worker.process.wait(TIMEOUT) == 0
    assert job.result(TIMEOUT).json()[1] == 1 and worker.output.count("cleaned up") == 2


def test_a_wait_for_a_gpu_is_not_idleness(write, worker_command, bus, jobs, tmp_path):
    write("@app.task(name='NAME-other', uses={'gpu': 1})\ndef other() -> int:\n    return 1", "uses={'gpu': 1}")
    name, shared = jobs.removesuffix(".jobs"), ("--offer", "gpu=1", "--pool", str(tmp_path / "pool"))
    bus.submit(jobs, {"after": "go"})
    worker_command("tasks", "--task", name, *shared).await_output("started")
    bus.create_topic(f"{name}-other.jobs")
    job = bus.submit(f"{name}-other.jobs", {})
    worker = worker_command("tasks", "--task", f"{name}-other", "--idle-exit", "2s", *shared)
    worker.await_output("running test")
    assert_runs_for(worker, 4)
    (tmp_path / "go").touch()
    assert worker.process.wait(TIMEOUT) == 0 and job.result(TIMEOUT).json() == 1


def test_an_outage_is_not_idleness(write, worker_command, local_bus):
    write()
    worker = worker_command("tasks", "--idle-exit", "3s")
    worker.await_output("running test")
    for process in local_bus.info["pids"]:
        os.kill(process, signal.SIGSTOP)
    try:
        assert_runs_for(worker, 5)
        assert "exiting" not in worker.output
    finally:
        for process in local_bus.info["pids"]:
            os.kill(process, signal.SIGCONT)
    assert worker.process.wait(TIMEOUT) == 0


@pytest.mark.full
def test_reload_follows_an_imported_module_and_survives_a_syntax_error(write, worker_command, tmp_path):
    write("import words\nprint(words.WORD)")
    (tmp_path / "words.py").write_text("WORD = 'alpha'")
    worker = worker_command("tasks", "--reload")
    worker.await_output("running test")
    (tmp_path / "words.py").write_text("WORD = ")
    worker.await_output("starts again when a file changes")
    assert "SyntaxError" in worker.output and "cleaned up" in worker.output
    (tmp_path / "words.py").write_text("WORD = 'gamma'")
    worker.await_output("running test", 2)
    assert worker.stop() == 0 and "gamma" in worker.output


@pytest.mark.full
@pytest.mark.parametrize("handler_level", [None, "NOTSET", "ERROR"])
def test_a_logging_configuration_does_not_silence_the_worker(write, worker_command, bus, jobs, handler_level):
    config = {"version": 1}
    if handler_level:
        config["handlers"] = {"console": {"class": "logging.StreamHandler", "level": handler_level}}
        config["root"] = {"handlers": ["console"], "level": "WARNING"}
    write(f"""
logging.config.dictConfig({config})

@app.around
def fail(job):
    logging.config.dictConfig({config})
    raise ValueError(job.payload["after"])
    yield
""")
    worker = worker_command("tasks")
    with pytest.raises(JobFailed):
        bus.submit(jobs, {"after": "personal"}).result(TIMEOUT)
    assert worker.stop() == 0
    assert (worker.output.count("running test"), worker.output.count("raised ValueError")) == (1, 1)
    assert "personal" not in worker.output


@pytest.mark.parametrize("flag", ["--max-jobs=0", "--idle-exit=5", "--idle-exit=0s"])
def test_an_invalid_limit_is_a_usage_error(worker_command, flag):
    worker = worker_command("tasks", flag)
    assert worker.process.wait(TIMEOUT) == 2 and flag.partition("=")[0] in worker.output.splitlines()[-1]


def test_idle_exit_needs_only_a_shield_and_the_permissions_of_a_worker(write, worker_command, bus, jobs, local_bus):
    write()
    name = jobs.removesuffix(".jobs")
    bus.configure_queue(jobs, large_payloads=True)
    permissions = [f"--permission={one}" for one in (f"subscribe:{jobs}", f"publish:{name}.results", f"execute:{name}")]
    token = local_bus.run(
        "token", "--key", f"{local_bus.info['data']}/token.pem", "--tenant=local", "--subject=worker", *permissions
    )
    access = {"ARQONBUS_URL": local_bus.info["shield"], "ARQONBUS_TOKEN": token.strip()}
    worker = worker_command("tasks", "--idle-exit", "1s", **access)
    assert worker.process.wait(TIMEOUT) == 0, worker.output
