"""Named apps, `arqon app`, and what workers log about their version."""

import json
import socket
import subprocess
import time
from contextlib import ExitStack

import pytest

from arqonbus import App, BusError, Invalid

TIMEOUT = 120


def wait_until(condition):
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.2)


class Team:
    """Deploys and releases the versions of one app."""

    def __init__(self, local, name, stack):
        self.local = local
        self.name = name
        self.stack = stack
        self.bus = stack.enter_context(local.connect())

    def deploy(self, version, functions, replays="also", **options):
        app = App(self.name, version=version)
        app.bus = self.bus
        for task, function in functions.items():
            app.task(name=f"{self.name}-{task}", **options)(function)
        app.start(replays=replays)
        self.stack.callback(app.stop)
        wait_until(lambda: self.worker_count(version) == len(functions))
        return app

    def queue(self, task):
        return f"{self.name}-{task}.jobs"

    def run(self, command, version, *flags):
        return self.local.run("app", command, f"{self.name}@{version}", *flags)

    def status(self, version):
        apps = json.loads(self.local.run("app", "list", "--json"))["apps"]
        versions = (it for app in apps if app["name"] == self.name for it in app["versions"])
        return next((it for it in versions if it["version"] == version), {"queues": []})

    def worker_count(self, version):
        return sum(queue["workers"] for queue in self.status(version)["queues"])

    def served_by(self, task):
        return self.bus.submit(self.queue(task), {"x": 1}).result(TIMEOUT).operator_version


@pytest.fixture
def team(local_bus, jobs):
    with ExitStack() as stack:
        yield Team(local_bus, jobs.removesuffix(".jobs"), stack)


def same(x: int) -> int:
    return x


def other(x: int) -> int:
    return x + 1


def test_the_first_argument_is_a_name_only_with_a_version(local_bus):
    url = local_bus.url
    token = local_bus.token
    named = App("search", version="abc", url=url, token=token)
    for app in App(url, token=token), App([url], token=token), App(url=url, token=token), named:
        app.bus.close()
        expected = ("search", "abc", "abc") if app is named else (None, None, "1")
        assert (app.name, app.version, app.task(same).version) == expected
    for mistake, message in [
        (lambda: App(url, version="1"), "name is"),
        (lambda: App(version="1"), "name is None"),
        (lambda: App("search", version="abc\n"), "without spaces"),
        (lambda: App("search").bus, "also pass version="),
        (lambda: named.task(version="2")(other), "remove version="),
    ]:
        with pytest.raises(Invalid, match=message):
            mistake()


def test_a_release_checks_every_queue_and_an_undo_names_those_without_workers(team, caplog):
    kept, changed, removed = map(team.queue, ("kept", "changed", "removed"))
    old = team.deploy("1", {"kept": same, "changed": same, "removed": same}, concurrency=7)
    team.run("promote", "1")
    team.deploy("2", {"kept": same, "changed": other, "added": same}, concurrency=9)
    wait_until(lambda: f"arqon app promote {team.name}@2" in caplog.text)
    assert {team.served_by("kept"), team.served_by("changed")} == {"1"}

    with pytest.raises(BusError, match=f"{changed}: it has no replay.*{kept}: it has no replay.*leave {removed} "):
        team.run("promote", "2")
    team.run("replay", "2")
    with pytest.raises(BusError, match=f"--if '{changed}:data.changed <= 1'"):
        team.run("promote", "2", "--remove", removed)
    with pytest.raises(BusError, match="is not a queue of this version"):
        team.run("promote", "2", "--without-replay", "misspelt.jobs")
    flags = ["--remove", removed, "--if", f"{changed}:data.changed <= 1"]
    assert "passes all checks" in team.run("promote", "2", *flags, "--dry-run")
    assert (team.served_by("kept"), team.bus.queue_settings(kept).concurrency) == ("1", 7)

    assert json.loads(team.run("promote", "2", *flags, "--json"))["unserved"] == [removed]
    assert "nothing changed" in team.run("promote", "2", *flags)
    wait_until(lambda: team.status("1")["can_stop"] and team.bus.queue_settings(kept).concurrency == 9)
    assert {team.served_by(task) for task in ("kept", "changed", "added")} == {"2"}
    wait_until(lambda: f"arqon app undo {team.name}" in caplog.text)
    old.stop(f"{team.name}-changed")
    wait_until(lambda: team.worker_count("1") == 2)
    assert f"has no worker on {changed}," in team.run("undo", "2")
    wait_until(lambda: team.bus.queue_settings(kept).concurrency == 7)
    assert caplog.text.count(f"{kept}: {team.name}@2 is not promoted") == 1

    # The result of the undone version is no reference for the next one.
    team.deploy("3", {"changed": same})
    team.run("replay", "3")
    team.run("promote", "3", "--remove", kept, "--remove", removed)


def test_a_worker_without_an_app_warns_of_live_jobs_and_its_undo_needs_a_worker(team, jobs, caplog):
    def deploy(version, replays):
        app = App()
        app.bus = team.bus
        app.task(name=team.name, version=version)(same)
        app.start(replays=replays)
        team.stack.callback(app.stop)
        return app

    old = deploy("1", "no")
    team.bus.submit(jobs, {"x": 1}).result(TIMEOUT)
    deploy("2", "only")
    team.local.run("replay", "start", "--source", jobs, "--operator", f"{team.name}@2", "--name", team.name, "--wait")
    assert "takes live jobs" not in caplog.text
    team.local.run("replay", "promote", team.name, "--retire", "1")
    wait_until(lambda: f"takes live jobs from {jobs} although" in caplog.text and "@1 is retired" in caplog.text)
    old.stop()
    assert "has no worker of version 1" in team.local.run("replay", "promote", team.name, "--undo")


def test_handlers_commands_and_shims_join_an_app_and_pin_the_jobs_that_they_submit(team, jobs, tmp_path):
    def start(*arguments):
        process = subprocess.Popen([team.local.program, *arguments], env=team.local.environment)
        team.stack.enter_context(process)
        team.stack.callback(process.terminate)

    for task in "handler", "command", "shim":
        team.bus.create_topic(team.queue(task))
    team.bus.register_operator("handler", "handler", app=team.name, version="1")
    team.bus.subscribe(team.queue("handler"), lambda bus, _: bus.submit(jobs, {}) and {})
    team.bus.start()
    command = ["--group", "g", "--pass-token", "--exec", f"echo 1 | '{team.local.program}' publish {jobs}"]
    start("work", team.queue("command"), "--operator", "command@1", "--app", team.name, *command)
    service = team.stack.enter_context(socket.create_server(("127.0.0.1", 0)))
    keys = {
        "servers": [team.local.url],
        "operator_id": "shim",
        "operator_type": "shim",
        "app": team.name,
        "version": "1",
        "jobs_topic": team.queue("shim"),
        "url": f"http://127.0.0.1:{service.getsockname()[1]}",
    }
    (tmp_path / "shim.toml").write_text("".join(f"{key} = {json.dumps(value)}\n" for key, value in keys.items()))
    start("operator", "http", "--config", tmp_path / "shim.toml")
    wait_until(lambda: team.worker_count("1") == 3)
    team.run("promote", "1")
    with team.bus.consume(jobs, start="earliest") as children:
        for task in "handler", "command":
            assert team.served_by(task) == "1"
            assert children.next(timeout=TIMEOUT).headers["arqonbus-app-version"] == f"{team.name}@1"
