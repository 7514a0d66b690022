"""A local bus for tests.

    pytest_plugins = ["arqonbus.testing"]  # in conftest.py

This provides the fixtures `local_bus`, a single-node bus shared by all tests, and `bus`, a client connected to it.
They need the `arqon` binary: see `arqonbus.local.find_program`.
"""

from collections.abc import Iterator

import pytest

from .client import BusClient
from .local import EXIT_TIMEOUT, LocalBus

__all__ = ["EXIT_TIMEOUT", "LocalBus", "bus", "local_bus"]


@pytest.fixture(scope="session")
def local_bus() -> Iterator[LocalBus]:
    with LocalBus() as local:
        yield local


@pytest.fixture
def bus(local_bus: LocalBus) -> Iterator[BusClient]:
    with local_bus.connect() as client:
        yield client
