"""Starts, watches and stops a local cluster and its operators, for the lab and for staging/run."""

import ctypes
import json
import os
import select
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

TIMEOUT_SECONDS = 120
PR_SET_PDEATHSIG = 1
STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)

Json = dict[str, Any]


class LabError(Exception):
    """A step failed. The message says which."""


def report(text: str) -> None:
    print(text, file=sys.stderr, flush=True)


def die_with_parent() -> None:
    ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL)


def on_stop_signals(handler: Callable[..., object]) -> None:
    for number in STOP_SIGNALS:
        # nohup ignores SIGHUP on purpose.
        if number != signal.SIGHUP or signal.getsignal(number) != signal.SIG_IGN:
            signal.signal(number, handler)


class Lab:
    """A cluster and its operators, with their files in `directory`. Stop signals raise KeyboardInterrupt."""

    def __init__(self, program: Path, directory: Path) -> None:
        self.program, self.directory = program, directory
        self.environment = {name: value for name, value in os.environ.items() if not name.startswith("ARQON")}
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        self.console_login = ""
        on_stop_signals(signal.default_int_handler)

    def start(self, name: str, *command: str | Path) -> Json:
        """Starts a process, and returns the document that it prints when it is ready."""
        with (self.directory / f"{name}.log").open("w") as log:
            # In its own session a process does not get the terminal's Ctrl-C, so operators can stop before the cluster.
            process = self.processes[name] = subprocess.Popen(
                command,
                bufsize=0,
                env=self.environment,
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=log,
                start_new_session=True,
                preexec_fn=die_with_parent,  # noqa: PLW1509 (no other thread runs yet)
            )
        assert process.stdout is not None
        output = process.stdout
        document: Json = {}

        def is_ready() -> bool:
            nonlocal document
            if not select.select([output], [], [], 0)[0] or not (line := output.readline()):
                return False
            document = json.loads(line)
            return bool(document.get("ready", True))

        self.wait_until(f"{name} is ready", is_ready)
        return document

    def check_running(self) -> None:
        """Raises an error that names a process that has exited."""
        for name, process in self.processes.items():
            if (code := process.poll()) is None:
                continue
            if code < 0:
                raise LabError(f"{name} was killed by signal {-code}")
            log = (self.directory / f"{name}.log").read_text(errors="replace")
            raise LabError("\n  ".join([f"{name} exited with code {code}", *log.splitlines()[-3:]]))

    def start_operator(self, name: str, config: str, *command: str | Path) -> None:
        file = self.directory / f"{name}.toml"
        file.write_text(config)
        self.start(name, *command, "--config", file)

    def arqon(self, *arguments: str | Path, stdin: str = "") -> str:
        command = [self.program, *arguments]
        ended = subprocess.run(command, env=self.environment, input=stdin, capture_output=True, text=True, check=False)
        if ended.returncode != 0:
            raise LabError(f"arqon {' '.join(map(str, arguments))}: {ended.stderr.strip()}")
        return ended.stdout

    def query(self, *arguments: str) -> Json:
        document: Json = json.loads(self.arqon(*arguments, "--json"))
        return document

    def events(self, topic: str) -> list[Json]:
        lines = self.arqon("consume", topic, "--from", "earliest", "--stop-at-end", "--json")
        return [json.loads(line) for line in lines.splitlines()]

    def wait_until(self, what: str, holds: Callable[[], bool]) -> None:
        """Polls `holds`. Commands may fail meanwhile, because a node is down."""
        deadline, problem = time.monotonic() + TIMEOUT_SECONDS, ""
        while time.monotonic() < deadline:
            self.check_running()
            try:
                if holds():
                    return
            except LabError as error:
                problem = f": {error}"
            time.sleep(0.1)
        raise LabError(f"timed out waiting until {what}{problem}")

    def kill(self) -> None:
        for process in self.processes.values():
            process.kill()

    def stop(self) -> None:
        """Stops the processes in reverse order. Another stop signal kills them."""
        on_stop_signals(lambda *_: self.kill())
        for process in reversed(self.processes.values()):
            process.terminate()
            process.wait()
