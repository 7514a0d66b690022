"""How the cluster splits jobs for a canary, and when it rolls one back."""

import json
import threading
import time
import uuid
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from typing import Any

import pytest

from arqonbus import BusClient, BusError, JobFailed, Retry
from arqonbus.testing import LocalBus

TIMEOUT = 120
NO_LIMITS = ["--max-extra-failures", "100%", "--max-latency-ratio", "1000000"]
KEYS = [f"key-{number}" for number in range(24)]


def wait_until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.3)


class Trial:
    """Two versions on one queue, with a replay that passes. Version 2 takes live jobs until a canary stops it."""

    def __init__(self, cluster: LocalBus, stack: ExitStack) -> None:
        self.cluster, self.stack, self.name = cluster, stack, f"t{uuid.uuid4().hex[:8]}"
        self.jobs, self.bus = f"{self.name}.jobs", stack.enter_context(cluster.connect())
        self.fault: Callable[[], object] = lambda: None
        self.bus.create_topic(self.jobs, partitions=2)
        self.start_worker("1", cluster.url)
        self.versions(["first"])
        self.new = self.start_worker("2", cluster.info["shield"])
        cluster.run(
            "replay", "start", "--source", self.jobs, "--operator", f"{self.name}@2", "--name", self.name, "--wait"
        )

    def start_worker(self, version: str, url: str) -> BusClient:
        client = self.stack.enter_context(BusClient.connect(url, token=self.cluster.token))
        client.register_operator(self.name, self.name, version=version)
        client.subscribe(
            self.jobs,
            lambda *_: (version == "2" and self.fault()) or {},
            replays="also",
            replay_safe=True,
            labels=[f"v{version}"],
        )
        client.start()
        return client

    def promote(self, *options: str) -> str:
        deadline = time.monotonic() + TIMEOUT
        while True:
            try:
                return self.cluster.run("replay", "promote", self.name, *options)
            except BusError as error:
                # A stalled worker is between two requests.
                if "jobs from" not in str(error) or time.monotonic() > deadline:
                    raise

    def versions(self, keys: list[str], **options: Any) -> list[str | None]:
        jobs = [self.bus.submit(self.jobs, {}, key=key, **options) for key in keys]
        return [cause.operator_version for job in jobs if (cause := job.result(TIMEOUT).cause)]

    def status(self) -> Any:
        return json.loads(self.cluster.run("replay", "status", self.name, "--json"))["canary"]

    def reason(self) -> Any:
        return self.status()["reason"]


@pytest.fixture
def trial(local_bus: LocalBus) -> Iterator[Trial]:
    with ExitStack() as stack:
        yield Trial(local_bus, stack)


@pytest.mark.full
def test_a_key_keeps_its_version_and_its_order_and_a_busy_canary_delays_no_other(trial: Trial) -> None:
    trial.promote("--canary", "30%", "--canary-grace", "1h", "--canary-min-jobs", "9999")
    wait_until(lambda: trial.versions(KEYS) == trial.versions(KEYS))
    chosen = [key for key, version in zip(KEYS, trial.versions(KEYS), strict=True) if version == "2"]
    others = [key for key in KEYS if key not in chosen]
    assert 0 < len(chosen) < len(others)
    assert set(trial.versions(chosen, needs=["v1"])) == {"1"}
    assert set(trial.versions(others, needs=["v2"])) == {"2"}

    released = threading.Event()
    trial.stack.callback(released.set)
    trial.fault = lambda: not released.wait()
    ordered = {key: [trial.bus.submit(trial.jobs, {}, key=key, in_order=True) for _ in range(3)] for key in KEYS}
    assert set(trial.versions(others, in_order=True)) == {"1"}
    with pytest.raises(BusError, match="need v1"):
        trial.promote("--canary", "100%")
    trial.promote("--undo")
    released.set()
    for jobs in ordered.values():
        offsets = [job.result(TIMEOUT).offset for job in jobs]
        assert offsets == sorted(offsets)
    wait_until(lambda: set(trial.versions(chosen)) == {"1"})


