"""Changes a cluster under load, and reports each operation's duration, longest stall and p99 latency.

    python bench/reshape.py

Three nodes on this machine take 100 publishes and 20 awaited jobs a second. Latency counts from the time at which a
request was due. The exit code is 1 if a client saw an error. ARQON_PROGRAM selects the binary.
"""

import argparse
import json
import os
import re
import subprocess
import sys
import tempfile
import threading
import time
import tomllib
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import Any, NamedTuple

from arqonbus import BusClient, BusError, Worker, new_event
from arqonbus.local import find_program

EVENTS = "load.events"
QUEUES = [f"q{number}.jobs" for number in range(4)]
DELETED = "deleted.jobs"
PARTITION_COUNT = 12
TIMEOUT = 180
# Clients notice a change within two of their metadata lookups.
DISCOVERY_SECONDS = 12


class Span(NamedTuple):
    name: str
    start: float
    duration: float
    end: float
    """Requests that were due until then count."""


class Cluster(ExitStack):
    """Five configured nodes, of which three form the cluster."""

    def __init__(self, data: Path) -> None:
        super().__init__()
        self._data = data
        prepare = [find_program(), "up", "--prepare", "--json", "--nodes=5", f"--data={data}"]
        info = json.loads(subprocess.check_output(prepare))
        self._servers = ",".join(info["server"].split(",")[:3])
        self._token = info["token"]

    def start_node(self, node: int) -> None:
        path = self._data / f"node-{node}.toml"
        config = path.read_text()
        for later in range(max(node, 3) + 1, 6):
            config = re.sub(rf"\[\[peers]]\nnode = {later}\n[^\[]*", "", config)
        path.write_text(f'{config}\n[archive]\nurl = "../archive"\nbackup_interval_ms = 5000\n')
        process = subprocess.Popen(
            [find_program(), "node", "--log-level=error", f"--config={path}"], stdout=subprocess.DEVNULL
        )
        self.callback(self.enter_context(process).kill)

    def add_node(self, node: int) -> None:
        self.start_node(node)
        at = tomllib.loads((self._data / f"node-{node}.toml").read_text())["listen"]
        self.until(
            f"cluster add-node {node} --client {at['client']} --peer {at['peer']} --control-address {at['control']}"
        )

    def connect(self) -> BusClient:
        return self.enter_context(BusClient.connect(self._servers, token=self._token))

    def run(self, line: str) -> Any:
        environment = {"ARQON_SERVER": self._servers, "ARQON_TOKEN": self._token}
        command = [find_program(), *line.split(), "--json"]
        done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=TIMEOUT, check=False)
        if done.returncode:
            raise RuntimeError(f"{line}: {done.stderr}")
        return json.loads(done.stdout)

    def until(self, line: str, condition: Callable[[Any], bool] = lambda _: True) -> Any:
        """Repeats a command until it succeeds, and its output meets `condition`."""
        deadline = time.monotonic() + TIMEOUT
        while True:
            try:
                if condition(answer := self.run(line)):
                    return answer
            except RuntimeError as error:
                answer = error
            if time.monotonic() > deadline:
                raise TimeoutError(answer)
            time.sleep(0.5)


