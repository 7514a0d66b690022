"""How a pipeline replay runs its steps: handovers, joins, recorded steps, and the faults of its driver and leaders."""

import json
import os
import signal
import subprocess
import threading
import time
from collections import Counter
from contextlib import ExitStack, suppress

import pytest

from arqonbus import App, BusClient, BusError, Call, JobFailed, current_job
from arqonbus.local import find_program

TIMEOUT = 120


def eventually(action):
    """Repeats `action` through outages, until it returns a true value."""
    deadline = time.monotonic() + TIMEOUT
    while time.monotonic() < deadline:
        with suppress(BusError):
            if value := action():
                return value
        time.sleep(0.2)
    return action() or pytest.fail("timed out")


class Pipeline:
    """Version 1 of an app records a history, and version 2 replays it. The replay has the app's name."""

    def __init__(self, url, token, name, stack):
        self.environment = {"ARQON_SERVER": url, "ARQON_TOKEN": token}
        self.name = name
        self.stack = stack
        self.bus = stack.enter_context(BusClient.connect(url, token=token))

    def deploy(self, define, version, replays, only=()):
        """`define(task, version)` declares the tasks, and returns the first."""
        app = App(self.name, version=version, replay_safe=True)
        app.bus = self.bus

        def task(**options):
            return lambda function: app.task(name=f"{self.name}-{function.__name__}", **options)(function)

        self.source = define(task, version)
        names = [f"{self.name}-{it}" for it in only] or list(app.tasks)
        app.start(*names, replays=replays)
        self.stack.callback(app.stop)
        eventually(lambda: self.served(version) >= {f"{it}.jobs" for it in names})
        return app

    def served(self, version):
        versions = [it for it in self.run("app", "status", self.name)["versions"] if it["version"] == version]
        return {queue["topic"] for it in versions for queue in it["queues"] if queue["workers"]}

    def record(self, define, inputs, replays="no"):
        app = self.deploy(define, "1", replays)
        for handle in [self.source.submit(it) for it in inputs]:
            with suppress(JobFailed):
                handle.result(TIMEOUT)
        return app

    def queue(self, task):
        return f"{self.name}-{task}.jobs"

    def spawn(self, *arguments):
        pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        process = subprocess.Popen([find_program(), *arguments], env=self.environment, text=True, **pipes)
        self.stack.enter_context(process)
        self.stack.callback(process.kill)
        return process

    def run(self, *arguments):
        """The command's JSON. A comparison prints it whatever its verdict."""
        output, errors = self.spawn(*arguments, "--json").communicate(timeout=TIMEOUT)
        if not output:
            raise BusError(errors, "COMMAND_FAILED")
        return json.loads(output)

    def start(self, tasks, *flags):
        """Starts a driver that runs `tasks` on version 2."""
        operators = [f"--operator={self.name}-{task}@2" for task in tasks.split()]
        source = ("--source", self.source.topic, "--pipeline")
        return self.spawn("replay", "start", *source, "--name", self.name, *operators, *flags)

    def finish(self, driver):
        _, errors = driver.communicate(timeout=TIMEOUT)
        assert driver.returncode == 0, errors
        return Report(self.name, self.run("replay", "diff", self.name))

    def replay(self, tasks, *flags):
        return self.finish(self.start(tasks, *flags))

    def status(self):
        return self.run("replay", "status", self.name)

    def end_offsets(self):
        topics = [f"{task}.{kind}" for task in self.source.app.tasks for kind in ("jobs", "results")]
        return {topic: self.bus.offset_at(topic, 0, "latest") for topic in topics}


class Report:
    def __init__(self, app, diff):
        counts = diff["summary"]["counts"]
        steps = {it["topic"].removeprefix(f"{app}-").removesuffix(".jobs"): it for it in diff["about"]["steps"]}
        self.counts = {kind: count for kind, count in counts.items() if count and kind != "jobs"}
        self.verdict = diff["summary"]["verdict"]["decision"]
        self.reasons = " ".join(it["message"] for it in diff["summary"]["verdict"]["reasons"])
        self.actions = {task: it["action"] for task, it in steps.items()}
        self.diverged = {task: it["diverged"] for task, it in steps.items() if it["diverged"]}


def wait_for_notice(driver, text):
    watchdog = threading.Timer(TIMEOUT, driver.kill)
    watchdog.start()
    try:
        assert any(text in line for line in driver.stderr)
    finally:
        watchdog.cancel()


@pytest.fixture
def pipeline(local_bus, jobs):
    with ExitStack() as stack:
        yield Pipeline(local_bus.url, local_bus.token, jobs.removesuffix(".jobs"), stack)


