"""Named apps, `arqon app`, and what workers log about their version."""

import json
import re
import subprocess
import threading
import time
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from arqonbus import App, BusError, Call, Invalid, JobFailed, Retry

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

    def deploy(self, version, functions, replays="also", only=(), labels=(), **options):
        app = App(self.name, version=version, replay_safe=True)
        app.bus = self.bus
        for task, function in functions.items():
            app.task(name=f"{self.name}-{task}", **options)(function)
        app.start(*(f"{self.name}-{task}" for task in only), labels=labels, replays=replays)
        self.stack.callback(app.stop)
        wait_until(lambda: self.worker_count(version) == len(only or functions))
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
    kept, changed, removed, added = map(team.queue, ("kept", "changed", "removed", "added"))
    old = team.deploy("1", {"kept": same, "changed": same, "removed": same}, concurrency=7)
    team.run("promote", "1")
    team.deploy("2", {"kept": same, "changed": other, "added": same}, concurrency=9)
    wait_until(lambda: f"arqon app release {team.name}@2" in caplog.text)
    assert {team.served_by("kept"), team.served_by("changed")} == {"1"}

    with pytest.raises(BusError, match=f"(?s)added: it is new.*kept: it has had jobs.*leave {removed} .*app replay"):
        team.run("promote", "2")
    team.run("replay", "2")
    with pytest.raises(BusError, match=f"add --accept {team.name}-added:untested --accept {team.name}-changed:result"):
        team.run("promote", "2", "--remove", removed)
    with pytest.raises(BusError, match="is not a queue of this version"):
        team.run("promote", "2", "--without-replay", "misspelt.jobs")
    flags = ["--remove", removed, "--without-replay", added, "--accept", f"{team.name}-changed:result"]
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


@pytest.mark.full
def test_a_refused_version_stays_refused_until_it_passes_or_is_overridden(team):
    def wrong_from_two(x: int) -> int:
        return min(x, 1)

    def delete_replays():
        for replay in json.loads(team.local.run("replay", "list", "--json"))["replays"]:
            if replay["source"] == queue:
                team.local.run("replay", "delete", replay["name"], "--yes")

    queue, name = team.queue("task"), f"{team.name}@2"
    team.deploy("1", {"task": same})
    team.run("promote", "1")
    for _ in range(3):
        team.served_by("task")
    team.bus.submit(queue, {"x": 2}).result(TIMEOUT)
    team.deploy("2", {"task": wrong_from_two})
    with pytest.raises(BusError, match="1 of 4 jobs"):
        team.run("release", "2")

    delete_replays()
    team.run("replay", "2", "--limit-jobs", "1")
    for flags in [], ["--canary", "50%"], ["--without-replay", queue], ["--hotfix", "outage"]:
        with pytest.raises(BusError, match=f"{name} was refused"):
            team.run("promote", "2", *flags)
    with pytest.raises(BusError, match="the override names"):
        team.run("promote", "2", "--override", f"{team.name}@3")
    assert team.served_by("task") == "1"
    team.run("promote", "2", "--hotfix", "outage", "--override", name)
    assert (team.served_by("task"), team.status("2")["verdict"]["outcome"]) == ("2", "hotfix")


def test_a_first_release_needs_a_worker_on_every_queue_and_a_full_list_of_them(team):
    late, handler = map(team.queue, ("late", "handler"))
    app = team.deploy("1", {"early": same, "late": same}, only=["early"])
    with pytest.raises(BusError, match=f"it has no worker on {late};"):
        team.run("promote", "1")
    assert "passes all checks" in team.run("promote", "1", "--remove", late, "--dry-run")
    with pytest.raises(BusError, match=f"--skip {late}"):
        team.run("replay", "1")
    team.run("replay", "1", "--skip", late)

    app.start(f"{team.name}-late")
    team.bus.create_topic(handler)
    team.bus.register_operator("handler", "handler", app=team.name, version="1")
    team.bus.subscribe(handler, lambda _bus, _job: {})
    team.bus.start()
    wait_until(lambda: team.worker_count("1") == 3)
    with pytest.raises(BusError, match=f"its workers on {handler} do not declare"):
        team.run("promote", "1")
    assert "is live" in team.run("promote", "1", "--queue", handler)


