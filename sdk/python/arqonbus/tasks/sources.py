"""The Python files that `worker --reload` watches."""

from __future__ import annotations

import os
import time
from collections.abc import Iterable, Iterator
from contextlib import suppress
from importlib.util import cache_from_source
from pathlib import Path

SCAN_INTERVAL_MIN = 0.25
SCAN_SHARE_MAX = 0.1
"""Of the time, for a large directory."""


class Sources:
    """All files under some directories, since a module that fails to import does not tell which ones it needs."""

    def __init__(self, directories: Iterable[Path]) -> None:
        self._directories = {directory.resolve() for directory in directories}
        self._times = dict(self._scan())
        self._due = 0.0

    def changed(self) -> str | None:
        """A file that was changed, added or removed since the last call."""
        if (started := time.monotonic()) < self._due:
            return None
        before, self._times = self._times, dict(self._scan())
        self._due = started + max(SCAN_INTERVAL_MIN, (time.monotonic() - started) / SCAN_SHARE_MAX)
        files = {file for file, _ in before.items() ^ self._times.items()}
        for file in files:
            # Cached bytecode would hide a second edit within the same second.
            with suppress(OSError):
                os.remove(cache_from_source(file))
        return min(files, default=None)

    def _scan(self) -> Iterator[tuple[str, int]]:
        for root in self._directories:
            for directory, children, names in os.walk(root):
                children[:] = [child for child in children if _is_project(Path(directory, child))]
                for file in (os.path.join(directory, name) for name in names if _is_module(name)):
                    with suppress(OSError):
                        yield file, os.stat(file).st_mtime_ns


def _is_module(name: str) -> bool:
    """Editors keep hidden copies."""
    return name.endswith(".py") and not name.startswith(".")


def _is_project(directory: Path) -> bool:
    return not directory.name.startswith(".") and directory.name not in ("__pycache__", "node_modules", "site-packages")
