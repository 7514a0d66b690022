"""How a worker logs. An exception's message may contain job data, so only the debug level prints it."""

from __future__ import annotations

import logging
import traceback
from types import TracebackType

from ..runtime.connection import logger

FORMAT = "%(asctime)s %(levelname)s [%(process)d] %(message)s"


def log_raised(job: object, problem: BaseException, *, is_final: bool) -> None:
    """Logs where a handler failed: as an error, or as a warning if the job is retried."""
    frames = traceback.walk_tb(handler_frames(problem))
    lines = [f"{frame.f_code.co_filename}:{number}" for frame, number in frames]
    location = f" at {lines[-1]}" + f", called from {lines[0]}" * (len(lines) > 1) if lines else ""
    message = ("%s: its handler raised %s%s", job, type(problem).__name__, location)
    if is_final:
        log_failure(problem, *message)
    else:
        logger.warning(*message)
    logger.debug("%s", job, exc_info=problem)


def log_failure(problem: BaseException, message: str, *arguments: object) -> None:
    """Logs an error whose `exc_info` error trackers can read, and which formatters print without the message."""
    if not logger.isEnabledFor(logging.ERROR):
        return
    file, line, function, _ = logger.findCaller(stacklevel=2)
    exc_info = (type(problem), problem, problem.__traceback__)
    record = logger.makeRecord(logger.name, logging.ERROR, file, line, message, arguments, exc_info, function)
    # A formatter prints this text instead of formatting `exc_info`.
    record.exc_text = (
        "".join(
            f'  File "{frame.f_code.co_filename}", line {number}, in {frame.f_code.co_name}\n'
            for frame, number in traceback.walk_tb(handler_frames(problem))
        )
        + f"  {type(problem).__name__} (message omitted, since it may contain job data)"
    )
    logger.handle(record)


def handler_frames(problem: BaseException) -> TracebackType | None:
    """Skips the SDK's call of the handler. An exception that a batched handler returns has no such frame."""
    frames = problem.__traceback__
    while frames and frames.tb_frame.f_globals.get("__name__", "").startswith(("arqonbus.", "concurrent.futures.")):
        frames = frames.tb_next
    return frames


class _AlwaysEnabled(logging.Logger):
    """`dictConfig` and `fileConfig` disable all existing loggers by default, and a task may call them at any time."""

    def __setattr__(self, name: str, value: object) -> None:
        super().__setattr__(name, False if name == "disabled" else value)


def configure_logging(level: str) -> None:
    """For a process of the `worker` command, after the import, so that the application's own configuration wins."""
    logging.basicConfig(level=level, format=FORMAT)
    logger.disabled = False
    logger.__class__ = _AlwaysEnabled
    if logger.level == logging.NOTSET:
        logger.setLevel(level)
    if not logger.handlers:
        # The root logger may have only handlers for errors, such as Django's `mail_admins`.
        fallback = logging.StreamHandler()
        fallback.setFormatter(logging.Formatter(FORMAT))
        fallback.addFilter(lambda record: all(record.levelno < other.level for other in logging.root.handlers))
        logger.addHandler(fallback)
