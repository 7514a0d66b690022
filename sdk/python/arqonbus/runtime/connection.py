"""Server addresses, credentials, and state shared by all clients in a process."""

from __future__ import annotations

import atexit
import logging
import os
import sys
import threading
import time
import weakref
from collections.abc import Callable, Generator, Iterable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, Literal, NoReturn, Protocol

from .. import _core
from ..errors import BusError, Closed, Invalid, UnknownOutcome
from .process import EXIT_SECONDS, guard_child_exit

logger = logging.getLogger("arqonbus")
WARNING_INTERVAL = 60.0
"""Seconds between two warnings that jobs wait for the same reason."""

Compression = Literal["none", "lz4", "zstd"]

Token = str | os.PathLike[str] | Callable[[], str]
"""A token string, a file that is reread when it changes, or a function called whenever a new token is needed."""

SERVER_DEFAULT = "127.0.0.1:7700"
CLOSE_SECONDS = 30.0
"""Longest wait for unacknowledged events when a client is closed."""


def target_of(url: str | Iterable[str] | None, token: Token | None) -> tuple[str, Token]:
    """Returns the servers and the token. Omitted values come from the environment, as for the `arqon` CLI."""
    if url is None:
        url = _variable("ARQON_SERVER", "ARQONBUS_URL") or SERVER_DEFAULT
    if token is None:
        token = _variable("ARQON_TOKEN", "ARQONBUS_TOKEN")
    if token is None and (file := _variable("ARQON_TOKEN_FILE")):
        token = Path(file)
    if token is None:
        advice = "pass token=, or set ARQONBUS_TOKEN (`arqon up` prints one)"
        raise Invalid(f"token is missing: {advice}", "INVALID", field="token")
    return url if isinstance(url, str) else ",".join(url), token


def connecting(
    url: str | Iterable[str] | None,
    token: Token | None,
    ca: str | os.PathLike[str] | bytes | None,
    wait: float,
    timeout: float,
    name: str | None,
    compression: Compression | None,
) -> _core.Pending[_core.Client]:
    """Returns the operation that connects to the bus."""
    servers, token = target_of(url, token)
    if ca is None and (file := _variable("ARQON_CA")):
        ca = file
    options: dict[str, Any] = {"wait": wait, "request_timeout": timeout, "client_name": name}
    if isinstance(token, str):
        options["token"] = token
    elif callable(token):
        options["token_calls"] = _serve_token_requests(token)
    else:
        options["token_file"] = os.fspath(token)
    if isinstance(ca, bytes):
        options["ca"] = ca
    elif ca is not None:
        options["ca_file"] = os.fspath(ca)
    _start_log_thread()
    return _core.connect(servers, compression=compression, **options)


def _variable(*names: str) -> str | None:
    return next((value for name in names if (value := os.environ.get(name))), None)


def _serve_token_requests(token: Callable[[], str]) -> _core.TokenCalls:
    """Starts a thread that calls `token` on demand until the client is dropped."""
    calls = _core.TokenCalls()

    def answer() -> None:
        while calls.wait():
            try:
                given = token()
                if not isinstance(given, str):
                    raise TypeError(f"it returned {type(given).__name__}, not str")
                calls.succeed(given)
            except Exception as problem:  # noqa: BLE001 - user code may raise anything
                calls.fail(f"{type(problem).__name__}: {problem}")

    threading.Thread(target=answer, name="arqonbus-token", daemon=True).start()
    return calls


_log_thread: threading.Thread | None = None


def _start_log_thread() -> None:
    """Starts the thread that forwards Rust logs to `logging`. A forked child needs its own."""
    global _log_thread
    if _log_thread is None or not _log_thread.is_alive():
        _log_thread = threading.Thread(target=_log_lines, name="arqonbus-log", daemon=True)
        # Python 3.12 starts no threads once the main thread has ended, as in an `atexit` function.
        with suppress(RuntimeError):
            _log_thread.start()


def _log_lines() -> None:
    are_last = False
    while not are_last:
        lines, are_last = _core.next_log_lines()
        for level, text in lines:
            logger.log(level, "%s", text)


