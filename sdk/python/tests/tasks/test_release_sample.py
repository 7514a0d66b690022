"""The jobs that a release replays, and what it compares them with."""

import json
import threading
from contextlib import ExitStack
from itertools import count

import pytest

from arqonbus import App, Invalid, Retry, current_job

from .releasing import TIMEOUT, Deployment, wait_until

_numbers = count()


@pytest.fixture
def desk(local_bus, tmp_path):
    with ExitStack() as stack:
        yield Deployment(local_bus, f"desk{next(_numbers)}", tmp_path, stack)


def start(desk, version, function, replays=None, **options):
    """Starts a version with one task, and returns that."""
    name = f"{desk.name}-rate"

    def define(app):
        app.task(name=name, **options)(lambda n: function(n))

    return desk.start(version, define, replays, replay_safe=True).tasks[name]


def go_live(desk, function, numbers, **options):
    task = start(desk, "1", function, **options)
    assert desk.release("1")[0] == 0
    task.map(numbers, progress=False).rows()
    return task


def counts(document):
    [report] = document["reports"]
    return report["summary"]["counts"]


def recording(replayed, function=lambda n: n):
    def run(n):
        if not current_job().has_effects:
            replayed.append(n)
        return function(n)

    return run


@pytest.mark.full
def test_the_jobs_of_earlier_versions_run_on_the_live_one(desk):
    first, second = [], []
    task = go_live(desk, recording(first), range(20))
    start(desk, "2", recording(second))
    assert desk.release("2")[0] == 0
    assert (len(first), len(second)) == (0, 20)
    task.map([1, 2], progress=False).results()
    start(desk, "3", lambda n: min(n, 14))
    code, document = desk.release("3")
    assert (code, counts(document)["equal"], counts(document)["changed"]) == (3, 17, 5)
    assert (len(first), len(second)) == (0, 40)


def test_a_failure_that_has_passed_and_changed_data_do_not_blame_the_new_version(desk):
    prices = dict.fromkeys(range(1, 10), 5)
    go_live(desk, lambda n: prices[n], range(10), retries=0)
    prices |= {0: 5, 1: 6}
    start(desk, "2", lambda n: prices[n], retries=0)
    code, document = desk.release("2")
    assert (code, counts(document)["equal"]) == (0, 10)


@pytest.mark.parametrize("options", [{"replays": "no"}, {"replay_safe": False}])
def test_a_live_version_that_runs_no_replays_is_compared_by_its_own_results(desk, options):
    replayed = []
    go_live(desk, recording(replayed), range(12), **options)
    start(desk, "2", lambda n: min(n, 8))
    code, document = desk.release("2")
    assert (code, counts(document)["changed"], replayed) == (3, 3, [])


