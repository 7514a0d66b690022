"""A local bus for tests.

    pytest_plugins = ["arqonbus.testing"]  # in conftest.py

This provides the fixtures `local_bus`, a single-node bus shared by all tests, and `bus`, a client connected to it.
The `arqon` binary must be on the PATH, or set in ARQON_PROGRAM.
"""

import json
import os
import select
import signal
import subprocess
from collections.abc import Iterator
from contextlib import suppress
from types import TracebackType
from typing import Self

import pytest

from .client import BusClient

EXIT_TIMEOUT = 20


class LocalBus:
    """A local single-node bus on free ports. Its data is deleted at shutdown unless you pass a `data` directory."""

    def __init__(self, data: str | os.PathLike[str] | None = None) -> None:
        self.program = os.environ.get("ARQON_PROGRAM", "arqon")
        self._options = [] if data is None else ["--data", os.fspath(data)]
        self.start()

    def start(self) -> None:
        """Starts the bus, or restarts it after `kill`. With a `data` directory, it keeps its data and ports."""
        command = [self.program, "up", "--nodes", "1", "--json", *self._options]
        self._process = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)
        assert self._process.stdout is not None
        with self._process.stdout as output:
            line = output.readline()
        if not line:
            raise RuntimeError(f"{self.program} up failed to start: exit code {self._process.wait(EXIT_TIMEOUT)}")
        info = json.loads(line)
        self.url: str = info["server"]
        self.token: str = info["token"]
        self._pidfds = [os.pidfd_open(process) for process in info["pids"]]

    def connect(self, *, timeout: float = 30.0) -> BusClient:
        return BusClient.connect(self.url, token=self.token, timeout=timeout)

    def kill(self) -> None:
        """Kills all processes of the bus immediately, to simulate a machine failure."""
        self._process.kill()
        self._process.wait()
        for pidfd in self._pidfds:
            with suppress(ProcessLookupError):
                signal.pidfd_send_signal(pidfd, signal.SIGKILL)
            # The pidfd becomes readable once the process has exited and its ports are free.
            select.select([pidfd], [], [])
            os.close(pidfd)

    def close(self) -> None:
        self._process.terminate()
        self._process.wait(EXIT_TIMEOUT)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        self.close()


@pytest.fixture(scope="session")
def local_bus() -> Iterator[LocalBus]:
    with LocalBus() as local:
        yield local


@pytest.fixture
def bus(local_bus: LocalBus) -> Iterator[BusClient]:
    with local_bus.connect() as client:
        yield client
