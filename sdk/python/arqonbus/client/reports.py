"""A job's progress and log."""

from __future__ import annotations

import operator
from contextlib import suppress
from typing import NamedTuple

from .. import _core
from ..errors import Invalid


class JobProgress(NamedTuple):
    """The arguments of one call of `progress`."""

    done: int
    total: int | None
    message: str


class Reporting:
    """`progress` and `log`, for every kind of job. Any thread may call them, and they never wait for the bus."""

    _core: _core.Job

    def progress(self, done: int, total: int | None = None, message: str = "") -> None:
        """Reports how many units of work are done. `arqon job show` displays the latest report."""
        self._core.progress(_count("done", done), 0 if total is None else _count("total", total), encodable(message))

    def log(self, *values: object) -> None:
        """Appends a line to this attempt's log, formatted as by `print`. `arqon job logs` displays it."""
        self._core.log(encodable(" ".join(map(str, values))) + "\n")


def _count(field: str, value: int) -> int:
    with suppress(TypeError):
        if 0 <= (count := operator.index(value)) < 1 << 64:
            return count
    raise Invalid(f"{field} is {value!r}, it must be an integer of 0 or more", "INVALID", field=field)


def encodable(value: object) -> str:
    """Escapes lone surrogates, which file names may contain and UTF-8 cannot."""
    return str(value).encode(errors="backslashreplace").decode()
