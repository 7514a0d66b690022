"""Canaries of a task that hands over: final outcomes and scores."""

import time
import uuid
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from arqonbus import App, BusClient, BusError, Call
from arqonbus.replays import Canary
from arqonbus.testing import LocalBus

TIMEOUT = 120


def wait_until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.3)


class Trial:
    """Two versions hand over to a step that returns 1 / divisor. Version 1 passes 1, and version 2 its input."""

    def __init__(self, cluster: LocalBus, stack: ExitStack) -> None:
        self.name = f"t{uuid.uuid4().hex[:8]}"
        self.bus = stack.enter_context(cluster.connect())
        apps = [App(cluster.url, token=cluster.token) for _ in range(3)]
        for app in apps:
            stack.callback(app.stop)
        self.steps = apps[0]

        @self.steps.task(name=f"step-{self.name}")
        def step(divisor: int) -> float:
            return 1 / divisor

        @apps[1].task(name=self.name, version="1")
        def old(divisor: int) -> Call[float]:
            return step.call(1)

        @apps[2].task(name=self.name, version="2", replays="only")
        def new(divisor: int) -> Call[float]:
            return step.call(divisor)

        for app in apps:
            app.start()
        self.task = old
        old.submit(1).result(TIMEOUT)
        self.replay = self.bus.replays.start(old.topic, f"{self.name}@2")
        self.bus.replays.wait(self.replay, timeout=TIMEOUT)

    def promote(self, share: float, bus: BusClient | None = None, **options: Any) -> None:
        canary = Canary(share, max_latency_ratio=1e6, grace=3_600, **options)

        def is_done() -> bool:
            try:
                (bus or self.bus).replays.promote(self.replay, canary=canary)
            except BusError as error:
                # A stalled worker is between two requests, or the results are still being read.
                if "jobs from" in str(error) or "retry shortly" in str(error):
                    return False
                raise
            return True

        wait_until(is_done)

    def status(self) -> Any:
        return self.bus.replays.canary(self.replay)

    def count(self, name: str) -> Any:
        return (self.status()["new"]["outcomes"] or {}).get(name, 0)


@pytest.fixture
def trial(local_bus: LocalBus) -> Iterator[Trial]:
    with ExitStack() as stack:
        yield Trial(local_bus, stack)


def test_open_pipelines_block_completion_and_their_failures_count_after_a_crash(cluster_data: Path) -> None:
    with LocalBus(cluster_data) as cluster, ExitStack() as stack:
        trial = Trial(cluster, stack)
        trial.promote(0.5)
        trial.steps.stop()
        trial.task.map([0] * 50)
        wait_until(lambda: trial.count("open") >= 18)
        with pytest.raises(BusError, match="still open"):
            trial.promote(1)

        cluster.kill()
        cluster.start()
        trial.steps.start()
        wait_until(lambda: "was rolled back" in cluster.run("replay", "status", trial.replay))
        status = cluster.run("replay", "status", trial.replay)
        assert "steps that they handed over to" in status
        assert "final outcomes: new: 0 succeeded" in status


def test_a_score_on_the_last_step_rolls_back_a_worse_version_and_completes_an_equal_one(trial: Trial) -> None:
    with pytest.raises(BusError, match="only result"):
        trial.promote(0.5, score="result == expected")
    with pytest.raises(BusError, match="starts with --canary-score"):
        trial.promote(0.5, not_worse_by=0.1)
    trial.promote(0.5, score="result")
    with pytest.raises(BusError, match="needs 10 scored results"):
        trial.promote(1)
    with pytest.raises(BusError, match="another score"):
        trial.promote(0.5, score="result > 0")
    trial.task.map([100] * 50).results()
    wait_until(lambda: trial.status()["reason"])
    assert "its mean score is 0.010" in trial.status()["reason"]

    trial.promote(0.5, score="result", retry=True, min_jobs=3)
    trial.task.map([1] * 24).results()
    wait_until(lambda: trial.count("scored") >= 3 and not trial.status()["objection"])
    trial.promote(1, max_extra_failures=1)
    assert trial.status()["new"]["outcomes"]["mean_score"] == 1


def test_a_score_reads_only_what_its_author_may(trial: Trial, local_bus: LocalBus) -> None:
    grants = [f"--permission={verb}:{trial.name}.*" for verb in ("admin", "read", "publish")]
    key = f"--key={local_bus.info['data']}/token.pem"
    token = local_bus.run("token", key, "--tenant=local", "--subject=author", "--permission=read:operators", *grants)
    with BusClient.connect(local_bus.url, token=token.strip()) as author:
        trial.promote(0.5, author, score="result", min_jobs=1)
    trial.task.map([1] * 16).results()
    wait_until(lambda: trial.count("unscored"))
    assert trial.count("scored") == 0
    with pytest.raises(BusError, match="could not be scored"):
        trial.promote(1, max_extra_failures=1)