def _flush_log() -> None:
    if _log_thread is not None and _log_thread.is_alive():
        _core.end_log()
        _log_thread.join(EXIT_SECONDS)


class Resource(Protocol):
    """A resource that is opened from a client and closed with it."""

    def _close_operation(self) -> _core.Pending[Any]: ...


class Connection:
    """State shared by the copies of one client."""

    def __init__(self, core: _core.Client) -> None:
        self._core: _core.Client | None = core
        self._process = os.getpid()
        self.target: tuple[str, Token] | None = None
        """The servers and token, if known. Identifies clients of the same bus."""
        self.ca: str | os.PathLike[str] | bytes | None = None
        """The trusted certificate, if any."""
        self.producers: dict[str, _core.Producer] = {}
        self.resources: weakref.WeakSet[Resource] = weakref.WeakSet()
        _open.add(self)

    def add(self, resource: Resource) -> None:
        """Closes the resource with the client, or when the process exits."""
        self.resources.add(resource)
        guard_child_exit()

    def __reduce__(self) -> NoReturn:
        raise TypeError("a bus client cannot be pickled or passed to another process: call connect() in that process")

    @property
    def core(self) -> _core.Client:
        if self._core is None:
            raise Closed("the client is closed", "CLOSED")
        return self._core

    def close_operations(self, limit: float) -> Generator[_core.Pending[Any], Any, None]:
        """Yields the operations to wait for, in order, to close the client. No new operation can start.

        Raises if a sent event is not confirmed as written, unless its error was raised before.
        """
        if os.getpid() != self._process:
            # The connection belongs to the parent process, which closes it.
            return
        end = time.monotonic() + limit
        self._core = None
        _open.discard(self)
        for resource in sorted(self.resources, key=lambda resource: getattr(resource, "closes_last", False)):
            try:
                yield resource._close_operation()
            except BusError as problem:
                logger.warning("cannot close a resource cleanly: %s", problem)
        problems: list[BusError] = []
        while self.producers:
            _, producer = self.producers.popitem()
            try:
                if count := (yield producer.close(max(0.0, end - time.monotonic()))):
                    raise UnknownOutcome(f"{count} events that were sent may not be written", "UNKNOWN_OUTCOME")
            except BusError as problem:
                problems.append(problem)
        for other in problems[1:]:
            problems[0].add_note(str(other))
        if problems:
            raise problems[0]

    def end(self, limit: float) -> None:
        """Runs `close_operations` in this thread."""
        steps, end = self.close_operations(limit), time.monotonic() + limit
        try:
            pending = next(steps)
            while True:
                try:
                    value = pending.wait(max(0.0, end - time.monotonic()) + 1.0)
                except BusError as problem:
                    pending = steps.throw(problem)
                else:
                    pending = steps.send(value)
        except StopIteration:
            return


_open: weakref.WeakSet[Connection] = weakref.WeakSet()
exit_hooks: list[Callable[[], None]] = []
"""They run at exit, while the connections are still open."""


# `atexit` functions run in reverse order, so these run after `close_all`, even if Ctrl-C interrupts that.
atexit.register(_core.prepare_finalization)
atexit.register(_flush_log)
atexit.register(_core.silence_before_exit)


@atexit.register
def close_at_exit() -> None:
    if not close_all():
        _core.fail_exit()


def close_all() -> bool:
    """Gives sent events time to be written at exit, even if the client was never closed. Returns whether they were."""
    ends: list[Callable[[], bool | None]] = [*exit_hooks]
    ends += [partial(connection.end, EXIT_SECONDS) for connection in list(_open)]
    ends.append(lambda: _core.settled().wait(EXIT_SECONDS))
    return run_at_exit(ends)


def run_at_exit(ends: Iterable[Callable[[], bool | None]]) -> bool:
    """Runs all, and returns `False` if one has raised or returned that."""
    has_succeeded = True
    for end in ends:
        try:
            has_succeeded &= end() is not False
        except BusError as problem:
            # Print to stderr so that this is seen even if logs are not.
            print(f"arqonbus: at exit: {problem}", *getattr(problem, "__notes__", ()), sep="\n", file=sys.stderr)
            has_succeeded = False
    return has_succeeded
