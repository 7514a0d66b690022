"""Releases the consecutive versions of an app as a team's CI would, and records what happens to each."""

import re
import shlex
import subprocess
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass, field, replace
from enum import Enum
from itertools import pairwise

from arqonbus import JobFailed

from .releasing import TIMEOUT, Deployment

EXIT_CODE_REFUSED = 3


class Kind(Enum):
    HARMLESS = "harmless"
    """Goes live."""
    INTENDED = "intended"
    """Is held back, and goes live with the command that the report prints."""
    HOTFIX = "hotfix"
    """Goes live with `--hotfix`, and runs no job for that."""
    REGRESSION = "regression"
    """Never goes live, so the next version does not inherit its changes."""


class Mishap(Enum):
    """What happens to a version's first `arqon app release`."""

    RESTARTED = "it is killed during the replay, and CI runs it again"
    CANCELLED = "it is killed during the replay, and the team moves on"
    OUTAGE = "a service that the tasks read is down"


@dataclass(frozen=True)
class Version:
    kind: Kind
    summary: str
    change: dict[str, object] = field(default_factory=dict)
    """How its code differs from that of the live version."""
    _: KW_ONLY
    intends: tuple[str, ...] = ()
    """Patterns of the values of `--accept` and `--remove` that its author agrees to."""
    before: Callable[["Team"], object] | None = None
    """The live jobs and other events since the last release."""
    mishap: Mishap | None = None

    def agrees_to(self, value):
        return any(re.search(pattern, value) for pattern in self.intends)


@dataclass
class World:
    """What the tasks of all versions share outside the bus."""

    is_down: bool = False
    effects: list[str] = field(default_factory=list)
    """A task with a side effect appends its name."""


@dataclass
class Outcome:
    number: str
    version: Version
    steps: list[str] = field(default_factory=list)
    faults: list[str] = field(default_factory=list)
    transcript: str = ""
    seconds: float = 0.0

    def __str__(self):
        judgement = f"WRONG: {'; '.join(self.faults)}" if self.faults else "right"
        cells = self.number, self.version.kind.value, self.version.summary, ", ".join(self.steps), judgement
        return f"| {' | '.join(cells)} | {self.seconds:.1f} |"


def printed_flags(output):
    """The pairs of flag and value in the last release command of `output` that accepts or removes something."""
    commands = re.findall(r"arqon app release \S+ ([^`\n]*--(?:accept|remove)[^`\n]*)", output)
    words = shlex.split(commands[-1]) if commands else []
    return [(flag, value) for flag, value in pairwise(words) if flag in ("--accept", "--remove")]


