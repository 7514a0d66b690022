"""Runs a mixed load for ARQON_ENDURANCE_MINUTES, and prints what the nodes and the Shield use in each minute."""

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
    directories = [*(brokers.directory / config["data"] for config in brokers.configs), store]

    steps, stopped = load.steps(), Event()
    with ThreadPoolExecutor(len(steps)) as pool:
        runs = [pool.submit(repeat, step, interval, stopped) for step, interval in steps.items()]
        try:
            for minute in range(1, MINUTES + 1):
                if wait(runs, 60, FIRST_EXCEPTION).done:
                    break
                latencies, load.latencies = load.latencies, []
                print(
                    f"minute {minute}: memory MiB {[memory_mib(it) for it in processes]},",
                    f"of which caches {[cache_mib(it) for it in brokers.metrics()]},",
                    f"files {[len(os.listdir(f'/proc/{it.pid}/fd')) for it in processes]},",
                    f"disk MiB {[disk_mib(it) for it in directories]},",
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
