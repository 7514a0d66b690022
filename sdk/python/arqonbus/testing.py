"""A local bus for tests, and `evaluate`, which runs an evaluation set through an app.

    pytest_plugins = ["arqonbus.testing"]  # in conftest.py

This provides the fixtures `local_bus`, a single-node bus shared by all tests, and `bus`, a client connected to it.
They need the `arqon` binary: see `arqonbus.local.find_program`.
"""

import json
import logging
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Literal

import pytest

from .admin.operations import Admin
from .bus.sync import BusClient
from .errors import BusError, Invalid
from .local import EXIT_TIMEOUT, LocalBus
from .tasks.app import App
from .tasks.running import Replays

__all__ = ["EXIT_TIMEOUT", "Evaluation", "LocalBus", "bus", "evaluate", "local_bus"]

File = str | os.PathLike[str]


@pytest.fixture(scope="session")
def local_bus() -> Iterator[LocalBus]:
    """A single-node bus that all tests of the session share."""
    with LocalBus() as local:
        yield local


@pytest.fixture
def bus(local_bus: LocalBus) -> Iterator[BusClient]:
    """A client of `local_bus`. After the test it is closed, and the topics and circuits of the test are deleted.

    With a queue go its jobs, job ids and schedules. What existed before, as from a fixture of wider scope, stays.
    """
    with _restored_afterwards(local_bus), local_bus.connect() as client:
        yield client


@contextmanager
def _restored_afterwards(local: LocalBus) -> Iterator[None]:
    with local.connect() as client:
        earlier_topics, earlier_circuits = _contents(Admin(client._connection, None))
    yield
    # A test of failures may leave it stopped, or restart it on other ports.
    if not local._is_running:
        return
    with local.connect() as client:
        admin = Admin(client._connection, None)
        topics, circuits = _contents(admin)
        for name in circuits - earlier_circuits:
            admin.run("delete_circuit", name=name)
        # A queue needs its results and dead letters, and all of them need their artifacts.
        for topic in sorted(topics, key=lambda topic: (topic["has_artifacts"], topic["class"] != "jobs")):
            if topic not in earlier_topics:
                try:
                    admin.run("delete_topic", name=topic["name"])
                except BusError as problem:
                    logging.getLogger("arqonbus").warning("%s stays after this test: %s", topic["name"], problem)


def _contents(admin: Admin) -> tuple[list[dict[str, Any]], set[str]]:
    """The topics, and the names of the circuits."""
    return admin.run("list_topics"), {circuit["circuit"] for circuit in admin.run("list_circuits")["circuits"]}


@dataclass(frozen=True)
class Evaluation:
    """The result of `evaluate`. It is true only if the verdict is a pass."""

    verdict: Literal["pass", "fail", "inconclusive"]
    summary: dict[str, Any] = field(repr=False)
    """The counts, reasons, differences and score, as `arqon eval run --json` prints them."""
    steps: list[dict[str, Any]] = field(repr=False)
    """For each step: its `topic`, the `action` taken, how many `jobs` ran it, and how many first `diverged` there."""
    report: str = field(repr=False)
    """The report in Markdown."""

    def __bool__(self) -> bool:
        return self.verdict == "pass"

    def assert_passed(self) -> None:
        """Raises `AssertionError` with the report, unless the verdict is a pass."""
        __tracebackhide__ = True
        if not self:
            raise AssertionError(f"the verdict is {self.verdict}\n\n{self.report}")