def test_a_release_without_a_replay_needs_workers_with_the_jobs_labels(team):
    queue = team.queue("embed")
    team.deploy("1", {"embed": same}, labels=["big"])
    team.run("promote", "1")
    team.bus.submit(queue, {"x": 1}, needs=["big"]).result(TIMEOUT)
    team.deploy("2", {"embed": same})
    with pytest.raises(BusError, match=f"some jobs of {queue} need big"):
        team.run("promote", "2", "--without-replay", queue)
    team.deploy("3", {"embed": same}, labels=["big"])
    assert "is live" in team.run("promote", "3", "--without-replay", queue)


def test_a_step_that_an_undo_strands_fails_its_pipeline_and_can_be_retried_on_a_fix(team):
    first, added = map(team.queue, ("first", "added"))
    team.deploy("1", {"first": same})
    team.run("promote", "1")

    def undo_and_hand_over(x: int):
        team.run("undo", "2")
        return bad.tasks[f"{team.name}-added"].call(x)

    bad = team.deploy("2", {"first": undo_and_hand_over, "added": same})
    team.run("promote", "2", "--without-replay", first, "--without-replay", added)
    job = bad.tasks[f"{team.name}-first"].submit(1)
    with pytest.raises(BusError, match=f"{team.name}@2 is retired.*arqon dead retry {added}"):
        job.result(TIMEOUT)

    team.deploy("3", {"first": same, "added": other})
    team.run("promote", "3", "--without-replay", first, "--without-replay", added)
    team.local.run("dead", "retry", added, "--yes")
    assert bad.tasks[f"{team.name}-first"].job(job.reference).result(TIMEOUT) == 2


def test_a_replay_names_the_replays_of_retired_versions_that_it_deletes(team):
    def replay(version):
        team.deploy(version, {"task": same})
        command = [team.local.program, "app", "replay", f"{team.name}@{version}", "--json"]
        done = subprocess.run(command, env=team.local.environment, capture_output=True, text=True, check=True)
        return json.loads(done.stdout)["replays"][0]["name"], re.findall("deleting the replay (.+),", done.stderr)

    team.deploy("1", {"task": same})
    team.run("promote", "1")
    team.served_by("task")
    names = {}
    for version in "2", "3":
        names[version], deleted = replay(version)
        assert deleted == []
        team.run("promote", version, "--drain", "0s")
        team.served_by("task")
    assert replay("4")[1] == [names["2"]]
    left = {it["name"] for it in json.loads(team.local.run("replay", "list", "--json"))["replays"]}
    assert left & set(names.values()) == {names["3"]}


def test_a_worker_without_an_app_warns_of_live_jobs_and_its_undo_needs_a_worker(team, jobs, caplog):
    def deploy(version, replays):
        app = App(replay_safe=True)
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

    class Service(BaseHTTPRequestHandler):
        def do_POST(self):
            self.rfile.read(int(self.headers["Content-Length"]))
            team.bus.submit(jobs, {}, headers={"arqonbus-app-version": self.headers["X-Arqon-App-Version"]})
            self.send_response(204)
            self.end_headers()

    tasks = "handler", "command", "batch", "shim"
    for task in tasks:
        team.bus.create_topic(team.queue(task))
    team.bus.register_operator("handler", "handler", app=team.name, version="1")
    team.bus.subscribe(team.queue("handler"), lambda bus, _: bus.submit(jobs, {}) and {})
    team.bus.start()
    command = ["--group", "g", "--pass-token", "--exec", f"echo 1 | '{team.local.program}' publish {jobs}"]
    start("work", team.queue("command"), "--operator", "command@1", "--app", team.name, *command)
    command[-1] += " >&2 && echo {}"
    start("work", team.queue("batch"), "--operator", "batch@1", "--app", team.name, "--batch", "2", *command)
    service = team.stack.enter_context(ThreadingHTTPServer(("127.0.0.1", 0), Service))
    threading.Thread(target=service.serve_forever).start()
    team.stack.callback(service.shutdown)
    keys = {
        "servers": [team.local.url],
        "operator_id": "shim",
        "operator_type": "shim",
        "app": team.name,
        "version": "1",
        "jobs_topic": team.queue("shim"),
        "url": f"http://127.0.0.1:{service.server_port}",
    }
    (tmp_path / "shim.toml").write_text("".join(f"{key} = {json.dumps(value)}\n" for key, value in keys.items()))
    start("operator", "http", "--config", tmp_path / "shim.toml")
    wait_until(lambda: team.worker_count("1") == len(tasks))
    team.run("promote", "1", *(f"--queue={team.queue(task)}" for task in tasks))
    with team.bus.consume(jobs, start="earliest") as children:
        for task in tasks:
            assert team.served_by(task) == "1"
            assert children.next(timeout=TIMEOUT).headers["arqonbus-app-version"] == f"{team.name}@1"


