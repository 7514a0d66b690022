"""The findings of `arqon app release`, and the commands that get past them."""

import shlex
from contextlib import ExitStack, suppress
from itertools import count

import pytest

from arqonbus import JobFailed

from .releasing import TIMEOUT, Deployment

_numbers = count()


@pytest.fixture
def desk(local_bus, tmp_path):
    with ExitStack() as stack:
        yield Deployment(local_bus, f"desk{next(_numbers)}", tmp_path, stack)


def start(desk, version, **tasks):
    def define(app):
        for name, function in tasks.items():
            app.task(name=f"{desk.name}-{name}", retries=0)(function)

    return desk.start(version, define, replay_safe=True)


def go_live(desk, answer, **others):
    app = start(desk, "1", answer=answer, **others)
    assert desk.release("1")[0] == 0
    for job in [app.tasks[f"{desk.name}-answer"].submit(n) for n in range(4)]:
        with suppress(JobFailed):
            job.result(TIMEOUT)


def open_names(desk, document):
    return sorted(it["name"].removeprefix(f"{desk.name}-") for it in document["findings"] if it["state"] == "open")


def follow(desk, document):
    assert document["next"].endswith(f"`{document['command']}`")
    return desk.arqon(*shlex.split(document["command"])[1:], "--wait=0s")


@pytest.mark.full
def test_an_acceptance_covers_one_path_of_one_version(desk):
    def answer(greeting, limit):
        return lambda n: {"greeting": greeting, "refund": n < limit}

    go_live(desk, answer("Hello", 2))
    greeting = f"--accept={desk.name}-answer:result.greeting"
    start(desk, "2", answer=answer("Good day", 3))
    code, document = desk.release("2", greeting)
    assert (code, open_names(desk, document)) == (3, ["answer:result.refund"])

    start(desk, "3", answer=answer("Good day", 2))
    code, output, errors = follow(desk, desk.release("3")[1])
    assert code == 0, errors
    assert f"  {desk.name}-answer: 4\naccepted: {desk.name}-answer:result.greeting\n" in output

    start(desk, "4", answer=answer("Hello", 2))
    desk.write_file('if = "data.jobs >= 4 && data.changed <= 4"')
    code, document = desk.release("4")
    assert (code, open_names(desk, document)) == (3, ["answer:result.greeting"])


def test_a_false_condition_is_a_failure_in_every_report(desk):
    go_live(desk, lambda n: n)
    start(desk, "2", answer=lambda n: n)
    desk.write_file('if = "data.jobs > 4"')
    code, document = desk.release("2", "--junit=report.xml")
    verdicts = document["verdict"], document["reports"][0]["summary"]["verdict"]["decision"]
    assert (code, verdicts, open_names(desk, document)) == (3, ("fail", "fail"), ["answer:condition"])
    assert 'failures="0"' not in (desk.directory / "report.xml").read_text()


