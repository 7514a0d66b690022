"""A draining version of an app, after a restore and without its approval."""

import json
import time
from contextlib import ExitStack
from pathlib import Path

import pytest

from arqonbus import App, BusError, Call
from arqonbus.local import LocalBus

TIMEOUT = 120
TASKS = ("first", "second")
POLICY = Path(__file__).parents[4] / "shield/overseer/tests/policies/storage.tar.gz"
JOB = {"bucket": "notes", "size": 1}
"""The policy allows it."""


@pytest.fixture
def stack():
    with ExitStack() as stack:
        yield stack


def status_when(local, version, holds):
    deadline = time.monotonic() + TIMEOUT
    while True:
        apps = json.loads(local.run("app", "list", "--json"))["apps"]
        if found := [it for app in apps for it in app["versions"] if it["version"] == version and holds(it)]:
            return found[0]
        assert time.monotonic() < deadline, apps
        time.sleep(0.2)


def deploy(stack, local, version, token=None):
    app = App("search", version=version, url=local.url, token=token or local.token, replay_safe=True)
    stack.enter_context(app.bus)

    @app.task
    def second(bucket: str, size: int) -> str:
        return version

    @app.task
    def first(bucket: str, size: int) -> Call[str]:
        return second.call(bucket, size)

    app.start(replays="also")
    stack.callback(app.stop)
    status_when(local, version, lambda it: sum(queue["workers"] > 0 for queue in it["queues"]) == len(TASKS))
    return app


def start_drain(local, deploy_version):
    """Returns a pipeline whose second step waits for version 1, in a paused queue."""
    old = deploy_version("1")
    local.run("app", "promote", "search@1")
    deploy_version("2")
    local.run("queue", "pause", "second.jobs")
    job = old.tasks["first"].submit(**JOB)
    local.run("consume", "first.results", "--from=earliest", "--limit=1", timeout=TIMEOUT)
    local.run("app", "promote", "search@2", "--drain-grace=1h", *(f"--without-replay={task}.jobs" for task in TASKS))
    return job


def test_a_restored_pipeline_finishes_on_its_draining_version(stack, tmp_path):
    with LocalBus() as original, ExitStack() as workers:
        start_drain(original, lambda version: deploy(workers, original, version))
        original.run("cluster", "backup", "--to", tmp_path / "backup")

    options = ["--restore-from", tmp_path / "backup", "--archive", tmp_path / "new"]
    restored = stack.enter_context(LocalBus(options=options))
    new = deploy(stack, restored, "2")
    restored.run("queue", "resume", "second.jobs")
    assert new.tasks["first"].submit(**JOB).result(TIMEOUT) == "2"
    job = new.bus.job_at("first.jobs", 0, 0)
    assert job.pipeline().state == "open"
    deploy(stack, restored, "1")
    assert new.bus.job_at("second.jobs", 0, 0).result(TIMEOUT).operator_version == "1"
    assert job.pipeline().state == "succeeded"
    assert "pipelines have ended" in status_when(restored, "1", lambda it: it["phase"] == "retired")["reason"]


@pytest.mark.full
def test_a_withdrawn_approval_of_one_task_ends_the_drain_of_all(stack, cluster_data, tmp_path):
    config = cluster_data / "node-1.toml"
    config.write_text(config.read_text().replace("[auth]\n", "[auth]\nrequire_approval = true\n"))
    (tmp_path / "samples").write_text(json.dumps(JOB))
    local = stack.enter_context(LocalBus(cluster_data))
    local.run("quota", "set", "--running-jobs=100")
    local.run("overseer", "add", POLICY, "--input=payload")
    for task in TASKS:
        local.run("topic", "create", f"{task}.jobs")
        local.run("overseer", "bind", "storage", f"{task}.jobs")

    def deploy_approved(version):
        claims = ["--tenant=local", "--subject=worker", "--role=admin"]
        claims += [f"--permission=execute:{task}@{version}" for task in TASKS]
        app = deploy(stack, local, version, local.run("token", "--key", cluster_data / "token.pem", *claims).strip())
        for task in TASKS:
            operator = f"{task}@{version}"
            samples = ["--samples-only", "--jobs", tmp_path / "samples"]
            local.run("operator", "load-test", operator, f"--topic={task}.jobs", "--step-only", *samples)
            local.run("operator", "approve", operator, "--stage=production", "--slo-success=50%", "--slo-latency=1h")
        return app

    job = start_drain(local, deploy_approved)
    local.run("operator", "withdraw", "first@1")
    assert "approval of first@1" in status_when(local, "1", lambda it: it["phase"] == "retired")["reason"]
    local.run("queue", "resume", "second.jobs")
    assert job.result(TIMEOUT) == "2"
    with pytest.raises(BusError, match="not approved"):
        local.run("app", "undo", "search@2")
