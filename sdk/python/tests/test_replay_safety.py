"""No replay, load test or evaluation runs code again that has not declared `replay_safe`."""

from __future__ import annotations

import subprocess
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from arqonbus import App, BusClient, BusError, Call, Invalid, JobMessage
from arqonbus.testing import LocalBus, evaluate

WAIT = 120


def arqon(local: LocalBus, *arguments: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [local.program, *arguments],
        env=local.environment,
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=WAIT,
        check=False,
    )


def replayed_results(bus: BusClient, name: str) -> list[Any]:
    status = bus.replays.wait(name, timeout=WAIT, progress=False)
    return [result.json() for result in bus.consume(status["results"], stop_at_end=True)]


def mailer(jobs: str, sent: list[str]) -> App:
    app = App()

    @app.task(name=jobs.removesuffix(".jobs"), replays="also")
    def mail(address: str) -> None:
        sent.append(address)

    return app


@pytest.mark.full
def test_an_undeclared_task_runs_again_only_if_effects_are_allowed(
    local_bus: LocalBus, bus: BusClient, jobs: str, tmp_path: Path
) -> None:
    sent: list[str] = []
    name = jobs.removesuffix(".jobs")
    app = mailer(jobs, sent)
    app.bus = bus
    start = ["replay", "start", "--source", jobs, "--operator", f"{name}@1", "--wait"]
    app.start()
    try:
        app.tasks[name].submit("ada").result(WAIT)
        load_test = ["operator", "load-test", f"{name}@1"]
        for command in start, [*start, "--pipeline"], [*start, "--pipeline", "--dry-run"], load_test:
            done = arqon(local_bus, *command)
            assert (done.returncode, f"replay_safe is not declared for {name}," in done.stderr) == (1, True), done
        local_bus.run("eval", "save", str(tmp_path / "set"), "--source", jobs)
        with pytest.raises(BusError, match="replay_safe is not declared"):
            evaluate(tmp_path / "set", mailer(jobs, sent))
        assert sent == ["ada"]
        local_bus.run(*start, "--allow-effects", timeout=WAIT)
        assert sent == ["ada", "ada"]
    finally:
        app.stop()


def test_a_load_test_runs_an_undeclared_task_if_effects_are_allowed(
    local_bus: LocalBus, bus: BusClient, jobs: str, tmp_path: Path
) -> None:
    sent: list[str] = []
    app = mailer(jobs, sent)
    app.bus = bus
    [task] = app.tasks.values()
    (samples := tmp_path / "samples").write_text('{"address": "bob"}')
    load_test = ["operator", "load-test", f"{task.name}@1"]
    app.start()
    try:
        task.submit("ada").result(WAIT)
        assert "with --allow-effects" in arqon(local_bus, *load_test).stderr
        for flags in [], ["--jobs", str(samples), "--samples-only"]:
            done = arqon(local_bus, *load_test, "--allow-effects", *flags)
            assert (done.returncode, "repeats the side effects" in done.stderr) == (0, True), done
    finally:
        app.stop()
    assert sent == ["ada", "ada", "bob"]


def test_a_load_test_of_an_exclusive_queue_allows_no_effects(local_bus: LocalBus, bus: BusClient, jobs: str) -> None:
    rig = f"rig-{jobs}"
    local_bus.run("topic", "create", rig, "--exclusive")
    bus.register_operator(jobs, jobs)
    done = arqon(local_bus, "operator", "load-test", f"{jobs}@1", "--topic", rig, "--allow-effects")
    assert (done.returncode, "never fires hardware" in done.stderr) == (2, True), done


def shop(name: str, ran: list[str]) -> App:
    """A pipeline of two undeclared tasks, with a side call to a third, that ends in a task with effects."""
    app = App(name, version="1")

    @app.task(name=f"{name}-mail", replays="also", replay_safe=False)
    def mail(item: str) -> str:
        ran.append("mail")
        return item

    @app.task(name=f"{name}-audit", replays="also")
    def audit(item: str) -> None:
        ran.append("audit")

    @app.task(name=f"{name}-pack", replays="also")
    def pack(item: str) -> Call[str]:
        ran.append("pack")
        return mail.call(item)

    @app.task(name=f"{name}-order", replays="also")
    def order(item: str) -> Call[str]:
        ran.append("order")
        audit.submit(item)
        return pack.call(item)

    return app


@pytest.mark.full
def test_an_evaluation_with_effects_runs_each_undeclared_step_once(
    local_bus: LocalBus, bus: BusClient, jobs: str, tmp_path: Path
) -> None:
    name = jobs.removesuffix(".jobs")
    app = shop(name, [])
    app.bus = bus
    app.start()
    try:
        app.tasks[f"{name}-order"].submit("tea").result(WAIT)
        local_bus.run("eval", "save", str(tmp_path / "set"), "--source", f"{name}-order.jobs")
        done = arqon(local_bus, "operator", "load-test", f"{name}-order@1", "--allow-effects")
        assert (done.returncode, "needs --step-only" in done.stderr) == (2, True), done
    finally:
        app.stop()
    ran: list[str] = []
    with pytest.raises(BusError, match="with --allow-effects"):
        evaluate(tmp_path / "set", shop(name, ran))
    evaluate(tmp_path / "set", shop(name, ran), allow_effects=True).assert_passed()
    assert ran == ["order", "pack"]


