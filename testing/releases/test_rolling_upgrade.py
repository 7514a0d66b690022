"""An upgrade, a rollback and a finished upgrade under load from the released clients, and a restore of each phase."""

import json
import subprocess
import sys
import time
from contextlib import ExitStack
from pathlib import Path
from subprocess import PIPE, Popen

from arqonbus import BusClient
from arqonbus.local import find_program

TIMEOUT = 120
NODES = (1, 2, 3)
TOPICS = ("numbers", "echo.jobs", "echo.results")


class Cluster(ExitStack):
    def __init__(self, program, data, *options):
        super().__init__()
        info = json.loads(subprocess.check_output([program, "up", "--prepare", "--json", "--data", data, *options]))
        self.servers = info["server"]
        self._token = info["token"]
        self._data = data
        self._nodes = {}

    def start(self, program, *numbers):
        """Starts or replaces these nodes, and waits until they are ready."""
        for number in numbers:
            if old := self._nodes.get(number):
                old.terminate()
                old.wait(TIMEOUT)
            command = [program, "node", "--log-level=warn", f"--config={self._data}/node-{number}.toml"]
            self._nodes[number] = self.enter_context(Popen(command))
            self.callback(self._nodes[number].kill)
        for number in numbers:
            self.succeed(f"health --config={self._data}/node-{number}.toml")

    def connect(self):
        return BusClient.connect(self.servers, token=self._token)

    def contents(self):
        """The partition, offset and number of each event, by topic."""
        with self.connect() as bus:
            return {
                topic: [(it.partition, it.offset, it.json()["number"]) for it in bus.consume(topic, stop_at_end=True)]
                for topic in TOPICS
            }

    def succeed(self, line, program=None):
        """Repeats a command until it succeeds, by default with the current CLI."""
        environment = {"ARQON_SERVER": self.servers, "ARQON_TOKEN": self._token}
        command = [program or find_program(), *line.split()]
        deadline = time.monotonic() + TIMEOUT
        while True:
            done = subprocess.run(command, env=environment, capture_output=True, timeout=TIMEOUT, check=False)
            if done.returncode == 0:
                return
            assert time.monotonic() < deadline, done.stderr
            time.sleep(0.3)


def test_released_clients_lose_and_repeat_nothing(release_build, tmp_path):
    def expect_progress():
        print(file=load.stdin, flush=True)
        assert load.stdout.readline().startswith(str(packages))

    def replace(number, program):
        cluster.succeed(f"health --config={tmp_path}/node-{number}.toml --may-stop")
        cluster.start(program, number)
        expect_progress()

    def back_up(name, program):
        """Returns the least that a restore must contain."""
        before = cluster.contents()
        cluster.succeed(f"cluster backup --to={tmp_path / name}", program)
        return before

    packages = release_build.packages
    with Cluster(release_build.program, tmp_path) as cluster:
        cluster.start(release_build.program, *NODES)
        for topic in "numbers", "echo.jobs":
            cluster.succeed(f"topic create {topic} --partitions 3")
        token = tmp_path / "token"
        environment = {"ARQON_SERVER": cluster.servers, "ARQON_TOKEN_FILE": token, "PYTHONPATH": packages}
        command = [sys.executable, Path(__file__).with_name("load.py")]
        load = cluster.enter_context(Popen(command, env=environment, stdin=PIPE, stdout=PIPE, text=True))
        cluster.callback(load.kill)
        expect_progress()
        backups = {"released": back_up("released", release_build.program)}

        for program in find_program(), release_build.program, find_program():
            for number in NODES:
                replace(number, program)
        cluster.succeed("cluster finish-upgrade")
        expect_progress()
        # This node recovers a log that has entries of both versions.
        replace(1, find_program())
        backups["upgraded"] = back_up("upgraded", find_program())

        published, consumed, results = json.loads(load.communicate(timeout=2 * TIMEOUT)[0])
        print(f"{len(published)} events, {len(results)} jobs")
        stored = cluster.contents()
        assert sorted(stored["numbers"]) == sorted(map(tuple, published))
        # The sort is stable, so this checks each partition's order too.
        assert sorted(consumed, key=lambda it: it[0]) == sorted(published)
        assert results == list(range(len(results)))
        for topic in "echo.jobs", "echo.results":
            assert sorted(number for *_, number in stored[topic]) == results
        with cluster.connect() as bus:
            assert bus.dead_letters("echo.jobs") == []

    # The last pair is the only way back after `finish-upgrade`.
    restores = ("released", find_program()), ("upgraded", find_program()), ("released", release_build.program)
    for number, (name, program) in enumerate(restores):
        data = tmp_path / f"restored-{number}"
        with Cluster(program, data, f"--archive={data}-archive") as cluster:
            for node in NODES:
                cluster.succeed(f"cluster restore --from={tmp_path / name} --config={data}/node-{node}.toml", program)
            cluster.start(program, *NODES)
            for topic, events in cluster.contents().items():
                assert set(backups[name][topic]) <= set(events) <= set(stored[topic]), (name, program, topic)