@pytest.mark.full
@pytest.mark.parametrize("job_count", [400, pytest.param(10_400, marks=pytest.mark.full)])
def test_a_sample_has_new_old_and_rare_failed_jobs(desk, job_count):
    def rate(n):
        if n == 33:
            raise Retry(0)
        return 1 // (n - 77)

    go_live(desk, rate, range(job_count), retries=0)
    replayed = []
    start(desk, "2", recording(replayed, rate), retries=0)
    desk.write_file("sample = 40")
    assert desk.release("2")[0] == 0
    assert len(set(replayed)) == 40 and {33, 77} <= set(replayed)
    assert {n * 8 // job_count for n in replayed} == set(range(8))
    assert sum(n >= job_count * 0.9 for n in replayed) >= 10


@pytest.mark.full
def test_a_rare_step_is_sampled_through_its_pipelines_and_a_plan_grows_by_what_is_reached(desk):
    def tasks(version):
        def define(app):
            other = app.task(name=f"{desk.name}-other")(lambda n: n)
            if version == "1":
                rare = app.task(name=f"{desk.name}-rare")(lambda n: n)
            else:
                rare = app.task(name=f"{desk.name}-rare")(lambda m: other.call(m))
            app.task(name=f"{desk.name}-route")(lambda n: rare.call(n) if n == 3 else n)

        return define

    first = desk.start("1", tasks("1"), replay_safe=True)
    assert desk.release("1")[0] == 0
    first.tasks[f"{desk.name}-route"].map(range(100), progress=False).results()
    desk.start("2", tasks("2"), replay_safe=True)
    desk.write_file("sample = 8")
    code, document = desk.release("2")
    assert (code, counts(document)["equal"]) == (0, 9)
    assert [step["jobs"] for step in document["reports"][0]["about"]["steps"]] == [9, 1, 1]


def test_an_interrupted_release_does_not_block_the_next_version(desk):
    go_live(desk, lambda n: n, range(3))
    has_started, may_end = threading.Event(), threading.Event()

    def slow(n):
        has_started.set()
        assert may_end.wait(TIMEOUT)

    task = start(desk, "2", slow)
    with desk.spawn("app", "release", f"{desk.name}@2") as interrupted:
        assert has_started.wait(TIMEOUT)
        interrupted.kill()
    may_end.set()
    task.app.stop()
    wait_until(lambda: not any(queue["workers"] for queue in desk.status("2")["queues"]))
    start(desk, "3", lambda n: n)
    assert desk.release("3")[0] == 0
    replays = json.loads(desk.local.run("replay", "list", "--json"))["replays"]
    assert [it["name"] for it in replays if it["name"].startswith(f"{desk.name}-")] == [f"{desk.name}-3-1"]


def test_an_app_that_is_too_large_to_release_does_not_start():
    app = App("large", version="1")
    for number in range(201):
        app.task(name=f"large{number}")(lambda: None)
    with pytest.raises(Invalid, match="201 tasks, the limit of a release is 200"):
        app.start()


@pytest.mark.full
def test_a_baseline_runs_the_jobs_of_earlier_versions_on_the_live_one(desk):
    second = []
    go_live(desk, lambda n: n, range(20))
    start(desk, "2", recording(second))
    assert desk.release("2")[0] == 0
    second.clear()
    desk.write_file("baseline = true")
    start(desk, "3", lambda n: min(n, 14))
    code, document = desk.release("3")
    assert (code, counts(document)["changed"], len(second)) == (3, 5, 40)
    start(desk, "4", lambda n: n)
    assert desk.release("4")[0] == 0


@pytest.mark.full
def test_a_release_does_without_live_workers_that_stop_during_it(desk):
    live = go_live(desk, lambda n: n, range(4))

    def stopping(n):
        if n == 3:
            live.app.stop()
        return min(n, 2)

    start(desk, "2", stopping)
    code, document = desk.release("2")
    assert (code, counts(document)["equal"], counts(document)["changed"]) == (3, 3, 1)


def test_commands_that_are_replay_safe_accept_replays_by_default(desk):
    queue = f"{desk.name}-rate.jobs"
    desk.bus.create_topic(queue)

    def release(version, command):
        flags = [f"--operator={desk.name}-rate@{version}", f"--app={desk.name}", "--replay-safe", f"--exec={command}"]
        worker = desk.stack.enter_context(desk.spawn("work", queue, "--group=g", *flags))
        desk.stack.callback(worker.terminate)
        wait_until(lambda: desk.status(version)["queues"])
        return desk.release(version, f"--queue={queue}")

    assert release("1", "cat")[0] == 0
    desk.bus.submit(queue, {"n": 1}).result(TIMEOUT)
    assert release("2", "cat")[0] == 0
    code, document = release("3", "tr 1 2")
    assert (code, counts(document)["changed"]) == (3, 1)


@pytest.mark.full
def test_the_jobs_on_which_a_version_was_refused_stay_in_its_sample(desk):
    task = go_live(desk, lambda n: n, [0, 1, 2, -1])
    start(desk, "2", abs)
    desk.write_file("sample = 4")
    assert desk.release("2")[0] == 3
    task.map(range(60), progress=False).results()
    code, document = desk.release("2", "--retry")
    assert (code, counts(document)["changed"]) == (3, 1)
