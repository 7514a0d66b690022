"""Times 1 % deltas against full jobs, through a single-node bus.

ARQON_PROGRAM=target/release/arqon python operators/helios/bench.py --steps 100

`helios-operator` must be beside `arqon`. Times are medians. End to end runs from submitting a job, whose state or patches
are already uploaded, until its result arrives.
"""

import argparse
import os
import subprocess
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from statistics import median
from typing import Any

import numpy as np
from arqonbus import BusClient
from arqonbus.testing import LocalBus

CACHE_SIZES = {"cached": "4GiB", "uncached": "0B"}


@contextmanager
def worker(local: LocalBus, name: str) -> Iterator[None]:
    """Runs a worker for the queue `name`.jobs."""
    if "development build" in local.run("--version"):
        raise SystemExit(f"{local.program} is a development build; benchmarks need a release build")
    with tempfile.NamedTemporaryFile("w") as config:
        config.write(f'operator_id = "{name}"\njobs_topic = "{name}.jobs"\n')
        config.write(f'settings.cache_bytes = "{CACHE_SIZES[name]}"\n')
        config.flush()
        command = [str(Path(local.program).with_name("helios-operator")), "--config", config.name]
        environment = os.environ | {"ARQON_SERVER": local.url, "ARQON_TOKEN": local.token, "RUST_LOG": "warn"}
        with subprocess.Popen(command, env=environment, stdout=subprocess.PIPE) as process:
            try:
                if not (process.stdout and process.stdout.readline()):
                    raise RuntimeError("helios-operator did not start")
                yield
            finally:
                process.terminate()


def timed(bus: BusClient, topic: str, job: dict[str, Any]) -> dict[str, Any]:
    started = time.perf_counter()
    result: dict[str, Any] = bus.submit(topic, job).result().json()
    return result | {"total_ms": (time.perf_counter() - started) * 1e3}


def deltas(bus: BusClient, topic: str, size: int, random: np.random.Generator) -> dict[str, dict[str, Any]]:
    """Three ways to change 1 % of the cells. The single patch is central, where it costs most."""

    def patch(side: int, row: int, column: int) -> dict[str, Any]:
        return {"row": row, "column": column, "values": bus.put_array(topic, random.random((side, side)))}

    side = round(size / 10)
    small = round(side / 10**0.5)
    indices = random.choice(size**2, min(size**2 // 100, 100_000), replace=False)
    return {
        "1 patch": {"patches": [patch(side, (size - side) // 2, (size - side) // 2)]},
        "10 patches": {"patches": [patch(small, *random.integers(size - small, size=2).tolist()) for _ in range(10)]},
        "single cells": {"cells": [[*divmod(int(index), size), 2] for index in indices]},
    }


def measure(bus: BusClient, size: int, steps: int, rounds: int) -> dict[str, list[dict[str, Any]]]:
    random = np.random.default_rng(0)
    results = defaultdict(list)
    for _ in range(rounds):
        for name in CACHE_SIZES:
            topic = f"{name}.jobs"
            state = bus.put_array(topic, random.random((size, size)))
            full = timed(bus, topic, {"kernel": "heat", "alpha": 0.2, "steps": steps, "state": state})
            results["full"].append(full)
            for changes_only in (True, False):
                for shape, delta in deltas(bus, topic, size, random).items():
                    if shape == "1 patch" or (changes_only and name == "cached"):
                        job = delta | {"base": full["checkpoint"], "changes_only": changes_only}
                        case = f"{shape}, {name}, {'changes_only' if changes_only else 'whole output'}"
                        results[case].append(timed(bus, topic, job))
    return results


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--size", type=int, default=2048, help="cells per side")
    parser.add_argument("--steps", type=int, default=100)
    parser.add_argument("--rounds", type=int, default=3)
    args = parser.parse_args()
    with LocalBus() as local, local.connect() as bus:
        for name in CACHE_SIZES:
            bus.create_topic(f"{name}.jobs")
        with worker(local, "cached"), worker(local, "uncached"):
            results = measure(bus, args.size, args.steps, args.rounds)
    keys = ("recomputed_share", "compute_ms", "total_ms")
    medians = {case: [median(run[key] for run in runs) for key in keys] for case, runs in results.items()}
    _, full_compute, full_total = medians["full"]
    print(f"{'':36}{'recomputed':>10}{'computation':>18}{'end to end':>18}")
    for case, (share, compute, total) in medians.items():
        print(f"{case:36}{share:10.1%}{compute:9.0f} ms {compute / full_compute:5.2f}", end="")
        print(f"{total:9.0f} ms {total / full_total:5.2f}")


if __name__ == "__main__":
    main()