@pytest.mark.full
def test_a_failing_canary_is_rolled_back_and_stays_so_until_it_is_retried(trial: Trial) -> None:
    trial.promote("--canary", "50%", "--canary-grace", "1h")
    trial.fault = lambda: {"error": "broken"}
    wait_until(lambda: [trial.bus.submit(trial.jobs, {}) for _ in KEYS] and trial.reason())
    for options in ["--canary", "50%"], ["--canary", "100%"], ["--retire", "1"]:
        with pytest.raises(BusError, match="rolled back: it failed"):
            trial.promote(*options)
    wait_until(lambda: "RollBackCanary" in trial.cluster.run("audit"))
    trial.fault = lambda: None
    trial.promote("--canary", "50%", "--retry", "--canary-grace", "1h", "--canary-min-jobs", "9999")
    trial.promote("--canary", "100%", *NO_LIMITS)
    wait_until(lambda: set(trial.versions(KEYS)) == {"2"})


def test_a_canary_over_a_limit_gets_no_more_jobs_and_routed_jobs_do_not_count(trial: Trial) -> None:
    trial.promote("--canary", "50%", "--canary-grace", "1h", "--canary-min-jobs", "9999")
    trial.fault = lambda: {"error": "broken"}
    with pytest.raises(JobFailed):
        trial.versions(["routed"], needs=["v2"])
    assert "new: 0 jobs" in trial.promote("--canary", "60%")
    wait_until(
        lambda: trial.bus.submit(trial.jobs, {}) and "over a limit: it failed" in trial.promote("--canary", "60%")
    )
    for options in ["--canary", "70%"], ["--canary", "100%"], ["--retire", "1"]:
        with pytest.raises(BusError, match=r"over a limit: it failed \d+ of"):
            trial.promote(*options)
    trial.promote("--canary", "10%")
    trial.promote("--canary", "100%", *NO_LIMITS)
    assert f"{trial.name}@2; {trial.jobs} is served by version 1 again" in trial.promote("--undo")


@pytest.mark.full
def test_the_failures_of_a_third_version_do_not_excuse_a_canary(trial: Trial) -> None:
    trial.promote("--canary", "50%", "--canary-grace", "1h", "--canary-min-jobs", "9999")
    third = trial.stack.enter_context(trial.cluster.connect())
    third.register_operator(operator_id="third", operator_type=trial.name, version="3")
    ran = threading.Event()

    def fail(*_: object) -> dict[str, str]:
        ran.set()
        return {"error": "broken"}

    third.subscribe(trial.jobs, fail)
    third.start()
    while not ran.is_set():
        for job in [trial.bus.submit(trial.jobs, {}) for _ in KEYS]:
            with suppress(JobFailed):
                job.result(TIMEOUT)
    old = json.loads(trial.promote("--canary", "60%", "--json", *NO_LIMITS))["canary"]["old"]
    assert old["failures"] == old["outcomes"]["failed"] == 0

    trial.promote("--undo")
    started = json.loads(trial.promote("--canary", "50%", "--retry", "--retire", "1", "--retire", "3", "--json"))
    assert started["canary"]["old_versions"] == ["1"]
    assert started["canary"]["retires"] == ["1", "3"]


@pytest.mark.full
def test_a_job_that_hangs_on_an_undone_canary_reaches_the_old_version(trial: Trial) -> None:
    trial.promote("--canary", "50%", "--canary-grace", "15s")
    key = KEYS[trial.versions(KEYS).index("2")]
    wait_until(lambda: trial.status()["old"]["jobs"] >= 5)
    started, released = threading.Event(), threading.Event()
    trial.stack.callback(released.set)

    def hang() -> None:
        started.set()
        released.wait()

    trial.fault = hang
    job = trial.bus.submit(trial.jobs, {}, key=key)
    assert started.wait(TIMEOUT)
    trial.promote("--undo")
    assert job.result(2 * TIMEOUT).operator_version == "1"


@pytest.mark.full
@pytest.mark.parametrize("reason", ["it failed", "it hung", "no workers"])
def test_the_old_version_finishes_the_jobs_of_a_bad_canary(trial: Trial, reason: str) -> None:
    def retry() -> None:
        raise Retry(0)

    trial.promote("--canary", "50%", "--canary-grace", "15s")
    released = threading.Event()
    trial.stack.callback(released.set)
    trial.fault = released.wait if reason == "it hung" else retry
    if reason == "no workers":
        trial.new.close()
    assert set(trial.versions(KEYS * 2)) == {"1"}
    wait_until(trial.reason)
    assert reason in trial.reason()


@pytest.mark.full
def test_a_slow_canary_is_rolled_back(trial: Trial) -> None:
    trial.promote("--canary", "50%", "--canary-grace", "1h")
    trial.fault = lambda: time.sleep(2)
    wait_until(lambda: trial.versions(KEYS) and trial.reason())
    assert "p90 run time" in trial.reason()
