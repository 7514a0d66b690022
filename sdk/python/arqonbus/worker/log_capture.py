"""Copies the `logging` records that a handler emits to its job's log."""

import logging
from contextlib import suppress
from copy import copy
from functools import cache
from typing import Any

from ..client.reports import encodable
from ..runtime.context import current

FORMATTER = logging.Formatter("%(levelname)s %(name)s: %(message)s")


@cache
def capture_logging() -> None:
    """Starts copying, once per process.

    A handler on the root logger would disable `logging.basicConfig` and the default output to stderr, so this wraps
    the record factory instead.
    """
    create = logging.getLogRecordFactory()

    def create_and_copy(*arguments: Any, **keywords: Any) -> logging.LogRecord:
        record = create(*arguments, **keywords)
        executions = current.get()
        if executions and executions[0].subscription.captures_logging and record.name not in (None, "arqonbus"):
            # `logging` reports a malformed record itself, and a forked child has no job.
            with suppress(Exception):
                # Formatting caches text in the record, which the application's formatters would then use.
                line = encodable(FORMATTER.format(copy(record))) + "\n"
                for execution in executions:
                    execution.job.log(line)
        return record

    logging.setLogRecordFactory(create_and_copy)
