"""What runs outside Linux, as far as Linux can show it."""

import os
import select
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from arqonbus.local import LocalBus

# The standard library is loaded first, because it would look for the real modules of Windows.
AS_WINDOWS = """
import asyncio, concurrent.futures, http.server, importlib.metadata, logging, os, pkgutil, random, runpy, select, shutil
import signal, socketserver, ssl, subprocess, sys, tempfile, uuid, zoneinfo
sys.platform = "win32"
sys.modules["fcntl"] = None
missing = {
    os: "EX_CONFIG EX_TEMPFAIL O_NOFOLLOW O_NONBLOCK fork getsid getuid killpg pidfd_open register_at_fork",
    signal: "SIGHUP SIGKILL SIGQUIT pthread_sigmask",
    select: "poll",
}
for module, names in missing.items():
    for name in names.split():
        delattr(module, name)
import arqonbus
runpy.run_module("arqonbus", run_name="__main__")
"""
TASKS = """
import subprocess
from arqonbus import App

app = App()

@app.task
def hang(fifo: str) -> None:
    subprocess.run(["sh", "-c", 'exec >"$0"; sleep 600 & echo; wait', fifo])
"""


def test_on_windows_the_client_imports_and_the_worker_points_to_wsl() -> None:
    command = [sys.executable, "-c", AS_WINDOWS, "worker", "tasks:app"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr.count("\n")) == (78, 1), done.stderr
    assert "WSL" in done.stderr


def test_without_proc_a_killed_worker_leaves_no_subprocess(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("ARQON_TEST_PORTABLE", "1")
    (tmp_path / "tasks.py").write_text(TASKS)
    os.mkfifo(tmp_path / "fifo")
    with LocalBus() as local:
        local.run("topic", "create", "hang.jobs")
        local.run("publish", "hang.jobs", input='{"fifo": "fifo"}')
        command = [sys.executable, "-m", "arqonbus", "worker", "tasks:app"]
        with subprocess.Popen(command, cwd=tmp_path, env=local.environment) as worker, open(tmp_path / "fifo") as fifo:
            assert fifo.readline() == "\n"
            worker.send_signal(signal.SIGKILL)
            assert select.select([fifo], [], [], 60)[0] and fifo.read() == ""


@pytest.mark.parametrize("is_killed", [False, True])
def test_without_proc_a_command_ends_with_the_groups_of_its_children(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, is_killed: bool
) -> None:
    monkeypatch.setenv("ARQON_TEST_PORTABLE", "1")
    os.mkfifo(tmp_path / "fifo")
    with LocalBus() as local:
        local.run("topic", "create", "a.jobs")
        local.run("publish", "a.jobs", input="job")
        script = "timeout 600 sh -c 'echo; sleep 600' >fifo; echo"
        command = [local.program, "work", "a.jobs", "--group=g", "--exec", script]
        with subprocess.Popen(command, cwd=tmp_path, env=local.environment) as worker, open(tmp_path / "fifo") as fifo:
            assert fifo.readline() == "\n"
            if is_killed:
                worker.kill()
            else:
                local.run("job", "cancel", "a.jobs/0/0")
            assert select.select([fifo], [], [], 60)[0] and fifo.read() == ""
            worker.terminate()
