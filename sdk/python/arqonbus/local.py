"""A bus on this machine, for scripts, notebooks and tests. Needs the `arqon` binary, and so Linux or macOS.

Example:

    from arqonbus.local import LocalBus

    local = LocalBus()  # runs until close(), or until the interpreter exits
    bus = local.connect()
    bus.create_topic("greetings")
    print(local.run("topic", "list"))
"""

import atexit
import json
import logging
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from contextlib import suppress
from importlib import metadata
from types import TracebackType
from typing import Any, Self

from .bus.sync import BusClient
from .errors import BusError
from .runtime.connection import close_at_exit
from .runtime.platform import require_unix
from .runtime.process_tree import ProcessTree

# `arqon up` gives the Shield and the node 60 s each to stop, and then reports which of them did not.
EXIT_TIMEOUT = 130

# Stops the bus if the interpreter dies. The kernel's parent-death signal would also fire when the thread that started
# the bus ends, and a pipe would be held open by forked children.
_WATCHDOG = """
import os, signal, sys, time
owner, bus = map(int, sys.argv[1:])
while os.getppid() == owner:
    time.sleep(0.1)
os.kill(bus, signal.SIGTERM)
"""


def find_program() -> str:
    """Returns the absolute path of the `arqon` binary.

    Uses ARQON_PROGRAM if it is set, then the `arqonbus-bin` package of this interpreter, then the PATH. Raises
    `FileNotFoundError` with instructions if there is none.
    """
    if chosen := os.environ.get("ARQON_PROGRAM"):
        if found := shutil.which(chosen):
            return os.path.abspath(found)
        raise FileNotFoundError(f"ARQON_PROGRAM is {chosen!r}, which is not an executable file; correct or unset it")
    candidates = []
    with suppress(metadata.PackageNotFoundError):
        candidates = [str(file.locate()) for file in metadata.files("arqonbus-bin") or [] if file.name == "arqon"]
    for candidate in [*candidates, "arqon"]:
        if found := shutil.which(candidate):
            return os.path.abspath(found)
    raise FileNotFoundError(
        f"the arqon binary is not installed: run `{sys.executable} -m pip install ./deploy/wheel` in the ArqonBus "
        "repository, install an arqonbus_bin-*.whl file, or set ARQON_PROGRAM to the path of the binary"
    )