def letters(task, version):
    """Counts letters. Version 2 has a harmless change, a harmful one, and a new failure."""

    @task()
    def total(sizes: list[int]) -> int:
        return sum(sizes)

    @task()
    def size(word: str) -> int:
        if word == "never" or (word, version) == ("broken", "2"):
            raise ValueError(word)
        return len(word)

    @task()
    def split(text: str) -> Call[int]:
        words = text.split() if version == "1" else sorted(text.replace("lost", "").split())
        return total.join(size.call(word) for word in words)

    return split


@pytest.mark.full
def test_final_results_are_compared_and_live_topics_stay_unchanged(pipeline):
    pipeline.record(letters, ["a bb", "ccc a", "", "a lost", "a broken", "a never"])
    pipeline.deploy(letters, "2", "only")
    before = pipeline.end_offsets()
    report = pipeline.replay("split size total")
    assert report.counts == {"equal": 3, "changed": 1, "newly_failing": 1, "both_failed": 1}
    assert report.diverged == {"split": 1, "size": 1}
    assert report.verdict == "fail"
    assert pipeline.end_offsets() == before


@pytest.mark.full
def test_a_recursion_with_nested_and_empty_joins_is_one_job(pipeline):
    def define(task, version):
        @task()
        def gather(parts: list[object]) -> object:
            return parts

        @task()
        def visit(node: object) -> object:
            if isinstance(node, list):
                return gather.join(visit.call(child) for child in node)
            return visit.call(node - 10) if node >= 10 else node

        return visit

    pipeline.record(define, [31, [], [[1, 12], [], [[23]], 4]])
    pipeline.deploy(define, "2", "only")
    report = pipeline.replay("visit gather")
    assert (report.counts, report.verdict) == ({"equal": 3}, "pass")


@pytest.mark.full
def test_joins_that_nest_without_end_are_unjudged(pipeline):
    def define(task, version):
        @task()
        def nest(value: object) -> object:
            return value if version == "1" else nest.join([nest.call(value)])

        return nest

    pipeline.record(define, [1])
    pipeline.deploy(define, "2", "only")
    report = pipeline.replay("nest")
    assert (report.counts, report.verdict) == ({"unjudged": 1}, "inconclusive")
    assert "nest more than 64 deep" in report.reasons


@pytest.mark.full
@pytest.mark.parametrize("is_recorded", [False, True])
def test_calls_and_joined_results_may_be_large(pipeline, is_recorded):
    def define(task, version):
        @task()
        def sizes(texts: list[str]) -> list[int]:
            return [len(text) for text in texts]

        @task()
        def echo(text: str) -> str:
            return text

        @task()
        def expand(size: int) -> Call[list[int]]:
            return sizes.join([echo.call("x" * size), echo.call("y" * 100_000)])

        return expand

    pipeline.record(define, [2 << 20])
    pipeline.deploy(define, "2", "only")
    arguments = ["expand sizes", "--recorded", pipeline.queue("echo")] if is_recorded else ["expand echo sizes"]
    assert pipeline.replay(*arguments).counts == {"equal": 1}


def test_a_baseline_runs_all_steps_again_on_the_recorded_versions(pipeline):
    replayed = []

    def define(task, version):
        @task()
        def label(number: int, caller: str) -> dict[str, object]:
            if not current_job().has_effects:
                replayed.append((caller, version))
            return {"number": number, "job": current_job().job_id}

        @task()
        def first(number: int) -> Call[dict[str, object]]:
            return label.call(number, version)

        return first

    pipeline.record(define, range(3), replays="also")
    pipeline.deploy(define, "2", "only")
    assert pipeline.replay("first", "--baseline").counts == {"equal": 3}
    assert Counter(replayed) == {("2", "1"): 3, ("1", "1"): 3}


@pytest.mark.full
@pytest.mark.parametrize("reason", ["not replay_safe", "--recorded"])
def test_a_recorded_step_is_not_run_and_a_changed_input_is_unjudged(pipeline, reason):
    charged = []

    def define(task, version):
        @task()
        def receipt(amount: int) -> str:
            return f"paid {amount}"

        @task(replay_safe=reason == "--recorded")
        def charge(amount: int) -> Call[str]:
            charged.append(amount)
            return receipt.call(amount)

        @task()
        def price(count: int) -> Call[str]:
            return charge.call(25 if (count, version) == (3, "2") else 10 * count)

        return price

    pipeline.record(define, [1, 2, 3], replays="also")
    pipeline.deploy(define, "2", "only", only=["price", "receipt"])
    report = pipeline.replay("price receipt", *([reason, pipeline.queue("charge")] if reason == "--recorded" else []))
    assert report.actions["charge"] == f"recorded results ({reason})"
    assert (report.counts["equal"], report.counts["changed_calls"], report.verdict) == (2, 1, "fail")
    assert "charge` with another `amount`" in report.reasons
    assert sorted(charged) == [10, 20, 30]


