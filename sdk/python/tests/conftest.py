from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import count
from pathlib import Path

import pytest

from arqonbus import BusClient, LocalBus

pytest_plugins = ["arqonbus.testing"]

_numbers = count()

# A shell starts background commands with SIGINT ignored, and the programs under test would inherit that.
signal.signal(signal.SIGINT, signal.default_int_handler)


def pytest_runtest_setup(item: pytest.Item) -> None:
    if item.get_closest_marker("full") and not os.environ.get("ARQON_TEST_FULL"):
        pytest.skip("runs under ./test --full")


@pytest.fixture(scope="module")
def local_bus() -> Iterator[LocalBus]:
    """A bus for each file. One for the session would collect hundreds of queues, which use CPU even when idle."""
    with LocalBus() as local:
        yield local


@pytest.fixture
def bus(local_bus: LocalBus) -> Iterator[BusClient]:
    """Unlike that of `arqonbus.testing`, it deletes nothing afterwards. These tests use new names, which is faster."""
    with local_bus.connect() as client:
        yield client


@pytest.fixture(scope="session")
def mypy_cache(tmp_path_factory: pytest.TempPathFactory) -> str:
    """Shared, so that mypy analyses the SDK and its dependencies once."""
    return str(tmp_path_factory.mktemp("mypy"))


@pytest.fixture
def cluster_data(local_bus: LocalBus, tmp_path: Path) -> Path:
    """A cluster with random ports. Another suite could take the default ones while it restarts."""
    local_bus.run("up", "--prepare", "--nodes", "1", "--data", tmp_path / "data")
    return tmp_path / "data"


@pytest.fixture
def topic(bus: BusClient) -> str:
    """A new topic for each test."""
    name = f"test-{os.getpid()}-{next(_numbers)}.events"
    bus.create_topic(name)
    return name


@pytest.fixture
def jobs(bus: BusClient) -> str:
    """A new queue for each test."""
    name = f"test-{os.getpid()}-{next(_numbers)}.jobs"
    bus.create_topic(name)
    return name


Start = Callable[..., "subprocess.Popen[str]"]


@pytest.fixture
def start(local_bus: LocalBus) -> Start:
    """Starts a program with the bus address and token in its environment."""

    def begin(program: str, *arguments: str) -> subprocess.Popen[str]:
        environment = os.environ | {"ARQONBUS_URL": local_bus.url, "ARQONBUS_TOKEN": local_bus.token}
        return subprocess.Popen(
            [sys.executable, "-c", program, *arguments],
            env=environment,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )

    return begin


@pytest.fixture
def script(local_bus: LocalBus, tmp_path: Path) -> Iterator[Start]:
    """As `start`, from a file, which `spawn` and `forkserver` need. Kills the script and its children after the test."""
    started: list[subprocess.Popen[str]] = []

    def begin(program: str, *arguments: str) -> subprocess.Popen[str]:
        file = tmp_path / f"script_{len(started)}.py"
        file.write_text(program)
        process = subprocess.Popen(
            [sys.executable, "-u", "-W", "ignore::DeprecationWarning", file, *arguments],
            env=os.environ | {"ARQONBUS_URL": local_bus.url, "ARQONBUS_TOKEN": local_bus.token},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            start_new_session=True,
        )
        started.append(process)
        return process

    yield begin
    for process in started:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()
