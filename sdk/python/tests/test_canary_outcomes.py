"""Canaries, version reports and load tests of a task that hands over: final outcomes and scores."""

import json
import time
import urllib.request
import uuid
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from functools import partial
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
        apps = [App(cluster.url, token=cluster.token, replay_safe=True) for _ in range(3)]
        for app in apps:
            stack.callback(app.stop)
        self.steps = apps[0]
        self.old = apps[1]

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


@pytest.mark.full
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
        assert "jobs that they handed over to" in status
        assert "final outcomes: new: 0 succeeded" in status


def test_cancelled_pipelines_are_unknown_and_block_completion(trial: Trial) -> None:
    trial.promote(0.999999, min_jobs=1)
    trial.steps.stop()
    trial.old.stop()
    call = trial.task.submit(1)
    wait_until(lambda: trial.count("open"))
    call.cancel_pipeline()
    wait_until(lambda: not trial.count("open"))
    assert [trial.count(name) for name in ("succeeded", "failed", "unknown")] == [0, 0, 1]
    with pytest.raises(BusError, match="1 to unknown ones"):
        trial.promote(1)


def test_a_version_report_judges_its_slo_by_final_outcomes(trial: Trial, local_bus: LocalBus) -> None:
    name = f"{trial.name}@2"
    describe = ("operator", "describe", name, "--topic", trial.task.topic)

    def expect(state: str, **outcomes: int) -> None:
        def is_reported() -> bool:
            [report] = json.loads(local_bus.run(*describe, "--json"))["versions"]
            if {key: count for key, count in report["outcomes"].items() if count} != outcomes:
                return False
            assert (report["errors"], report["slo_state"], report["final_slo_state"]) == (0, "met", state)
            return True

        wait_until(is_reported)

    local_bus.run("operator", "approve", name, "--stage", "staging", "--slo-success", "99%")
    trial.bus.replays.promote(trial.replay, retire=["1"])
    trial.old.stop()
    trial.task.submit(1).result(TIMEOUT)
    expect("met", succeeded=1)
    trial.steps.stop()
    trial.task.submit(0)
    expect("unknown", succeeded=1, open=1)
    trial.steps.start()
    expect("violated", succeeded=1, failed=1)
    assert "violated (success)" in local_bus.run(*describe)

    with urllib.request.urlopen(f"{local_bus.info['console']}/metrics", timeout=TIMEOUT) as response:
        labels = f'tenant="local",operator_type="{trial.name}",version="2",kind="live"'
        assert f"arqon_operator_version_handovers_total{{{labels}}} 2\n" in response.read().decode()


def test_the_load_test_of_an_app_passes_with_handovers_only_for_its_own_step(local_bus: LocalBus) -> None:
    name = f"t{uuid.uuid4().hex[:8]}"
    app = App(name, version="1", url=local_bus.url, token=local_bus.token, replay_safe=True)

    @app.task(name=f"step-{name}")
    def step() -> int:
        return 1

    @app.task(name=name)
    def first() -> Call[int]:
        return step.call()

    load_test = ("operator", "load-test", f"{name}@1", "--worker-timeout", "2m")
    with ExitStack() as stack:
        stack.callback(app.stop)
        app.start(replays="also")
        first.submit().result(TIMEOUT)
        with pytest.raises(BusError, match=r"outcome is unknown.*--step-only"):
            local_bus.run(*load_test)
        assert "load test" not in local_bus.run("operator", "describe", name, "--topic", first.topic)
        assert "1 handed over (final outcome unknown)" in local_bus.run(*load_test, "--step-only")


def test_the_handovers_of_a_load_test_confirm_no_slo(trial: Trial, local_bus: LocalBus, tmp_path: Path) -> None:
    name = f"{trial.name}@2"
    approve = ("operator", "approve", name, "--stage", "staging", "--slo-success", "1%")
    local_bus.run(*approve)
    record = json.loads(local_bus.run("operator", "load-test", name, "--worker-timeout", "2m", "--json"))
    assert [record["load_test"][key] for key in ("jobs", "errors", "handovers")] == [1, 0, 1]
    assert [record["slo_evidence"][key]["sufficient"] for key in ("success", "final_success")] == [True, False]

    local_bus.run("export", str(tmp_path), "--only", f"operator/{name}")
    local_bus.run("operator", "withdraw", name, "--forget")
    local_bus.run("apply", "-f", str(tmp_path))
    assert "it is unknown whether 1% succeed" in local_bus.run(*approve)


@pytest.mark.full
def test_an_app_canary_needs_jobs_to_complete_and_workers_for_an_added_task(local_bus: LocalBus) -> None:
    name = f"t{uuid.uuid4().hex[:8]}"

    def start(stack: ExitStack, version: str, task: str) -> App:
        app = App(name, version=version, url=local_bus.url, token=local_bus.token, replay_safe=True)
        stack.callback(app.stop)

        @app.task(name=task)
        def run() -> int:
            return 1

        app.start()
        return app

    def promote(version: str, *options: str) -> bool:
        try:
            local_bus.run("app", "promote", f"{name}@{version}", *options)
        except BusError as error:
            # Workers may not have registered yet, or be between two requests.
            if "it is unknown whether " + name in str(error) or time.monotonic() > deadline:
                raise
            return False
        return True

    def status() -> str:
        return local_bus.run("app", "status", name)

    deadline = time.monotonic() + TIMEOUT
    canary = ("--canary", "99.9999%", "--canary-grace", "1h", "--without-replay", f"{name}.jobs")
    with ExitStack() as stack:
        bus = start(stack, "1", name).bus
        wait_until(lambda: promote("1"))
        start(stack, "2", name)
        wait_until(lambda: promote("2", *canary))
        for options in [], ["--canary", "100%"]:
            with pytest.raises(BusError, match="has run 0 jobs on its busiest queue, and needs 10"):
                wait_until(partial(promote, "2", *options))
        for _ in range(3):
            wait_until(lambda: bus.submit(f"{name}.jobs", {}).result(TIMEOUT).operator_version == "2")
        wait_until(lambda: "new: 3 jobs" in status())
        wait_until(lambda: promote("2", "--canary", "100%", "--canary-min-jobs", "3", "--max-latency-ratio", "1e6"))

        start(stack, "3", name)
        added = start(stack, "3", f"added-{name}")
        wait_until(lambda: promote("3", *canary, "--without-replay", f"added-{name}.jobs"))
        added.stop()
        wait_until(lambda: promote("3", "--canary", "50%", "--canary-grace", "5s"))
        wait_until(lambda: "it had no workers" in status())


@pytest.mark.full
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