class Load(threading.Thread):
    """Starts requests at a fixed rate, whether or not earlier ones have returned."""

    def __init__(self, rate: float, request: Callable[[int], object]) -> None:
        super().__init__(daemon=True)
        self._rate = rate
        self._request = request
        self._stopping = threading.Event()
        self._samples: list[tuple[float, float]] = []
        self.error_times: list[float] = []

    def run(self) -> None:
        start = time.monotonic()
        number = 0
        with ThreadPoolExecutor(128) as pool:
            while not self._stopping.wait((due := start + number / self._rate) - time.monotonic()):
                pool.submit(self._measure, number, due)
                number += 1

    def _measure(self, number: int, due: float) -> None:
        try:
            self._request(number)
        except Exception as error:  # noqa: BLE001 (the pool would hide it)
            print(f"request {number}: {error!r}", file=sys.stderr)
            self.error_times.append(due)
        self._samples.append((due, time.monotonic() - due))

    def stop(self) -> None:
        self._stopping.set()
        self.join()

    def p99_and_max_ms(self, span: Span) -> tuple[float, float]:
        times = sorted(1_000 * seconds for due, seconds in self._samples if span.start <= due < span.end)
        return times[len(times) * 99 // 100], times[-1]


def work(worker: Worker, error_times: list[float]) -> None:
    for job in worker:
        try:
            job.complete(job.payload)
        except BusError as error:
            print(f"worker: {error!r}", file=sys.stderr)
            error_times.append(time.monotonic())


def fill(cluster: Cluster, partition_size: int, job_count: int) -> None:
    bus = cluster.connect()
    bus.create_topic(EVENTS, partitions=PARTITION_COUNT)
    for queue in [*QUEUES, DELETED]:
        bus.create_topic(queue, partitions=1)
    keys = range(PARTITION_COUNT * partition_size // 4_000)
    bus.publish_many(EVENTS, (new_event(os.urandom(4_000), key=str(key)) for key in keys))
    bus.publish_many(DELETED, (os.urandom(100) for _ in range(job_count)))
    filled_ms = time.time() * 1_000
    cluster.until("archive status", lambda it: it["backup"] and it["backup"]["time_ms"] > filled_ms)
    cluster.run(f"topic delete {DELETED} --all --yes")


def start_load(cluster: Cluster, rate: float) -> list[Load]:
    bus = cluster.connect()
    workers = cluster.connect()

    def run_job(number: int) -> None:
        queue = QUEUES[number % len(QUEUES)]
        payload = str(number).encode()
        # Every third job is ordered by a key.
        job = (
            bus.submit(queue, payload)
            if number % 3
            else bus.submit(queue, payload, key=str(number % 17), in_order=True)
        )
        if job.result(TIMEOUT).payload != payload:
            raise ValueError("the result is that of another job")

    loads = [Load(rate, lambda number: bus.publish(EVENTS, bytes(100), key=str(number))), Load(rate / 5, run_job)]
    for queue in QUEUES:
        worker = workers.worker(queue)
        thread = threading.Thread(target=work, args=(worker, loads[1].error_times), daemon=True)
        thread.start()
        cluster.callback(thread.join, TIMEOUT)
        cluster.callback(worker.stop)
    for load in loads:
        load.start()
        cluster.callback(load.stop)
    return loads


def print_nodes(cluster: Cluster, when: str) -> None:
    nodes = [node["before"] for node in cluster.until("cluster rebalance --dry-run")["plan"]["nodes"]]
    for name, field, unit in ("replicas", "replica_count", 1), ("MB", "size", 1e6), ("leaders", "leader_count", 1):
        values = [node[field] / unit for node in nodes]
        deviation = max(abs(value * len(values) / sum(values) - 1) for value in values)
        print(
            f"{name} {when}: {' / '.join(f'{it:.3g}' for it in values)} (up to {deviation:.0%} off the mean)",
            flush=True,
        )


def reshape(cluster: Cluster, spans: list[Span]) -> None:
    def measure(name: str, *lines: str, settle_seconds: float = 2) -> None:
        start = time.monotonic()
        for line in lines:
            cluster.run(line)
        duration = time.monotonic() - start
        time.sleep(settle_seconds)
        spans.append(Span(name, start, duration, time.monotonic()))

    print_nodes(cluster, "before the rebalance")
    # New nodes and connections are still warming up.
    time.sleep(5)
    measure("quiet", settle_seconds=15)
    measure("rebalance, 3 to 5 nodes", "cluster rebalance --rate 4MiB --yes")
    print_nodes(cluster, "after the rebalance")
    measure("quiet, 5 nodes", settle_seconds=10)
    for old, new in (3, 5), (5, 3):
        lines = [f"topic alter {topic} --replication {new} --yes" for topic in (EVENTS, QUEUES[0])]
        measure(f"replication {old} to {new}", *lines)
    print_nodes(cluster, "after lowering replication")
    measure("queue, 1 to 4 partitions", f"topic alter {QUEUES[0]} --partitions 4", settle_seconds=DISCOVERY_SECONDS)
    print("jobs by partition:", [it["committed"] for it in cluster.run(f"topic describe {QUEUES[0]}")["leaders"]])
    measure("spread keys", f"topic alter {QUEUES[0]} --spread-keys --yes", settle_seconds=5)
    measure("undelete a queue", f"topic undelete {DELETED} --yes")
    print("jobs restored:", cluster.run(f"topic describe {DELETED}")["leaders"][0]["committed"])
    print_nodes(cluster, "at the end")


def report(spans: list[Span], loads: list[Load]) -> None:
    columns = [f"{kind} p99, ms | of quiet | longest, ms" for kind in ("publish", "job")]
    print(f"\n| operation | seconds | {' | '.join(columns)} | errors |\n|---|{'--:|' * 8}")
    for span in spans:
        cells = [span.name, f"{span.duration:.1f}"]
        for load in loads:
            p99, longest = load.p99_and_max_ms(span)
            cells += [f"{p99:.1f}", f"{p99 / load.p99_and_max_ms(spans[0])[0]:.1f}x", f"{longest:.0f}"]
        error_count = sum(span.start <= at < span.end for load in loads for at in load.error_times)
        print(f"| {' | '.join(cells)} | {error_count} |")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rate", type=float, default=100, help="publishes per second; jobs are a fifth of that")
    parser.add_argument("--partition-size", type=int, default=4_000_000, help="bytes in each events partition")
    parser.add_argument("--jobs", type=int, default=10_000, help="jobs in the queue that is deleted and restored")
    arguments = parser.parse_args()
    spans: list[Span] = []
    with tempfile.TemporaryDirectory() as directory, Cluster(Path(directory, "data")) as cluster:
        for node in 1, 2, 3:
            cluster.start_node(node)
        cluster.until("archive status", lambda it: it["enabled"])
        fill(cluster, arguments.partition_size, arguments.jobs)
        loads = start_load(cluster, arguments.rate)
        try:
            for node in 4, 5:
                cluster.add_node(node)
            reshape(cluster, spans)
        finally:
            for load in loads:
                load.stop()
            report(spans, loads)
    return any(load.error_times for load in loads)


if __name__ == "__main__":
    sys.exit(main())
