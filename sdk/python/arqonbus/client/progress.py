"""Shows the progress of a sweep."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable
from typing import Protocol

QUIET_SECONDS = 0.1
"""The progress line is drawn after this delay."""


class Bar(Protocol):
    """A `tqdm`-style progress bar."""

    def update(self, n: int) -> object: ...
    def close(self) -> object: ...


Progress = bool | Callable[..., Bar]


class ProgressLine:
    """The terminal progress line. Shown only during a wait, so it never mixes with the application's output."""

    def __init__(self, topic: str, total: int | None, shows: bool) -> None:
        self._of = "" if total is None else f" of {total}"
        self._topic, self._shows = topic, shows and sys.stderr is not None and sys.stderr.isatty()
        self._is_drawn, self._started, self._drawn = False, time.monotonic(), 0.0
        self.count, self.failed = 0, 0

    def draw(self) -> None:
        if self._shows:
            failed = f", {self.failed} failed" if self.failed else ""
            print(
                f"\r\x1b[K{self._topic}: {self.count}{self._of} jobs done{failed}", end="", file=sys.stderr, flush=True
            )
            self._is_drawn, self._drawn = True, time.monotonic()

    def refresh(self) -> None:
        """Redraws periodically when results arrive continuously."""
        if self._shows and time.monotonic() - max(self._drawn, self._started) > QUIET_SECONDS:
            self.draw()

    def clear(self) -> None:
        if self._is_drawn:
            print("\r\x1b[K", end="", file=sys.stderr, flush=True)
            self._is_drawn = False

    def end(self) -> None:
        """Prints the final state if the line was ever shown."""
        if self._drawn:
            self.draw()
            print(file=sys.stderr)
            self._shows, self._is_drawn, self._drawn = False, False, 0.0
