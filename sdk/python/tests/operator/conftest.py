from collections.abc import Iterator
from pathlib import Path

import pytest

from arqonbus.testing import LocalBus


@pytest.fixture(scope="module")
def data(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The data directory of `node`."""
    return tmp_path_factory.mktemp("node")


@pytest.fixture(scope="module")
def node(local_bus: LocalBus, data: Path) -> Iterator[LocalBus]:
    """A separate bus for tests that kill it. It has random ports, so that no other suite takes them meanwhile."""
    local_bus.run("up", "--prepare", "--nodes", "1", "--data", data)
    with LocalBus(data) as node:
        yield node
