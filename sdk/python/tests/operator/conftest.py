from collections.abc import Iterator
from pathlib import Path

import pytest

from arqonbus.testing import LocalBus


@pytest.fixture(scope="session")
def data(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The data directory of `node`."""
    return tmp_path_factory.mktemp("node")


@pytest.fixture(scope="session")
def node(data: Path) -> Iterator[LocalBus]:
    """A separate bus for tests that kill it."""
    with LocalBus(data) as node:
        yield node