class Team:
    """Runs an app. `code` is a dataclass of everything that its versions vary, with `define` and `release_file`."""

    def __init__(self, deployment: Deployment, world: World, code):
        self.deployment, self.world, self.code = deployment, world, code
        self.live = None
        self.outcomes: list[Outcome] = []
        self._run_count = 0
        self._has_run, self._may_run = threading.Event(), threading.Event()
        self._may_run.set()

    def run(self, task, arguments, failure_count=0):
        """Runs a live job for each dict of arguments."""
        jobs = [self.live.tasks[task].submit(**one) for one in arguments]
        success_count = 0
        for job in jobs:
            with suppress(JobFailed):
                job.result(TIMEOUT)
                success_count += 1
        assert len(jobs) - success_count == failure_count

    def follow(self, history):
        """Releases each version. After a wrong outcome it makes the right version live, and goes on."""
        try:
            for number, version in enumerate(history, 1):
                started = time.monotonic()
                self.outcomes.append(outcome := Outcome(str(number), version))
                self._deliver(outcome)
                outcome.seconds = time.monotonic() - started
        finally:
            print("| version | kind | change | commands | outcome | seconds |\n|---|---|---|---|---|---|")
            print(*self.outcomes, sep="\n")
        wrong = [f"{outcome}\n{outcome.transcript}" for outcome in self.outcomes if outcome.faults]
        assert not wrong, "\n".join(wrong)

    def _deliver(self, outcome):
        version = outcome.version
        if version.before:
            version.before(self)
        code = replace(self.code, **version.change)
        self.deployment.write_file(code.release_file())
        app = self._start(outcome.number, code)

        # No live job runs from here on, so each effect comes from a replay.
        self.world.effects.clear()
        if version.kind is Kind.REGRESSION:
            self._try_regression(outcome, app)
            app.stop()
        else:
            self._release_good_version(outcome, app)
            if self.live:
                self.live.stop()
            self.live, self.code = app, code
        if self.world.effects:
            outcome.faults.append(f"a replay ran {', '.join(sorted(set(self.world.effects)))}")

    def _start(self, number, code):
        def define(app):
            @app.around
            def watch(job):
                self._run_count += 1
                self._has_run.set()
                assert self._may_run.wait(TIMEOUT)
                yield

            code.define(app, self.world)

        return self.deployment.start(number, define, replays=None, replay_safe=True)

    def _release_good_version(self, outcome, app):
        version, run_count = outcome.version, self._run_count
        if version.mishap is Mishap.RESTARTED:
            self._interrupt(outcome)
        first = self._release(outcome, [("--hotfix", version.summary)] if version.kind is Kind.HOTFIX else [])
        if version.kind is Kind.HOTFIX and self._run_count > run_count:
            outcome.faults.append("it ran a replay")
        if first.returncode == 0 and version.kind is Kind.INTENDED:
            outcome.faults.append("its change was not noticed")
        if first.returncode != 0:
            self._take_advice(outcome, first.stdout)
        if not self._is_live(outcome.number):
            outcome.faults.append("it is not live")
            self._force(outcome, app)
            assert self._is_live(outcome.number), outcome.transcript

    def _take_advice(self, outcome, output):
        flags = printed_flags(output)
        if unintended := [value for _, value in flags if not outcome.version.agrees_to(value)]:
            outcome.faults.append(f"it is asked to accept {', '.join(unintended)}")
        if flags:
            self._release(outcome, flags)

    def _try_regression(self, outcome, app):
        mishap = outcome.version.mishap
        if mishap is Mishap.CANCELLED:
            self._interrupt(outcome)
        else:
            self.world.is_down = mishap is Mishap.OUTAGE
            last = self._accept_intended_part(outcome)
            if not self._is_live(outcome.number):
                self._promote(outcome, app, is_refused=last.returncode == EXIT_CODE_REFUSED)
            self.world.is_down = False
        if self._is_live(outcome.number):
            outcome.faults.append("it went live")
            self._arqon(outcome, "undo")
        assert self._is_live(self.live.version), outcome.transcript

    def _accept_intended_part(self, outcome):
        """Releases, for as long as the report offers something new that the author agrees to."""
        flags = []
        while True:
            last = self._release(outcome, flags)
            offered = [pair for pair in printed_flags(last.stdout) if pair not in flags]
            agreed = [(flag, value) for flag, value in offered if outcome.version.agrees_to(value)]
            if last.returncode == 0 or not agreed:
                return last
            flags += agreed

    def _promote(self, outcome, app, is_refused):
        """Tries the other command. A refusal must hold even if that command is told to look at no replay."""
        skipped = [task for task in app.tasks.values() if is_refused or not task._options["replay_safe"]]
        flags = [("--without-replay", task.topic) for task in skipped] + self._removals(app)
        exit_code = self._arqon(outcome, "promote", flags).returncode
        assert exit_code != 2, outcome.transcript
        outcome.steps.append(f"promote: {exit_code}")

    def _force(self, outcome, app):
        flags = [("--hotfix", "the gate is wrong"), ("--override", self._name(outcome)), *self._removals(app)]
        self._arqon(outcome, "release", flags)

    def _removals(self, app):
        return [("--remove", task.topic) for name, task in self.live.tasks.items() if name not in app.tasks]

    def _interrupt(self, outcome):
        self._has_run.clear()
        self._may_run.clear()
        with self.deployment.spawn("app", "release", self._name(outcome)) as release:
            while not self._has_run.wait(0.1) and release.poll() is None:
                pass
            release.kill()
        self._may_run.set()
        outcome.steps.append("release: killed" if self._has_run.is_set() else f"release: {release.returncode}")
        if not self._has_run.is_set():
            outcome.faults.append("it replayed nothing")

    def _release(self, outcome, flags):
        done = self._arqon(outcome, "release", flags)
        shown = "".join(f" {flag}" if flag == "--hotfix" else f" {flag} {value}" for flag, value in flags)
        outcome.steps.append(f"release{shown}: {done.returncode}")
        if (done.returncode == 0) != self._is_live(outcome.number):
            outcome.faults.append(f"the exit code {done.returncode} is untrue")
        return done

    def _arqon(self, outcome, subcommand, flags=()):
        """Runs `arqon app SUBCOMMAND`. The result's `stdout` has the messages too."""
        arguments = ["app", subcommand, self._name(outcome), *(word for pair in flags for word in pair)]
        exit_code, output, messages = self.deployment.arqon(*arguments)
        outcome.transcript += f"$ arqon {shlex.join(arguments)}\n{output}{messages}[exit code {exit_code}]\n"
        return subprocess.CompletedProcess(arguments, exit_code, output + messages)

    def _name(self, outcome):
        return f"{self.deployment.name}@{outcome.number}"

    def _is_live(self, number):
        return self.deployment.status(number).get("phase") == "live"
