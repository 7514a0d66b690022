"""Runs the `arqon` binary against the cluster of a client."""

from __future__ import annotations

import json
import os
import re
import subprocess
import tempfile
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from .connection import Connection, logger, target_of
from .errors import BusError, Invalid, error_of

TICK_SECONDS = 0.25
MESSAGE_COUNT_MAX = 100
_VARIABLES = {"ARQON_SERVER", "ARQONBUS_URL", "ARQON_TOKEN", "ARQONBUS_TOKEN", "ARQON_TOKEN_FILE", "ARQON_CA"}
# A server's error code starts the message, or follows the file or circuit that the message is about.
_CODE = re.compile(r'(?:[^"]*?: |circuit "[^"]*": )??([A-Z]+(?:_[A-Z]+)+): ')
_FILE_POSITION = re.compile(r'[^"]*:\d+:\d+: ')


@dataclass(frozen=True)
class Output:
    """What a command printed."""

    documents: Iterator[dict[str, Any]]
    """Read from a temporary file on demand."""
    exit_code: int
    error: BusError | None


class Cli:
    """Runs commands with a client's servers, token and CA certificate."""

    def __init__(self, connection: Connection, control: str | None) -> None:
        self._connection, self._control = connection, control

    def one(self, command: str, *arguments: str, options: Mapping[str, object] | None = None) -> dict[str, Any]:
        """Returns the first document that a command prints with `--json`."""
        with self.run(command, arguments, {"json": True, **(options or {})}) as output:
            return next(output.documents)

    @contextmanager
    def run(
        self,
        command: str,
        arguments: Sequence[str],
        options: Mapping[str, object],
        *,
        input: bytes = b"",
        tick: Callable[[], None] = lambda: None,
        check: bool = True,
        warns: bool = True,
    ) -> Iterator[Output]:
        """Runs a command to its end, and raises its error if `check` is set.

        `tick` is called while the command runs. Any exception, including Ctrl-C, ends the command. Standard error
        is logged as warnings if `warns` is set.
        """
        # Imported here because that module imports the client.
        from .local import find_program

        words = [*command.split(), *_flags(options), "--", *arguments]
        if wrong := [word for word in words if not isinstance(word, str) or "\0" in word]:
            raise Invalid(f"names and options must be text without NUL characters, not {wrong[0]!r}", "INVALID")
        with tempfile.TemporaryDirectory(prefix="arqonbus-") as name:
            directory = Path(name)
            environment = self._environment(directory)
            (directory / "in").write_bytes(input)
            with (
                open(directory / "in", "rb") as stdin,
                open(directory / "out", "w+b") as stdout,
                open(directory / "errors", "wb") as stderr,
                open(directory / "errors", encoding="utf-8", errors="replace") as messages,
            ):
                process = subprocess.Popen(
                    [find_program(), *words], env=environment, stdin=stdin, stdout=stdout, stderr=stderr
                )
                lines: deque[str] = deque(maxlen=MESSAGE_COUNT_MAX)
                logged = ""
                try:
                    while not _has_exited(process):
                        # A long command's warnings, such as a replay without workers, cannot wait for its end.
                        lines.extend(line.strip() for line in messages)
                        if warns and lines and not _has_exited(process):
                            logged = lines[-1]
                            _warn(lines)
                        tick()
                finally:
                    process.kill()
                    process.wait()
                lines.extend(line.strip() for line in messages)
                if process.returncode and logged and not lines:
                    # The command was slow to exit after its error.
                    lines.append(logged)
                error = _take_error(process.returncode, lines) if process.returncode else None
                if warns:
                    _warn(lines)
                if check and error is not None:
                    raise error
                stdout.seek(0)
                yield Output(map(json.loads, stdout), process.returncode, error)

    def _environment(self, directory: Path) -> dict[str, str]:
        connection = self._connection
        _ = connection.core  # Raises if the client is closed.
        if connection.target is None:
            raise Invalid("the client's servers are unknown: create it with connect()", "INVALID", field="bus")
        servers, token = connection.target
        environment = {name: value for name, value in os.environ.items() if name not in _VARIABLES}
        environment.pop("RUST_LOG", None)
        environment["ARQON_SERVER"] = servers
        if self._control is not None:
            environment["ARQON_CONTROL"] = self._control
        elif servers != target_of(None, "")[0]:
            # The variable belongs to the cluster that the environment names.
            environment.pop("ARQON_CONTROL", None)
        if isinstance(token, str):
            environment["ARQON_TOKEN"] = token
        elif callable(token):
            environment["ARQON_TOKEN"] = token()
        else:
            environment["ARQON_TOKEN_FILE"] = os.fspath(token)
        if isinstance(connection.ca, bytes):
            (directory / "ca.pem").write_bytes(connection.ca)
            environment["ARQON_CA"] = str(directory / "ca.pem")
        elif connection.ca is not None:
            environment["ARQON_CA"] = os.fspath(connection.ca)
        return environment


def _flags(options: Mapping[str, object]) -> Iterator[str]:
    """A value is attached with `=`, so that it is never read as another option. A list repeats the option."""
    for name, values in options.items():
        for value in values if isinstance(values, list) else [values]:
            if value is not None and value is not False:
                yield f"--{name}" if value is True else f"--{name}={value}"


def _has_exited(process: subprocess.Popen[bytes]) -> bool:
    try:
        process.wait(TICK_SECONDS)
    except subprocess.TimeoutExpired:
        return False
    return True


def _warn(lines: deque[str]) -> None:
    while lines:
        logger.warning("%s", lines.popleft().removeprefix("arqon: ").removeprefix("warning: "))


def _take_error(exit_code: int, lines: deque[str]) -> BusError:
    """Removes the error from the lines of standard error, which leaves the warnings."""
    if lines and lines[-1].startswith("arqon: ") and exit_code > 0:
        message = lines.pop().removeprefix("arqon: ")
    else:
        # A crash, or an error of the argument parser, which adds advice on usage after an empty line.
        text = "\n".join(lines).partition("\n\n")[0].replace("\n", " ").removeprefix("error: ")
        message = text if exit_code == 2 else f"arqon exited with code {exit_code}: {text}".removesuffix(": ")
        lines.clear()
    if exit_code != 2 and (found := _CODE.match(message)):
        code = found[1]
    elif exit_code == 2 or _FILE_POSITION.match(message):
        code = "INVALID"
    elif message.startswith("cannot reach "):
        code = "UNREACHABLE"
    else:
        code = "COMMAND_FAILED"
    return error_of(message, code, code in ("UNREACHABLE", "NOT_LEADER"), "", None)