def deploy_join(team, version, **functions):
    """The result of `total` has the versions of its members, and then its own."""

    def part(x: int) -> str:
        return version

    def total(parts: list[str]) -> str:
        return "".join(parts) + version

    app = team.deploy(version, {"part": part, "total": total, **functions}, retry_on=ConnectionError)
    return [app.tasks[f"{team.name}-{task}"] for task in ("part", "total", *functions)]


def without_replays(*tasks):
    return [f"--without-replay={task.topic}" for task in tasks]


@pytest.mark.full
def test_a_join_of_a_client_runs_on_one_version_in_a_canary_and_across_a_promotion(team):
    def submit(name):
        return total.options(job_id=name).join([part.call(x) for x in range(3)]).submit()

    part, total = deploy_join(team, "1")
    team.run("promote", "1")
    flags = without_replays(*deploy_join(team, "2"))
    team.run("promote", "2", "--canary=50%", "--canary-grace=10m", "--canary-min-jobs=1000", *flags)
    joins = [submit(f"join-{index}") for index in range(8)]
    assert {join.result(TIMEOUT) for join in joins} == {"1111", "2222"}
    team.run("undo", "2")

    deploy_join(team, "3")
    team.local.run("queue", "pause", total.topic)
    waiting = submit("before")
    team.run("promote", "3", *flags)
    team.local.run("queue", "resume", total.topic)
    assert (waiting.result(TIMEOUT), submit("after").result(TIMEOUT)) == ("1111", "3333")


@pytest.mark.full
@pytest.mark.parametrize(("is_complete", "is_retried"), [(True, False), (False, False), (False, True)])
def test_an_attempt_on_the_next_version_continues_an_interrupted_handover(team, monkeypatch, is_complete, is_retried):
    submit_join = team.bus.submit_join
    versions = []

    def interrupted(topic, members, **options):
        monkeypatch.undo()
        if is_complete:
            submit_join(topic, members, **options)
        else:
            team.bus.publish_many(topic, members[:2])
        team.run("promote", "2", *without_replays(part, total, first))
        wait_until(lambda: team.status("1")["queues"][0].get("pinned_jobs") is not None)
        raise ValueError if is_retried else BusError("the connection was lost", "UNAVAILABLE", True)

    def first_of(version):
        def start() -> Call[str]:
            versions.append(version)
            return total.join([part.call(x) for x in range(3)])

        return start

    part, total, first = deploy_join(team, "1", first=first_of("1"))
    team.run("promote", "1")
    deploy_join(team, "2", first=first_of("2"))
    team.local.run("queue", "pause", part.topic)
    monkeypatch.setattr(team.bus, "submit_join", interrupted)
    job = first.submit()
    if is_retried:
        wait_until(lambda: job.status().state == "done")
        assert job.retry_pipeline() == 1
    wait_until(lambda: len(job.pipeline().steps) == 2)
    team.local.run("queue", "resume", part.topic)
    assert (job.result(TIMEOUT), versions) == ("1111", ["1", "2"])
    assert len(list(team.bus.list_jobs(part.topic))) == 3