def test_an_app_replay_with_an_undeclared_task_starts_nothing(local_bus: LocalBus, bus: BusClient, jobs: str) -> None:
    name = jobs.removesuffix(".jobs")

    def version(number: str) -> App:
        app = App(name, version=number)
        app.task(name=f"{name}-a", replays="also", replay_safe=True)(lambda: 1)
        app.task(name=f"{name}-b", replays="also")(lambda: 2)
        app.bus = local_bus.connect()
        return app

    with ExitStack() as stack:
        old, new = version("1"), version("2")
        for app in old, new:
            stack.enter_context(app.bus)
            stack.callback(app.stop)
        old.start()
        for task in old.tasks.values():
            task.submit().result(WAIT)
        new.start()
        done = arqon(local_bus, "app", "replay", f"{name}@2")
        assert (done.returncode, "--skip QUEUE" in done.stderr) == (1, True), done
        assert name not in local_bus.run("replay", "list")


def test_the_worker_refuses_a_replay_that_started_before_it(bus: BusClient, jobs: str) -> None:
    sent: list[str] = []
    app = mailer(jobs, sent)
    app.bus = bus
    [task] = app.tasks.values()
    task.submit("ada")
    replay = bus.replays.start(jobs, f"{task.name}@1")
    app.start(replays="only")
    try:
        [result] = replayed_results(bus, replay)
    finally:
        app.stop()
    assert (sent, "replay_safe is not declared" in result["error"]) == ([], True)


@pytest.mark.parametrize("batching", [{}, {"batch_size": 2}])
def test_an_undeclared_handler_gets_no_replayed_job(
    local_bus: LocalBus, bus: BusClient, jobs: str, batching: dict[str, Any]
) -> None:
    seen: list[object] = []
    for _ in range(2):
        bus.submit(jobs, {})
    with local_bus.connect() as candidate:
        candidate.register_operator(jobs, jobs, version="2")
        candidate.subscribe(jobs, lambda _, job: seen.append(job), replays="only", **batching)
        candidate.start()
        results = replayed_results(bus, bus.replays.start(jobs, f"{jobs}@2"))
        candidate.stop()
    assert (seen, ["pass replay_safe=True" in result["error"] for result in results]) == ([], [True, True])


def test_an_undeclared_worker_gets_only_the_jobs_of_a_replay_with_effects(bus: BusClient, jobs: str) -> None:
    job_count = 10
    for _ in range(job_count):
        bus.submit(jobs, {})
    bus.register_operator(jobs, jobs, version="2")
    with bus.worker(jobs, operator_id=jobs, replays="only", parallelism=2) as worker:
        refused = bus.replays.start(jobs, f"{jobs}@2")
        while bus.replays.status(refused)["phase"] != "done":
            assert worker.next(0.1) is None
        errors = [result["error"] for result in replayed_results(bus, refused)]
        assert len(errors) == job_count and all("replay_safe is not declared" in error for error in errors)
        bus.replays.start(jobs, f"{jobs}@2", allow_effects=True)
        job = worker.next(WAIT)
        assert job is not None and job.has_effects


def test_only_a_boolean_is_a_declaration(bus: BusClient, jobs: str) -> None:
    options: dict[str, Any] = {"replay_safe": "false"}
    with pytest.raises(Invalid, match="True or False"):
        bus.subscribe(jobs, lambda _, job: {}, **options)


def test_a_manifest_repeats_effects_only_when_told_to(
    local_bus: LocalBus, bus: BusClient, jobs: str, tmp_path: Path
) -> None:
    sent: list[JobMessage] = []

    def mail(_: BusClient, job: JobMessage) -> object:
        sent.append(job)
        return {}

    with local_bus.connect() as worker:
        worker.register_operator(jobs, jobs)
        worker.subscribe(jobs, mail, replays="also")
        worker.start()
        bus.submit(jobs, {}).result(WAIT)
        name = bus.replays.start(jobs, f"{jobs}@1", allow_effects=True)
        bus.replays.wait(name, timeout=WAIT, progress=False)
        manifest = tmp_path / "manifest.json"
        manifest.write_text(local_bus.run("replay", "diff", name, "--manifest"))
        command = ["replay", "run", str(manifest), "--wait"]
        done = arqon(local_bus, *command)
        assert (done.returncode, "--allow-effects" in done.stderr, len(sent)) == (2, True, 2)
        for flag, count in ("--allow-effects", 3), ("--yes", 4):
            local_bus.run(*command, flag, timeout=WAIT)
            assert len(sent) == count
        worker.stop()


def test_a_load_test_with_effects_needs_an_approval_where_live_jobs_do(cluster_data: Path, tmp_path: Path) -> None:
    config = cluster_data / "node-1.toml"
    config.write_text(config.read_text().replace("[auth]\n", "[auth]\nrequire_approval = true\n"))
    (samples := tmp_path / "samples").write_text('{"address": "bob"}')
    sent: list[str] = []
    app = mailer("mail.jobs", sent)
    with LocalBus(cluster_data) as local, local.connect() as bus:
        app.bus = bus
        app.start()
        try:
            flags = ["--allow-effects", f"--jobs={samples}", "--timeout=20s"]
            done = arqon(local, "operator", "load-test", "mail@1", *flags)
        finally:
            app.stop()
    assert (done.returncode, "only an approved version may have effects" in done.stderr, sent) == (1, True, []), done
