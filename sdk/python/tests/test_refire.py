"""No bulk action fires a job again without `refire`."""

from __future__ import annotations

import json
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from itertools import count
from pathlib import Path
from typing import Any
from urllib.error import HTTPError
from urllib.request import ProxyHandler, Request, build_opener

import pytest

from arqonbus import BusClient, BusError, Invalid, PulseRefused
from arqonbus.circuits import Circuits
from arqonbus.testing import LocalBus

TIMEOUT = 30.0

_numbers = count()


class Lab:
    """An exclusive queue, whose gateway does what each job says."""

    def __init__(self, cluster: LocalBus, bus: BusClient, name: str = "") -> None:
        self.cluster, self.bus, self.name = cluster, bus, name or f"refire-{next(_numbers)}"
        self.jobs = f"{self.name}.jobs"
        if not name:
            bus.create_topic(self.jobs, exclusive=True, attempts_max=1)
        bus.register_operator(self.name, self.name)

    def submit(self, *steps: str, **options: Any) -> None:
        for step in steps:
            self.bus.submit(self.jobs, {"do": step, "repeatable": "repeatable" in step}, **options)

    def work(self, job_count: int, group: str = "g") -> list[str]:
        steps = []
        with self.bus.worker(self.jobs, group=group, operator_id=self.name) as worker:
            for _ in range(job_count):
                job = worker.next(TIMEOUT)
                assert job is not None
                steps.append(step := job.event.json()["do"])
                if "fire" in step:
                    with job.fire():
                        pass
                if "die" in step:
                    job.fail("broken")
                else:
                    job.complete({"error": "broken"} if "fail" in step else {})
        return steps

    def drain(self, group: str = "g") -> list[str]:
        """Runs all jobs that the group gets."""
        self.submit("last", priority=-1)
        return list(iter(lambda: self.work(1, group)[0], "last"))

    def arqon(self, *arguments: str | Path) -> Any:
        return json.loads(self.cluster.run(*arguments, "--json"))

    def post(self, path: str, **body: object) -> Any:
        url = f"{self.cluster.info['console_url'].rstrip('/')}/api/v1/queues/{self.jobs}/{path}"
        headers = {"authorization": f"Bearer {self.cluster.token}", "content-type": "application/json"}
        try:
            response = build_opener(ProxyHandler({})).open(Request(url, json.dumps(body).encode(), headers))
        except HTTPError as refusal:
            response = refusal
        with response:
            return json.load(response)

    def circuit(self, edge: str) -> dict[str, Any]:
        edges = [{"name": edge, "from": f"{self.name}.events", "to": self.jobs, "start": "earliest"}]
        return {
            "apiVersion": "arqonbus/v1",
            "kind": "Circuit",
            "metadata": {"name": self.name},
            "spec": {"edges": edges},
        }


@pytest.fixture
def lab(local_bus: LocalBus, bus: BusClient) -> Lab:
    return Lab(local_bus, bus)


def wait_until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.02)


def test_retry_by_filter_leaves_out_every_job_that_had_a_pulse(lab: Lab) -> None:
    fired = ["fire die", "fire fail", "fire fail later", "fire repeatable die"]
    lab.submit("fire fail", "fire die", "fire repeatable die", "fail", "die")
    lab.submit("fire fail later", delay=0.01)
    lab.work(6)
    wait_until(lambda: lab.bus.failed_jobs(lab.jobs, refire=True).count == 6)
    failed = lab.bus.failed_jobs(lab.jobs)
    assert (failed.count, failed.may_have_fired) == (2, 4)
    assert [lab.post("jobs/retry", refire=refire)["matched"] for refire in (False, True)] == [2, 6]
    assert "may have fired" in str(lab.post("jobs/0/0/retry"))

    retried = lab.arqon("job", "retry", lab.jobs, "--yes")
    assert (retried["count"], retried["may_have_fired"]) == (2, 4)
    assert lab.post("jobs/0/0/retry", refire=True)["duplicate"] is False
    assert lab.arqon("job", "retry", lab.jobs, "--yes", "--refire")["count"] == 3
    assert (sorted(lab.work(2)), sorted(lab.drain())) == (["die", "fail"], fired)


def test_dead_letters_that_had_a_pulse_need_refire(lab: Lab) -> None:
    lab.submit(*["fire repeatable die"] * 3, "die")
    lab.work(4)
    wait_until(lambda: len(lab.bus.dead_letters(lab.jobs)) == 4)
    with pytest.raises(Invalid, match=r"refire.*3 of 4"):
        lab.bus.retry_dead_letters(lab.jobs, lab.bus.dead_letters(lab.jobs))
    assert "3 of 4" in str(lab.post("dead-letters", action="retry", until=["0/4"]))
    retried = lab.arqon("dead", "retry", lab.jobs, "--yes")
    assert (retried["count"], retried["may_have_fired"]) == (1, 3)

    first, second, _ = lab.bus.dead_letters(lab.jobs)
    assert lab.bus.retry_dead_letters(lab.jobs, [first], refire=True) == 1
    assert lab.post("dead-letters", action="retry", positions=[f"0/{second.offset}"], refire=True)["changed"] == 1
    assert lab.arqon("dead", "retry", lab.jobs, "--yes", "--refire")["count"] == 1