def test_a_retry_names_the_draining_version_and_can_move_to_the_live_one(team, caplog):
    def broken(x: int) -> int:
        raise ValueError if x else Retry(0)

    def fixed(x: int) -> int:
        return x

    def retry(*flags):
        command = [team.local.program, "job", "retry", queue, "--yes", "--json", *flags]
        environment = {"ARQON_SERVER": team.local.url, "ARQON_TOKEN": team.local.token}
        done = subprocess.run(command, env=environment, capture_output=True, text=True, check=True)
        assert json.loads(done.stdout)["count"] == 2
        return done.stderr

    def wait_for_failures():
        for job in jobs:
            with pytest.raises(JobFailed):
                task.job(job.reference).result()
        wait_until(lambda: team.bus.failed_jobs(queue).count == 2)

    queue = team.bus.create_topic(team.queue("step"), attempts_max=1).name
    (task,) = team.deploy("1", {"step": broken}).tasks.values()
    team.run("promote", "1")
    pinned = task.options(headers={"arqonbus-app-version": f"{team.name}@1"})
    # This job keeps the version draining.
    pinned.options(delay=600).submit(9)
    jobs = [pinned.submit(0), pinned.submit(1)]
    wait_for_failures()
    team.deploy("2", {"step": fixed})
    team.run("promote", "2", "--without-replay", queue)
    assert f"2 jobs will run on {team.name}@1, which was replaced and is draining; pass --live" in retry()
    wait_for_failures()
    assert jobs[1].retry_pipeline() == 1 and f"stay on {team.name}@1" in caplog.text
    wait_for_failures()
    assert "draining" not in retry("--live")
    assert [task.job(job.reference).result() for job in jobs] == [0, 1]
    assert not list(team.bus.dead_letters(queue))


def test_a_hotfix_takes_over_running_queued_delayed_and_joined_pipelines(team):
    started, promoted = threading.Event(), threading.Event()

    def slow() -> Call[str]:
        started.set()
        assert promoted.wait(TIMEOUT)
        return part.call(0)

    part, total, first = deploy_join(team, "1", slow=slow)
    team.run("promote", "1")
    team.local.run("queue", "pause", part.topic)
    pinned = {"headers": {"arqonbus-app-version": f"{team.name}@1"}}
    running, queued = first.submit(), part.options(**pinned).submit(0)
    delayed = part.options(delay=1, **pinned).submit(0)
    joined = total.join([part.call(x) for x in range(2)]).submit()
    assert started.wait(TIMEOUT)
    deploy_join(team, "2", slow=slow)
    team.run("promote", "2", "--hotfix", "outage 17")
    promoted.set()
    team.local.run("queue", "resume", part.topic)
    assert [job.result(TIMEOUT) for job in (running, queued, delayed, joined)] == ["2", "2", "2", "222"]
    assert re.search(r"verdict: hotfix \(.*\): outage 17", team.local.run("app", "status", team.name))
    assert '"outage 17"' in team.local.run("audit", "--since", "1h", "--json")


def test_the_undo_of_a_first_version_gives_no_jobs_to_an_unreleased_one(team, caplog):
    team.deploy("1", {"task": same})
    team.run("promote", "1")
    team.deploy("2", {"task": other})
    team.run("undo", "1")
    job = team.bus.submit(team.queue("task"), {"x": 1})
    wait_until(lambda: f"{team.name}@1 is retired" in caplog.text)
    team.deploy("3", {"task": same})
    team.run("promote", "3")
    assert job.result(TIMEOUT).operator_version == "3"


@pytest.mark.full
def test_the_undo_of_an_unpromoted_version_refuses_it_until_an_administrator_overrides_that(team, tmp_path):
    team.deploy("1", {"task": same})
    team.run("promote", "1")
    team.deploy("2", {"task": same})
    assert "is now refused" in team.run("undo", "2")
    assert "1:passed,2:refused" in team.local.run("app", "list")
    unchecked = f"--without-replay={team.queue('task')}"
    for flags in [unchecked], [unchecked, "--canary=10%"], ["--hotfix=outage"]:
        with pytest.raises(BusError, match=f"{team.name}@2 was refused"):
            team.run("promote", "2", *flags)

    grants = [
        f"--permission={it}" for it in (f"admin:{team.name}-task.*", f"read:{team.name}-task.*", "read:operators")
    ]
    key = f"--key={team.local.info['data']}/token.pem"
    token = tmp_path / "token"
    token.write_text(team.local.run("token", key, "--tenant=local", "--subject=ci", *grants))
    override = ["app", "promote", f"{team.name}@2", unchecked, f"--override={team.name}@2"]
    for command in override, ["app", "forget", team.name, "--yes"]:
        with pytest.raises(BusError, match="does not allow admin:operators"):
            team.local.run(*command, "--token-file", token)
    team.local.run(*override)
    assert (team.served_by("task"), team.status("2")["verdict"]["outcome"]) == ("2", "overridden")
