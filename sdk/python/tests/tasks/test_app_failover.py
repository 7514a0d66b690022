"""A three-step app goes through a good release, a bad canary and an undo, and a leader is killed during each."""

import json
import math
import os
import signal
import subprocess
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from datetime import UTC, datetime
from itertools import count, pairwise

import pytest

from arqonbus import App, BusError, Call, JobFailed, current_job
from arqonbus.local import find_program

TIMEOUT = 180
STEPS = ("parse", "embed", "rank")
HELD_COUNT = 4
CANARY = ("--canary", "50%", "--canary-grace", "1h", "--max-latency-ratio", "1000000")


def eventually(action):
    """Repeats `action` through outages, until it returns a true value."""
    deadline = time.monotonic() + TIMEOUT
    while time.monotonic() < deadline:
        with suppress(BusError):
            if value := action():
                return value
        time.sleep(0.3)
    return action() or pytest.fail("timed out")


class Cluster:
    """Three nodes. `arqon up` restarts one that is killed."""

    def __init__(self, stack):
        self.up = stack.enter_context(subprocess.Popen([find_program(), "up", "--json"], stdout=subprocess.PIPE))
        stack.callback(self.up.terminate)
        self.info = json.loads(self.up.stdout.readline())

    def run(self, *arguments):
        environment = {"ARQON_SERVER": self.info["server"], "ARQON_TOKEN": self.info["token"]}
        command = [find_program(), *arguments, "--json"]
        done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=TIMEOUT, check=False)
        if done.returncode:
            raise BusError(done.stderr, "COMMAND_FAILED")
        return json.loads(done.stdout)

    def app(self, *arguments):
        return eventually(lambda: self.run("app", *arguments))

    def version(self, version):
        return next((it for it in self.app("status", "search")["versions"] if it["version"] == version), {})

    def kill_leader(self, topic=None):
        """Kills the leader of `topic`, or of the metadata."""
        if topic:
            node = eventually(lambda: self.run("topic", "describe", topic)["partitions"][0]["leader_node"])
        else:
            node = eventually(lambda: self.run("cluster", "status")["metadata_leader"])
        pid = subprocess.check_output(["pgrep", "-P", str(self.up.pid), "-f", f"node-{node}.toml"])
        os.kill(int(pid), signal.SIGKILL)


class Search:
    """The app. Version 3 passes its replays, and fails live jobs in the last step."""

    def __init__(self, cluster, stack):
        self.cluster = cluster
        self.stack = stack
        self.handles = {}
        self.numbers = count(1)
        self.is_held = threading.Semaphore(0)
        self.may_continue = threading.Event()
        self.client = self.define("client")

    def define(self, version):
        info = self.cluster.info
        app = App("search", version=version, url=info["server"], token=info["token"], replay_safe=True)
        self.stack.enter_context(app.bus)

        @app.task
        def rank(number: int) -> int:
            if version == "3" and current_job().has_effects:
                raise ValueError("a bad release")
            return number

        @app.task(parallelism=2 * HELD_COUNT)
        def embed(number: int) -> Call[int]:
            if number < 0 and not self.may_continue.is_set():
                self.is_held.release()
                self.may_continue.wait()
            return rank.call(number)

        @app.task
        def parse(number: int) -> Call[int]:
            return embed.call(number)

        return app

    def deploy(self, version, *replay_options):
        app = self.define(version)
        app.start(replays="also")
        self.stack.callback(app.stop)
        eventually(lambda: len(self.cluster.version(version).get("queues", ())) == len(STEPS))
        self.cluster.app("replay", f"search@{version}", "--limit-jobs", "5", *replay_options)

    def submit(self, sign=1):
        number = sign * next(self.numbers)
        self.handles[number] = eventually(
            lambda: self.client.tasks["parse"].options(job_id=f"n{number}").submit(number)
        )
        return self.handles[number]

    @contextmanager
    def traffic(self):
        """Starts pipelines throughout the block, and then waits for all of them."""
        has_ended = threading.Event()

        def submit():
            while not has_ended.wait(0.3):
                self.submit()

        with ThreadPoolExecutor() as pool:
            submitting = pool.submit(submit)
            try:
                yield
            finally:
                has_ended.set()
            submitting.result()
        for number, handle in self.handles.items():
            with suppress(JobFailed):
                assert handle.result(TIMEOUT) == number

    @contextmanager
    def open_pipelines(self):
        """Keeps some pipelines in their second step throughout the block."""
        self.may_continue.clear()
        self.is_held = threading.Semaphore(0)
        try:
            for _ in range(HELD_COUNT):
                self.submit(-1)
                assert self.is_held.acquire(timeout=TIMEOUT)
            yield
        finally:
            self.may_continue.set()

    def results(self, step):
        """The result of this step in each pipeline. Each must have exactly one job and one result."""
        with self.client.bus.consume(f"{step}.jobs", start="earliest", stop_at_end=True) as jobs:
            numbers = {job.offset: job.json()["number"] for job in jobs}
        with self.client.bus.consume(f"{step}.results", start="earliest", stop_at_end=True) as events:
            results = [(numbers[event.cause.offset], event) for event in events]
        assert sorted(number for number, _ in results) == sorted(self.handles)
        return dict(results)


@pytest.mark.full
def test_no_pipeline_is_lost_or_changes_its_version_unless_that_is_rolled_back():
    with ExitStack() as stack:
        cluster = Cluster(stack)
        search = Search(cluster, stack)
        search.deploy("1")
        cluster.app("promote", "search@1")
        for _ in range(5):
            search.submit().result(TIMEOUT)

        search.deploy("2")
        with search.traffic():
            with search.open_pipelines():
                cluster.app("promote", "search@2", "--drain-grace", "1h")
                cluster.kill_leader("embed.jobs")
                search.submit().result(TIMEOUT)
                assert cluster.version("1")["phase"] == "draining"
            eventually(lambda: cluster.version("1")["can_stop"])

        # Only the results of the live version count in the verdict.
        live_since = datetime.now(UTC).isoformat()
        for _ in range(5):
            search.submit().result(TIMEOUT)
        search.deploy("3", "--from", live_since)
        with search.traffic():
            cluster.app("promote", "search@3", *CANARY)
            cluster.kill_leader()
            eventually(lambda: cluster.version("3")["rolled_back"])
        assert "fail" in cluster.version("3")["reason"]

        with search.traffic(), search.open_pipelines():
            cluster.kill_leader("parse.jobs")
            assert cluster.app("undo", "search@2")["live"] == "1"
            search.submit().result(TIMEOUT)
        cluster.kill_leader()
        eventually(lambda: cluster.version("2")["verdict"]["outcome"] == "refused")
        check_pipelines(search, {version: cluster.version(version)["since_ms"] for version in "23"})


def check_pipelines(search, rolled_back_ms):
    steps = [search.results(step) for step in STEPS]
    paths = Counter()
    for number in search.handles:
        results = [step[number] for step in steps]
        path = "".join(result.operator_version for result in results)
        paths[path] += 1
        assert (results[-1].outcome == "failed") == (path[-1] == "3"), [(it.cause, it.payload) for it in results]
        for before, after in pairwise(results):
            if before.operator_version != after.operator_version:
                assert after.time_ms >= rolled_back_ms.get(before.operator_version, math.inf), (number, path)
    print(f"{paths.total()} pipelines, by the versions of their steps: {dict(paths)}")
    assert paths.keys() >= {"111", "222", "333"}
