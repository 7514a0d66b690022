"""Apps, pipelines and large records during a rolling upgrade from 0.4.0."""

import json
import subprocess
import time
from contextlib import ExitStack

import pytest
from arqonbus import App, BusError, Call
from arqonbus.local import find_program

pytestmark = pytest.mark.parametrize("client", ["0.4.0"], indirect=True)
TIMEOUT = 120
NODES = (1, 2, 3)
REMEDY = "arqon cluster finish-upgrade"
NEW_COMMANDS = [
    "app promote search@1",
    "app promote search@1 --canary 5%",
    "app replay search@1",
    "app undo search@1",
    "work first.jobs --group first --operator first@1 --app search --exec cat",
    "job show first.jobs/0/0 --pipeline",
    "job list first.jobs --state failed --pipeline",
    "job retry first.jobs/0/0 --pipeline",
    "job cancel first.jobs/0/0 --pipeline",
]


class Cluster(ExitStack):
    def __init__(self, program, data):
        super().__init__()
        info = json.loads(subprocess.check_output([program, "up", "--prepare", "--json", "--data", data]))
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
            self._nodes[number] = self.enter_context(subprocess.Popen(command))
            self.callback(self._nodes[number].kill)
        for number in numbers:
            self.succeed(f"health --config={self._data}/node-{number}.toml")

    def run(self, line, server=None, program=None):
        environment = {"ARQON_SERVER": server or self.servers, "ARQON_TOKEN": self._token}
        command = [program or find_program(), *line.split()]
        return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=TIMEOUT, check=False)

    def succeed(self, line):
        deadline = time.monotonic() + TIMEOUT
        while (done := self.run(line)).returncode:
            assert time.monotonic() < deadline, done.stderr
            time.sleep(0.3)

    def app(self, *name, **version):
        app = App(*name, **version, url=self.servers, token=self._token)
        self.enter_context(app.bus)
        self.callback(app.stop)

        @app.task
        def total(values: list[int]) -> int:
            return sum(values)

        @app.task
        def second(x: int) -> int:
            return x + 1

        @app.task
        def first(x: int) -> Call[int]:
            return second.call(x)

        return app


def join(app):
    return app.tasks["total"].join(map(app.tasks["first"].call, (1, 2))).submit()


def test_large_records_need_the_upgrade_and_stop_a_released_consumer(client, tmp_path):
    alter = "topic alter large --max-message-size 3MiB"
    with Cluster(client.program, tmp_path / "data") as cluster:
        cluster.start(client.program, *NODES)
        cluster.start(find_program(), 1)
        cluster.succeed("topic create large")
        for server in cluster.servers.split(","):
            assert "UPGRADE_UNFINISHED" in cluster.run(alter, server).stderr
        for number in NODES[1:]:
            cluster.start(find_program(), number)
        cluster.succeed("cluster finish-upgrade")
        cluster.succeed(alter)
        (tmp_path / "lines").write_text(f"before\n{'x' * 2_000_000}\nafter\n")
        cluster.succeed(f"publish large --file {tmp_path}/lines")
        # The second member of the group shows that the first has not committed past the record.
        for group in "", "--group old", "--group old":
            done = cluster.run(f"consume large --from earliest {group}", program=client.program)
            assert done.returncode == 1 and "the limit is 1179648" in done.stderr and "after" not in done.stdout


def test_handovers_keep_working_and_new_features_are_refused_until_the_upgrade_is_finished(client, tmp_path):
    with Cluster(client.program, tmp_path) as cluster:
        cluster.start(client.program, *NODES)
        cluster.start(find_program(), 1)
        plain = cluster.app()
        plain.start()
        early = plain.tasks["first"].submit(1)
        assert (early.result(TIMEOUT), join(plain).result(TIMEOUT)) == (2, 5)
        with pytest.raises(BusError, match=REMEDY):
            cluster.app("search", version="1").start()
        with pytest.raises(BusError, match=REMEDY):
            early.pipeline()
        new, old, _ = cluster.servers.split(",")
        for server, advice in (new, REMEDY), (old, "upgrade"):
            answers = [cluster.run(line, server) for line in NEW_COMMANDS]
            assert [it for it in answers if it.returncode != 1 or advice not in it.stderr] == []
        assert cluster.run("cluster finish-upgrade").returncode == 1

        # The members of this join hand over before the upgrade, and their steps run after it.
        plain.bus.pause_queue("second.jobs")
        spanning = join(plain)
        cluster.succeed("consume first.results --from earliest --limit 5")
        for number in NODES[1:]:
            cluster.start(find_program(), number)
        cluster.succeed("cluster finish-upgrade")
        plain.bus.resume_queue("second.jobs")
        assert spanning.result(TIMEOUT) == 5
        assert [step.topic for step in early.pipeline().steps] == ["first.jobs", "second.jobs"]

        plain.stop()
        named = cluster.app("search", version="2")
        named.start(replays="only")
        cluster.succeed("app replay search@2")
        cluster.succeed("app promote search@2")
        assert join(named).result(TIMEOUT) == 5