def evaluate(
    path: File,
    app: App,
    *,
    replays: Replays | None = None,
    baseline: App | None = None,
    labels: Sequence[str] = (),
    recorded: Sequence[str] = (),
    allow_effects: bool = False,
    rules: File | None = None,
    score: str | None = None,
    score_by: str | None = None,
    not_worse_by: float | None = None,
    lower_is_better: bool = False,
    condition: str | None = None,
    accept: Sequence[str] = (),
    html: File | None = None,
    junit: File | None = None,
    markdown: File | None = None,
) -> Evaluation:
    """Runs the evaluation set in the directory `path` through the tasks of `app`, on a temporary bus.

        evaluate("evals/search", app, replays="only").assert_passed()

    The tasks run in this process, so mocks apply. `replays="only"` opts all of them in to replays; without it, each
    needs its own `replays` option. `baseline` is the app of the recorded version, which measures how much results vary.
    `labels` is as in `App.start`, `condition` is `--if`, and the rest are the flags of `arqon eval run`.

    Raises `BusError` if there is no verdict, as for a damaged set.
    """
    _check_apps(app, baseline, replays)
    with ExitStack() as stack:
        report = Path(stack.enter_context(tempfile.TemporaryDirectory()), "report.md")
        report = report if markdown is None else Path(markdown)
        logger = logging.getLogger("arqonbus")
        logger.addFilter(_applies_to_evaluations)
        stack.callback(logger.removeFilter, _applies_to_evaluations)
        local = stack.enter_context(LocalBus())
        for version in [app] if baseline is None else [app, baseline]:
            stack.enter_context(_connected(version, local))
            version.start(labels=labels, replays=replays)
        files = {"token-file": Path(local.info["data"], "token"), "rules": rules}
        files |= {"html": html, "junit": junit, "markdown": report}
        values = {"bus": local.url, "score": score, "score-by": score_by, "not-worse-by": not_worse_by, "if": condition}
        flags = [f"--{name}={os.fspath(file)}" for name, file in files.items() if file is not None]
        flags += [f"--{name}={value}" for name, value in values.items() if value is not None]
        flags += [f"--recorded={step}" for step in ([recorded] if isinstance(recorded, str) else recorded)]
        flags += [f"--accept={name}" for name in ([accept] if isinstance(accept, str) else accept)]
        flags += ["--baseline"] * (baseline is not None) + ["--lower-is-better"] * lower_is_better
        flags += ["--allow-effects"] * allow_effects
        done = subprocess.run(
            [local.program, f"--parent-pid={os.getpid()}", "eval", "run", "--json", *flags, "--", path],
            env=local.environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            encoding="utf-8",
            check=False,
        )
        if not done.stdout:
            raise BusError(done.stderr.strip() or f"arqon exited with code {done.returncode}", "COMMAND_FAILED")
        sys.stderr.write(done.stderr)
        document = json.loads(done.stdout)
        summary = document["summary"]
        return Evaluation(
            summary["verdict"]["decision"], summary, document["about"]["steps"], report.read_text("utf-8")
        )


def _applies_to_evaluations(record: logging.LogRecord) -> bool:
    return "is not promoted, so it takes only replays" not in record.getMessage()


def _check_apps(app: App, baseline: App | None, replays: Replays | None) -> None:
    default = "also" if app.name else "no"
    if all((replays or task._options.get("replays", default)) == "no" for task in app.tasks.values()):
        message = 'no task accepts replays; pass replays="only"'
        raise Invalid(message, "INVALID", field="replays")
    if app._running or (baseline is not None and baseline._running):
        raise Invalid("the app is running on another bus; call its stop() first", "INVALID", field="app")
    for name, old in (baseline.tasks if baseline is not None else {}).items():
        if name in app.tasks and app.tasks[name].version == old.version:
            message = f"baseline: both apps have {name}@{old.version}; give the new code its own version"
            raise Invalid(message, "INVALID", field="baseline")


@contextmanager
def _connected(app: App, local: LocalBus) -> Iterator[None]:
    """Reading `app.bus` would connect to the configured bus, which may be production."""
    before = (app._connect, app._clients, app._queues)
    with local.connect() as client:
        app._connect = local.connect
        app._clients = {}
        app.bus = client
        try:
            yield
        finally:
            try:
                app.stop()
            finally:
                app._connect, app._clients, app._queues = before