@pytest.mark.full
def test_one_command_releases_a_repair_with_a_new_and_a_removed_task(desk):
    go_live(desk, lambda n: n // 0, idle=lambda: 0, old=lambda: 0)
    start(desk, "2", answer=lambda n: n, idle=lambda: 0, new=lambda: 0)
    code, document = desk.release("2")
    assert (code, open_names(desk, document)) == (3, ["answer:repaired", "new:untested"])
    assert sorted(document["coverage"].values()) == [0, 0, 4]
    code, _, errors = follow(desk, document)
    assert (code, desk.status("2")["phase"]) == (0, "live"), errors


@pytest.mark.full
def test_a_hotfix_runs_no_replay_and_needs_an_override_after_a_refusal(desk):
    go_live(desk, lambda n: n)
    runs = []
    start(desk, "2", answer=lambda n: runs.append(n))
    desk.write_file('[canary]\nshare = "10%"')
    assert desk.release("2", "--hotfix=the supplier's down")[0] == 0
    assert (runs, desk.status("1")["phase"], desk.status("2")["verdict"]["outcome"]) == ([], "retired", "hotfix")

    start(desk, "3", answer=lambda n: -1)
    assert desk.release("3")[0] == 3
    code, document = desk.release("3", "--hotfix=it's urgent")
    assert (code, desk.status("2")["phase"]) == (3, "live")
    command = shlex.split(document["next"].split("`")[-2])
    assert command[-4:] == ["--hotfix", "it's urgent", "--override", f"{desk.name}@3"]
    assert desk.arqon(*command[1:], "--wait=0s")[0] == 0


def test_a_task_that_is_no_longer_replay_safe_is_untested(desk):
    def define(app):
        app.task(name=f"{desk.name}-answer")(lambda n: n)
        app.task(name=f"{desk.name}-other", replay_safe=False)(lambda: 1)

    go_live(desk, lambda n: n, other=lambda: 0)
    desk.start("2", define, replay_safe=True)
    code, document = desk.release("2")
    assert (code, open_names(desk, document)) == (1, ["other:untested"])
    assert follow(desk, document)[0] == 0


@pytest.mark.full
def test_an_undo_ends_an_override(desk):
    go_live(desk, lambda n: n)
    start(desk, "2", answer=lambda n: -1)
    name = f"{desk.name}@2"
    assert desk.release("2")[0] == 3
    assert desk.release("2", f"--override={name}")[0] == 0
    assert f"{name} is undone" in desk.local.run("app", "undo", desk.name)
    code, _, errors = desk.arqon("app", "promote", name, f"--without-replay={desk.name}-answer.jobs")
    assert (code, f"{name} was refused" in errors) == (1, True), errors
    assert desk.release("2", "--hotfix=outage")[1]["next"].endswith(f"--override {name}`")
    assert desk.release("2", f"--override={name}")[0] == 0
    desk.local.run("app", "undo", desk.name)
    assert desk.release("2", "--retry", f"--accept={desk.name}-answer:result")[0] == 0


@pytest.mark.full
@pytest.mark.parametrize("was_undone", [False, True])
def test_an_undo_stops_the_release_of_a_version_that_was_live_before(desk, was_undone):
    undone = []

    def undoing(n):
        if undone and n == 0:
            desk.local.run("app", "undo", undone.pop())
        return n

    go_live(desk, undoing)
    start(desk, "2", answer=undoing)
    assert desk.release("2")[0] == 0
    if was_undone:
        desk.local.run("app", "undo", desk.name)
    live, former = "12" if was_undone else "21"
    undone.append(f"{desk.name}@{former}")
    assert (desk.release(former, "--retry")[0], desk.status(live)["phase"], undone) == (3, "live", [])
    assert desk.release(former, "--retry")[0] == 0


@pytest.mark.full
def test_more_jobs_of_another_queue_end_no_refusal(desk):
    go_live(desk, lambda n: n, other=lambda n: n)
    app = start(desk, "2", answer=lambda n: min(n, 2), other=lambda n: n)
    name, answer = f"{desk.name}@2", f"{desk.name}-answer"
    desk.local.run("app", "replay", name)
    assert desk.arqon("app", "promote", name)[0] != 0
    app.tasks[f"{desk.name}-other"].map(range(9), progress=False).results()
    desk.local.run("app", "replay", name, f"--skip={answer}.jobs")
    assert "was refused on 4 jobs" in desk.arqon("app", "promote", name, f"--without-replay={answer}.jobs")[2]
    desk.local.run("app", "promote", name, f"--accept={answer}:result")


@pytest.mark.full
def test_a_smaller_sample_ends_a_refusal_only_if_it_has_all_jobs(desk):
    go_live(desk, lambda n: n)
    wrong = {0}
    start(desk, "2", answer=lambda n: -1 if n in wrong else n)
    assert desk.release("2")[0] == 3
    wrong.clear()
    desk.write_file("sample = 1")
    code, document = desk.release("2", "--retry")
    assert (code, "refused on 4 jobs" in document["reason"]) == (1, True), document
    desk.write_file("")
    desk.local.run("topic", "trim", f"{desk.name}-answer.jobs", "--partition=0", "--before=2", "--yes")
    code, document = desk.release("2", "--retry")
    assert (code, document["coverage"]) == (0, {f"{desk.name}-answer.jobs": 2}), document
