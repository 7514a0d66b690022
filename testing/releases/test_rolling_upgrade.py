"""An upgrade, a rollback and a finished upgrade, while the clients of a release keep running."""

import json
import sys
from pathlib import Path
from subprocess import PIPE, Popen

from arqonbus import BusClient
from arqonbus.local import find_program
from test_mixed_cluster import NODES, TIMEOUT, Cluster


def test_released_clients_lose_and_repeat_nothing(client, tmp_path):
    def expect_progress():
        print(file=load.stdin, flush=True)
        assert load.stdout.readline().startswith(str(client.packages))

    def replace(number, program):
        cluster.succeed(f"health --config={tmp_path}/node-{number}.toml --may-stop")
        cluster.start(program, number)
        expect_progress()

    def stored(topic):
        return [[it.partition, it.offset, it.json()["number"]] for it in bus.consume(topic, stop_at_end=True)]

    with Cluster(client.program, tmp_path) as cluster:
        cluster.start(client.program, *NODES)
        for topic in "numbers", "echo.jobs":
            cluster.succeed(f"topic create {topic} --partitions 3")
        token = tmp_path / "token"
        environment = {"ARQON_SERVER": cluster.servers, "ARQON_TOKEN_FILE": token, "PYTHONPATH": client.packages}
        command = [sys.executable, Path(__file__).with_name("load.py")]
        load = cluster.enter_context(Popen(command, env=environment, stdin=PIPE, stdout=PIPE, text=True))
        cluster.callback(load.kill)
        expect_progress()

        for program in find_program(), client.program, find_program():
            for number in NODES:
                replace(number, program)
        cluster.succeed("cluster finish-upgrade")
        expect_progress()
        # This node recovers a log that has entries of both formats.
        replace(1, find_program())

        published, consumed, results = json.loads(load.communicate(timeout=2 * TIMEOUT)[0])
        print(f"{len(published)} events, {len(results)} jobs")
        bus = cluster.enter_context(BusClient.connect(cluster.servers, token=token))
        assert sorted(stored("numbers")) == sorted(published)
        # The sort is stable, so this checks each partition's order too.
        assert sorted(consumed, key=lambda it: it[0]) == sorted(published)
        assert results == list(range(len(results)))
        for topic in "echo.jobs", "echo.results":
            assert sorted(number for *_, number in stored(topic)) == results
        assert bus.dead_letters("echo.jobs") == []
