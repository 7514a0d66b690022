import os
import signal
import subprocess
import sys
import time
from contextlib import ExitStack, suppress
from itertools import count
from pathlib import Path

import pytest

from arqonbus import App

from .lab import Lab

_numbers = count()


@pytest.fixture
def app(bus):
    """An app whose tasks have new names in each test."""

    class Numbered(App):
        def task(self, function=None, /, **options):
            def decorate(function):
                return App.task(self, function, **{"name": f"{function.__name__}-{number}"} | options)

            return decorate(function) if function else decorate

        def question(self, function=None, /, **options):
            def decorate(function):
                return App.question(self, function, **{"name": f"{function.__name__}-{number}"} | options)

            return decorate(function) if function else decorate

    number, app = next(_numbers), Numbered()
    app.bus = bus
    yield app
    app.stop()


class WorkerCommand:
    """`python -m arqonbus worker`, with its output in a file."""

    def __init__(self, arguments, directory, environment):
        self._log = directory / f"worker-{next(_numbers)}.log"
        command = [sys.executable, "-u", "-m", "arqonbus", "worker", *arguments]
        with self._log.open("w") as log:
            self.process = subprocess.Popen(
                command, cwd=directory, env=environment, stdout=log, stderr=log, start_new_session=True
            )

    @property
    def output(self):
        return self._log.read_text()

    def await_output(self, part, count=1):
        deadline = time.monotonic() + 120
        while True:
            is_over = self.process.poll() is not None or time.monotonic() > deadline
            if self.output.count(part) >= count:
                return
            assert not is_over, self.output
            time.sleep(0.05)

    def stop(self):
        """Returns the exit code."""
        self.process.terminate()
        return self.process.wait(60)


@pytest.fixture
def worker_command(local_bus, tmp_path):
    """Starts a worker in `tmp_path`. Keyword arguments are environment variables."""
    started = []

    def begin(*arguments, **variables):
        started.append(WorkerCommand(arguments, tmp_path, local_bus.environment | variables))
        return started[-1]

    yield begin
    for worker in started:
        with suppress(ProcessLookupError):
            os.killpg(worker.process.pid, signal.SIGKILL)
        worker.process.wait()


@pytest.fixture(scope="session")
def cuda_driver(tmp_path_factory):
    """A directory with a stand-in for the CUDA driver."""
    directory = tmp_path_factory.mktemp("cuda")
    source = Path(__file__).with_name("libcuda.c")
    subprocess.run(["cc", "-shared", "-fPIC", "-o", directory / "libcuda.so.1", source], check=True)
    return directory


@pytest.fixture
def lab(local_bus, cuda_driver, tmp_path, monkeypatch):
    """A machine with four cards that no other test has."""
    monkeypatch.setenv("APP", f"lab{next(_numbers)}")
    monkeypatch.setenv("DEVICES", str(tmp_path))
    monkeypatch.setenv("LD_LIBRARY_PATH", str(cuda_driver), prepend=":")
    monkeypatch.delenv("CUDA_VISIBLE_DEVICES", raising=False)
    with ExitStack() as stack:
        yield Lab(local_bus, tmp_path, stack)