class LocalBus:
    """A local single-node bus on free ports. Its data is deleted at shutdown unless you pass a `data` directory.

    It runs until `close`, the end of a `with` block, or the end of this process, even by SIGKILL. Ctrl-C and a
    notebook's interrupt do not reach it.
    """

    url: str
    token: str
    """An administrator's token."""
    info: dict[str, Any]
    """What `arqon up --json` printed, such as the addresses of the Shield and the console."""

    def __init__(
        self, data: str | os.PathLike[str] | None = None, *, options: Sequence[str | os.PathLike[str]] = ()
    ) -> None:
        """`options` are further arguments for `arqon up`."""
        self.program = find_program()
        self._options = [] if data is None else ["--data", os.path.abspath(os.path.expanduser(data))]
        self._options += [os.fspath(option) for option in options]
        self.start()

    def start(self) -> None:
        """Starts the bus again after `kill` or `close`. With a `data` directory, it keeps its data and ports."""
        require_unix("a local bus")
        if self in _running:
            return
        self._watchdog: subprocess.Popen[bytes] | None = None
        self._errors = tempfile.TemporaryFile()  # noqa: SIM115 (closed by `_release`)
        self._process = subprocess.Popen(
            [self.program, "up", "--nodes", "1", "--json", *self._options],
            env=_copy_environment(),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=self._errors,
            start_new_session=True,
        )
        _running.add(self)
        assert self._process.stdout is not None
        try:
            with self._process.stdout as output:
                self._watchdog = _watch(self._process.pid)
                line = output.readline()
            if not line:
                code = self._process.wait(EXIT_TIMEOUT)
                raise RuntimeError(f"{self.program} up failed to start: exit code {code}: {self._release()}")
            self.info = info = json.loads(line)
            self.url, self.token = info["server"], info["token"]
        except BaseException:
            self.close()
            raise

    def connect(self, *, timeout: float = 30.0) -> BusClient:
        """Returns a new client with the administrator's token. `timeout` is as in `BusClient.connect`."""
        return BusClient.connect(self.url, token=self.token, timeout=timeout)

    @property
    def environment(self) -> dict[str, str]:
        """This process's environment with the bus's address and token, for the `env` of a worker's subprocess."""
        other_bus = {"ARQON_CA", "ARQON_CONTROL", "ARQON_TOKEN_FILE"}
        return {name: value for name, value in _copy_environment().items() if name not in other_bus} | {
            "ARQON_SERVER": self.url,
            "ARQON_TOKEN": self.token,
            "ARQONBUS_URL": self.url,
            "ARQONBUS_TOKEN": self.token,
        }

    def run(self, *arguments: str | os.PathLike[str], input: str = "", timeout: float | None = None) -> str:
        """Runs an `arqon` subcommand against this bus and returns its standard output: `run("topic", "list")`.

        Raises `BusError` with the command's message if it fails, and `subprocess.TimeoutExpired` after `timeout`
        seconds. The standard error of a command that succeeds is passed on.
        """
        done = subprocess.run(
            [self.program, *arguments],
            env=self.environment,
            input=input,
            capture_output=True,
            encoding="utf-8",
            errors="replace",
            timeout=timeout,
            check=False,
        )
        if done.returncode != 0:
            raise BusError(done.stderr.strip() or f"arqon exited with code {done.returncode}", "COMMAND_FAILED")
        sys.stderr.write(done.stderr)
        return done.stdout

    def kill(self) -> None:
        """Kills all processes of the bus immediately, to simulate a machine failure."""
        if self not in _running:
            return
        processes = ProcessTree()
        if self._process.poll() is None:
            processes.add(self._process.pid)
        processes.kill(EXIT_TIMEOUT)
        self._process.wait()
        self._release()

    def close(self) -> None:
        """Stops the bus, if it is running, and waits for that. If it hangs, kills it and raises `TimeoutExpired`."""
        if self not in _running:
            return
        self._process.terminate()
        try:
            self._process.wait(EXIT_TIMEOUT)
        except subprocess.TimeoutExpired:
            self.kill()
            raise
        if errors := self._release():
            logging.getLogger("arqonbus").warning("the local bus reported: %s", errors)

    @property
    def _is_running(self) -> bool:
        return self in _running

    @property
    def _pidfds(self) -> list[int]:
        """For tests. Only on Linux."""
        return [os.pidfd_open(pid) for pid in self.info["pids"]]

    def _release(self) -> str:
        """Cleans up after the bus has exited. Returns the end of its standard error."""
        _running.discard(self)
        if self._watchdog is not None:
            self._watchdog.kill()
            self._watchdog.wait()
        with self._errors as errors:
            errors.seek(max(0, errors.seek(0, os.SEEK_END) - 4096))
            lines = errors.read().decode(errors="replace").splitlines()
        return "\n".join(line for line in lines if "development build" not in line).strip()

    def __repr__(self) -> str:
        return f"<LocalBus {self.url}>"

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        self.close()


def _copy_environment() -> dict[str, str]:
    """While another thread changes the environment, inheriting it can fail with EFAULT, and `copy` with `KeyError`."""
    return {name: value for name in list(os.environ) if (value := os.environ.get(name)) is not None}


def _watch(bus: int) -> subprocess.Popen[bytes]:
    return subprocess.Popen(
        [sys.executable, "-I", "-S", "-c", _WATCHDOG, str(os.getpid()), str(bus)],
        env=_copy_environment(),
        stdin=subprocess.DEVNULL,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        start_new_session=True,
    )


_running: set[LocalBus] = set()
"""The buses that this process started. A forked child must not stop them."""
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_running.clear)


@atexit.register
def _stop_all() -> None:
    if _running:
        # Clients first, so that their buffered events are written.
        close_at_exit()
    for local in list(_running):
        local.close()
