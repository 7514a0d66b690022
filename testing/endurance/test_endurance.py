"""Runs a mixed load for ARQON_ENDURANCE_MINUTES, and checks that the nodes and the Shield do not leak."""

import os
import re
import subprocess
import time
from concurrent.futures import FIRST_EXCEPTION, ThreadPoolExecutor, wait
from pathlib import Path
from statistics import median
from threading import Event

import pytest
from brokers import Brokers
from clients import stored
from load import RETENTION, Load

MINUTES = int(os.environ.get("ARQON_ENDURANCE_MINUTES", "1"))
# Retention and the caches need a quarter of this time to reach their steady state.
LEAK_CHECK_MINUTES_MIN = 120


def repeat(step, interval, stopped):
    due = time.monotonic()
    while not stopped.wait(due - time.monotonic()):
        due = time.monotonic() + interval
        step()


def memory_mib(process):
    return int(re.search(r"RssAnon:\s*(\d+)", Path(f"/proc/{process.pid}/status").read_text())[1]) >> 10


def disk_mib(directory):
    # `du` fails if a file is deleted under it, but still prints the total.
    return int(subprocess.run(["du", "-sm", directory], capture_output=True, check=False).stdout.split()[0])


def cache_mib(metrics):
    return sum(map(int, re.findall(r"^arqon_(?:log|archive)_cache_bytes (\d+)", metrics, re.MULTILINE))) >> 20


def growth(minutes, summary):
    """The largest ratio of any process between the last and the second quarter of the run."""
    quarter = len(minutes) // 4
    return max(summary(it[-quarter:]) / summary(it[quarter : 2 * quarter]) for it in zip(*minutes, strict=True))


@pytest.fixture
def brokers():
    with Brokers() as brokers:
        yield brokers


def test_every_job_has_one_result_under_a_long_mixed_load(brokers, tmp_path):
    store = tmp_path / "archive"
    archive = {"url": store, "cache_bytes": "32MiB", "backup_retention_ms": RETENTION * 1000}
    brokers.start(tmp_path / "bus", archive=archive)
    config = brokers.directory / "shield.toml"
    shield = brokers.spawn([brokers.program, "shield", "--config", config], config.with_suffix(".log"))
    load = Load(brokers, brokers.shield_url)
    processes = [*brokers.nodes, shield]
    directories = [brokers.directory / config["data"] for config in brokers.configs]

    steps, stopped = load.steps(), Event()
    memory, files, disk = [], [], []
    with ThreadPoolExecutor(len(steps)) as pool:
        runs = [pool.submit(repeat, step, interval, stopped) for step, interval in steps.items()]
        try:
            for minute in range(1, MINUTES + 1):
                if wait(runs, 60, FIRST_EXCEPTION).done:
                    break
                latencies, load.latencies = load.latencies, []
                caches = [*map(cache_mib, brokers.metrics()), 0]
                memory.append([memory_mib(it) - cache for it, cache in zip(processes, caches, strict=True)])
                files.append([len(os.listdir(f"/proc/{it.pid}/fd")) for it in processes])
                disk.append([disk_mib(it) for it in directories])
                print(
                    f"minute {minute}: memory MiB {memory[-1]} and caches {caches}, files {files[-1]},",
                    f"disk MiB {disk[-1]} and archive {disk_mib(store)},",
                    f"publish ms {1000 * median(latencies):.1f} (max {1000 * max(latencies):.0f})",
                    flush=True,
                )
        finally:
            stopped.set()
    for run in runs:
        run.result()
    assert [process.poll() for process in processes] == [None] * len(processes)
    assert sorted(result.json()["id"] for result in stored(load.bus, "work.results")) == sorted(load.job_ids)
    print(f"{len(load.job_ids)} jobs have one result each")
    if MINUTES >= LEAK_CHECK_MINUTES_MIN:
        # Disk use is a sawtooth, because retention deletes whole segments.
        ratios = {"memory": growth(memory, median), "files": growth(files, median), "disk": growth(disk, max)}
        print(f"growth: {ratios}")
        assert max(ratios.values()) <= 1.2, ratios