class Held:
    """Two steps. In a replay, the second holds negative numbers until it is released."""

    def __init__(self):
        self.replayed = []
        self.is_held = threading.Event()
        self.released = threading.Event()

    def __call__(self, task, version):
        @task(parallelism=16, partitions=2)
        def second(number: int) -> int:
            if not current_job().has_effects:
                self.replayed.append(number)
                if number < 0:
                    self.is_held.set()
                    self.released.wait(TIMEOUT)
            return number

        @task()
        def first(number: int) -> Call[int]:
            return second.call(number)

        return first

    def start(self, pipeline):
        """Returns a driver that has finished four of its six jobs."""
        pipeline.record(self, range(-2, 4))
        pipeline.deploy(self, "2", "only")
        pipeline.stack.callback(self.released.set)
        driver = pipeline.start("first second")
        assert self.is_held.wait(TIMEOUT)
        eventually(lambda: pipeline.status()["jobs"] == 4)
        return driver


@pytest.mark.full
def test_a_step_waits_for_a_worker_that_has_opted_in_and_while_the_replay_is_paused(pipeline):
    steps = Held()
    live = pipeline.record(steps, [1])
    pipeline.deploy(steps, "2", "only")
    driver = pipeline.start("first")
    reason = f"none of its workers accepts replays of {pipeline.queue('second')}"
    wait_for_notice(driver, reason)
    eventually(lambda: reason in str(pipeline.status()))

    pipeline.run("replay", "pause", pipeline.name)
    live.start(replays="also")
    assert pipeline.source.submit(2).result(TIMEOUT) == 2
    eventually(lambda: reason not in str(pipeline.status()))
    assert steps.replayed == []

    pipeline.run("replay", "resume", pipeline.name)
    assert pipeline.finish(driver).counts == {"equal": 1}


@pytest.mark.full
def test_cancelling_stops_the_driver_and_deleting_removes_the_journal(pipeline):
    def journals():
        topics = [it["topic"] for it in pipeline.run("topic", "list")["topics"]]
        return [it for it in topics if it.removeprefix(f"{pipeline.source.name}.replays.").isdigit()]

    driver = Held().start(pipeline)
    pipeline.run("replay", "cancel", pipeline.name)
    assert "was cancelled" in driver.communicate(timeout=TIMEOUT)[1]
    assert driver.returncode == 1
    assert Report(pipeline.name, pipeline.run("replay", "diff", pipeline.name)).verdict == "inconclusive"
    assert len(journals()) == 1
    pipeline.run("replay", "delete", pipeline.name, "--yes")
    assert journals() == []


@pytest.mark.full
def test_the_next_driver_repeats_only_the_unfinished_jobs_of_a_killed_one(pipeline):
    steps = Held()
    driver = steps.start(pipeline)
    eventually(lambda: pipeline.run("replay", "diff", pipeline.name)["summary"]["counts"]["equal"] == 4)
    driver.kill()
    driver.wait()
    steps.released.set()
    report = pipeline.finish(pipeline.spawn("replay", "status", pipeline.name, "--wait"))
    assert (report.counts, report.verdict) == ({"equal": 6}, "pass")
    assert sorted(number for number in steps.replayed if number >= 0) == [0, 1, 2, 3]


@pytest.mark.full
@pytest.mark.parametrize("is_frozen", [False, True])
def test_two_drivers_both_see_the_end_and_each_job_counts_once(pipeline, is_frozen):
    steps = Held()
    first = steps.start(pipeline)
    second = pipeline.spawn("replay", "status", pipeline.name, "--wait")
    wait_for_notice(second, "is run by another client")
    if is_frozen:
        first.send_signal(signal.SIGSTOP)
        eventually(lambda: steps.replayed.count(-1) > 1)
        first.send_signal(signal.SIGCONT)
    steps.released.set()
    for driver in first, second:
        assert pipeline.finish(driver).counts == {"equal": 6}


@pytest.mark.full
@pytest.mark.parametrize("leader_of", ["queue", "metadata"])
def test_a_replay_survives_a_killed_leader(leader_of):
    with ExitStack() as stack:
        up = stack.enter_context(subprocess.Popen([find_program(), "up", "--json"], stdout=subprocess.PIPE))
        stack.callback(up.terminate)
        cluster = json.loads(up.stdout.readline())
        pipeline = Pipeline(cluster["server"], cluster["token"], "failover", stack)
        steps = Held()
        driver = steps.start(pipeline)
        if leader_of == "queue":
            queue = pipeline.queue("second")
            node = eventually(lambda: pipeline.run("topic", "describe", queue)["partitions"][0]["leader_node"])
        else:
            node = eventually(lambda: pipeline.run("cluster", "status")["metadata_leader"])
        os.kill(int(subprocess.check_output(["pgrep", "-P", str(up.pid), "-f", f"node-{node}.toml"])), signal.SIGKILL)
        steps.released.set()
        report = pipeline.finish(driver)
        assert (report.counts, report.verdict) == ({"equal": 6}, "pass")
