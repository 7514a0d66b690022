"""Five nodes with three replicas per partition: each value is reported once, also through failures.

Needs Prometheus, and the binary in ARQON_PROGRAM.
"""

import json
import re
import signal
import socket
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.error import HTTPError, URLError
from urllib.parse import urlencode
from urllib.request import urlopen

import pytest
from local_nodes import LocalNodes

PARTITIONS = 6
BACKLOG = "/backlog?tenant=local&topic=a.jobs"


def eventually(read, expected):
    deadline = time.monotonic() + 40
    while (value := read()) != expected and time.monotonic() < deadline:
        time.sleep(0.2)
    assert value == expected


def get(url: str) -> tuple[int, str]:
    """The status and the body; status 0 if nothing listens."""
    try:
        with urlopen(url, timeout=20) as response:
            return response.status, response.read().decode()
    except HTTPError as error:
        return error.code, error.read().decode()
    except URLError:
        return 0, ""


class Cluster(LocalNodes):
    def __init__(self, directory: Path):
        super().__init__(directory, 5)
        self.up = set(self.numbers)

    def get(self, path: str) -> dict[int, tuple[int, str]]:
        with ThreadPoolExecutor() as pool:
            return dict(zip(self.up, pool.map(get, [f"http://{self.admin[node]}{path}" for node in self.up])))

    def samples(self, name: str, label: str = "") -> list[tuple[int, float]]:
        """The node and the value of each series."""
        pattern = re.compile(rf"^{name}(\{{.*{label}.*\}})? (\S+)$", re.MULTILINE)
        pages = self.get("/metrics")
        return [(node, float(value)) for node, (_, page) in pages.items() for _, value in pattern.findall(page)]

    def count_and_sum(self, name: str, label: str = "") -> tuple[int, float]:
        values = [value for _, value in self.samples(name, label)]
        return len(values), sum(values)

    def backlogs(self) -> set[tuple[int, int | None]]:
        return {(status, json.loads(body).get("backlog")) for status, body in self.get(BACKLOG).values()}

    def signal(self, node: int, number: signal.Signals) -> None:
        self.nodes[node].send_signal(number)
        (self.up.add if number == signal.SIGCONT else self.up.discard)(node)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("metrics")) as cluster:
        cluster.start(*cluster.numbers)
        eventually(lambda: {status for status, _ in cluster.get("/readyz").values()}, {200})
        cluster.run("topic", "create", "a.jobs", "--partitions", str(PARTITIONS))
        cluster.run("publish", "a.jobs", stdin="job\n" * 100)
        cluster.run("topic", "create", "b.events", "--partitions", str(PARTITIONS))
        for key in range(30):
            cluster.run("publish", "b.events", "--key", str(key), stdin="event\n")
        cluster.run("consume", "b.events", "--group", "billing", "--from", "earliest", "--limit", "1")
        cluster.run("group", "reset", "b.events", "billing", "--to", "earliest")
        yield cluster


def check_reported_once(cluster):
    eventually(lambda: cluster.count_and_sum("arqon_queue_ready_jobs"), (PARTITIONS, 100))
    eventually(lambda: cluster.count_and_sum("arqon_consumer_lag_events"), (PARTITIONS, 30))
    eventually(lambda: cluster.count_and_sum("arqon_partitions_leaderless", 'a.jobs"'), (1, 0))
    eventually(lambda: cluster.count_and_sum("arqon_metadata_leader"), (len(cluster.up), 1))
    eventually(cluster.backlogs, {(200, 100)})


def test_prometheus_ingests_every_node(cluster, tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as free:
        address = f"127.0.0.1:{free.getsockname()[1]}"
    job = {"job_name": "nodes", "scrape_interval": "1s", "static_configs": [{"targets": [*cluster.admin.values()]}]}
    (tmp_path / "config.yml").write_text(json.dumps({"scrape_configs": [job]}))
    flags = ["--config.file=config.yml", "--storage.tsdb.path=data", f"--web.listen-address={address}"]

    def query(expression: str) -> list[str]:
        status, body = get(f"http://{address}/api/v1/query?{urlencode({'query': expression})}")
        return [series["value"][1] for series in json.loads(body)["data"]["result"]] if status == 200 else []

    with subprocess.Popen(["prometheus", *flags], cwd=tmp_path) as prometheus:
        try:
            eventually(lambda: query("sum(up)"), ["5"])
            eventually(lambda: query('sum(arqon_queue_ready_jobs{group=""})'), ["100"])
            assert query("count(process_open_fds < process_max_fds)") == ["5"]
            assert query('count(arqon_operator_version_job_duration_seconds_bucket{le="+Inf"})') == ["5"]
        finally:
            prometheus.kill()


def test_a_leader_that_was_frozen_is_replaced_and_reports_nothing_twice(cluster):
    check_reported_once(cluster)
    [(leader, _), *_] = cluster.samples("arqon_queue_ready_jobs")
    cluster.signal(leader, signal.SIGSTOP)
    check_reported_once(cluster)
    cluster.signal(leader, signal.SIGCONT)
    check_reported_once(cluster)


def test_a_partition_without_a_quorum_is_an_error_and_never_a_lower_backlog(cluster):
    # Two followers of one partition are killed, so its leader stays up and never steps down.
    replicas = dict(cluster.samples("arqon_partition_leader", 'topic="a.jobs",partition="0"'))
    for follower in sorted(replicas, key=replicas.get)[:2]:
        cluster.signal(follower, signal.SIGKILL)
    eventually(cluster.backlogs, {(503, None)})
    eventually(lambda: cluster.samples("arqon_queue_ready_jobs", 'partition="0"'), [])

    def is_each_partition_reported_or_leaderless() -> bool:
        _, leaderless = cluster.count_and_sum("arqon_partitions_leaderless", 'a.jobs"')
        return leaderless + len(cluster.samples("arqon_queue_ready_jobs")) == PARTITIONS

    eventually(is_each_partition_reported_or_leaderless, True)
