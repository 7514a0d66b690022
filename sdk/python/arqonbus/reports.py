"""A job's progress and log, and the capture of `logging` records that a handler emits."""

from __future__ import annotations

import logging
import operator
from collections.abc import Sequence
from contextlib import suppress
from contextvars import ContextVar
from copy import copy
from functools import cache
from typing import TYPE_CHECKING, Any, NamedTuple

from . import _core
from .errors import Invalid

if TYPE_CHECKING:
    from .job import Task

FORMATTER = logging.Formatter("%(levelname)s %(name)s: %(message)s")

handling: ContextVar[Sequence[Task]] = ContextVar("arqonbus_handling", default=())
"""The jobs whose handler is running in this context: one, or a batch."""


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
        self._core.progress(_count("done", done), 0 if total is None else _count("total", total), _text(message))

    def log(self, *values: object) -> None:
        """Appends a line to this attempt's log, formatted as by `print`. `arqon job logs` displays it."""
        self._core.log(_text(" ".join(map(str, values))) + "\n")


def _count(field: str, value: int) -> int:
    with suppress(TypeError):
        if 0 <= (count := operator.index(value)) < 1 << 64:
            return count
    raise Invalid(f"{field} is {value!r}, it must be an integer of 0 or more", "INVALID", field=field)


def _text(value: object) -> str:
    """Escapes lone surrogates, which file names may contain and UTF-8 cannot."""
    return str(value).encode(errors="backslashreplace").decode()


@cache
def capture_logging() -> None:
    """Copies the records that handlers emit to the logs of their jobs.

    A handler on the root logger would disable `logging.basicConfig` and the default output to stderr, so this wraps
    the record factory instead.
    """
    create = logging.getLogRecordFactory()

    def create_and_copy(*arguments: Any, **keywords: Any) -> logging.LogRecord:
        record = create(*arguments, **keywords)
        tasks = handling.get()
        if tasks and tasks[0].subscription.captures_logging and record.name not in (None, "arqonbus"):
            # `logging` reports a malformed record itself, and a forked child has no job.
            with suppress(Exception):
                # Formatting caches text in the record, which the application's formatters would then use.
                line = _text(FORMATTER.format(copy(record))) + "\n"
                for task in tasks:
                    task.job.log(line)
        return record

    logging.setLogRecordFactory(create_and_copy)