def test_sweep_reruns_only_points_without_a_pulse(lab: Lab, caplog: pytest.LogCaptureFixture) -> None:
    def run(job_count: int, **options: Any) -> tuple[list[str], int]:
        points = [{"do": step} for step in ("fire", "fire fail", "fire die", "fail")]
        with ThreadPoolExecutor() as threads:
            steps = threads.submit(lab.work, job_count)
            sweep = lab.bus.map(lab.jobs, points, name="scan", **options)
            assert [point.error is None for point in sweep] == [True, False, False, False]
        return sorted(steps.result()), sweep.may_have_fired

    run(4)
    assert run(1) == (["fail"], 2)
    assert "2 jobs that may have fired: left out" in caplog.text
    # Known points are not submitted at all, so it does not matter whether the bus still remembers their ids.
    assert lab.bus.offset_at(lab.jobs, 0, "latest") == 5
    assert run(1, operator_version="other") == (["fail"], 3)
    assert run(3, refire=True) == (["fail", "fire die", "fire fail"], 2)


def test_other_groups_pass_over_finished_jobs(lab: Lab) -> None:
    lab.submit("fire", "fire repeatable", "fail", key="sample", in_order=True)
    lab.submit("fire waiting")
    lab.submit("fire repeatable urgent", priority=1)
    lab.work(4)
    with lab.bus.worker(lab.jobs, group="g") as worker:
        next(iter(worker)).put_back()
    with pytest.raises(PulseRefused, match="another group has finished"):
        lab.work(1, "renamed")
    assert lab.drain("renamed") == ["fire waiting"]
    assert lab.drain() == []
    for group in "g", "renamed":
        lab.arqon("group", "delete", lab.jobs, group, "--yes")
    with pytest.raises(PulseRefused, match="another group has finished"):
        lab.work(1)
    assert lab.drain() == []
    assert lab.bus.offset_at(f"{lab.name}.results", 0, "latest") == 8


def test_topic_restore_expires_the_jobs_that_were_due(lab: Lab, tmp_path: Path) -> None:
    lab.submit("fire", "fire waiting")
    lab.submit("fire tomorrow", delay=86_400)
    lab.work(1)
    lab.arqon("topic", "backup", lab.jobs, "--out", tmp_path / "backup")
    for flags, expected in ([], []), (["--refire"], ["fire", "fire waiting"]):
        lab.jobs = f"{lab.name}-{len(flags)}.jobs"
        assert lab.arqon("topic", "restore", tmp_path / "backup", "--as", lab.jobs, *flags)["may_have_fired"] == 2
        lab.bus.resume_queue(lab.jobs)
        assert lab.drain() == expected
        assert lab.bus.job_at(lab.jobs, 0, 2).status().state == "scheduled"


def test_renamed_edge_needs_refire(lab: Lab, tmp_path: Path) -> None:
    lab.bus.create_topic(f"{lab.name}.events")
    lab.bus.publish(f"{lab.name}.events", {"do": "fire"})
    Circuits(lab.bus).apply(lab.circuit("old"))
    lab.work(1)
    (file := tmp_path / "circuit.yaml").write_text(json.dumps(lab.circuit("new")))
    with pytest.raises(BusError, match="up to 1 past"):
        Circuits(lab.bus).apply(file)
    for command in ["circuit", "apply"], ["apply"]:
        with pytest.raises(BusError, match="--refire"):
            lab.arqon(*command, "-f", file)
    with pytest.raises(BusError, match="sends all events .* again.*confirm=True"):
        Circuits(lab.bus).apply(file, refire=True)
    lab.arqon("apply", "-f", file, "--refire", "--yes")
    assert lab.work(1) == ["fire"]
    with pytest.raises(BusError, match="--refire"):
        lab.arqon("circuit", "rollback", lab.name, "--to", "1")


@pytest.mark.full
def test_cluster_restore_opens_a_pulse_and_fires_nothing_old(tmp_path: Path) -> None:
    with LocalBus() as cluster, cluster.connect() as bus:
        lab = Lab(cluster, bus)
        bus.create_topic(f"{lab.name}.events")
        Circuits(bus).apply(lab.circuit("feed"))
        bus.publish(f"{lab.name}.events", {"do": "fire repeatable", "repeatable": True})
        lab.work(1)
        lab.submit("fire waiting")
        cluster.run("cluster", "backup", "--to", tmp_path / "backup")
    restored = LocalBus(options=["--restore-from", tmp_path / "backup", "--archive", tmp_path / "new"])
    with restored, restored.connect() as bus:
        lab = Lab(restored, bus, lab.name)
        assert len(lab.arqon("queue", "budget", lab.jobs)["open_pulses"]) == 1
        wait_until(lambda: bus.failed_jobs(lab.jobs).may_have_fired == 1)
        bus.publish(f"{lab.name}.events", {"do": "fire upstream"})
        wait_until(lambda: Circuits(bus).describe(lab.name)["edges"][0]["state"] == "stopped")
        with pytest.raises(BusError, match="--refire"):
            Circuits(bus).resume(lab.name)
        Circuits(bus).resume(lab.name, start="latest")
        lab.arqon("queue", "acknowledge", lab.jobs, "--reason", "checked")
        assert lab.arqon("queue", "budget", lab.jobs)["open_pulses"] == []
        bus.resume_queue(lab.jobs)
        with pytest.raises(PulseRefused, match="another group has finished"):
            lab.work(1, "new")
        assert lab.drain("new") == []
