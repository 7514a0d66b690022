"""One trivial task, on Celery if BENCH_REDIS_URL is set and on ArqonBus otherwise.

Workers import this module. As a script, it is the caller: it takes COUNT and the ids of the other processes, and
prints jobs per second, CPU microseconds per job, and the median round trip in milliseconds.
"""

import os
import statistics
import sys
import time
from collections.abc import Iterable
from pathlib import Path

TIMEOUT = 600.0
WARM_UP_COUNT = 100
ROUND_TRIP_COUNT = 200


def double(x: int) -> dict[str, int]:
    return {"y": 2 * x}


def cpu_seconds(pids: Iterable[int]) -> float:
    """The user and system time of these processes and their running descendants."""
    seconds = 0.0
    for pid in pids:
        fields = Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()
        seconds += (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")
        seconds += cpu_seconds(map(int, Path(f"/proc/{pid}/task/{pid}/children").read_text().split()))
    return seconds


if url := os.environ.get("BENCH_REDIS_URL"):
    from celery import Celery, group

    app = Celery(broker=url, backend=url)
    # Jobs run at least once, as on ArqonBus. A large prefetch suits short tasks.
    app.conf.update(task_acks_late=True, worker_prefetch_multiplier=128)
    task = app.task(name="double")(double)

    def run_one(x: int) -> object:
        return task.delay(x).get(TIMEOUT)

    def run_many(count: int) -> list[object]:
        return list(group([task.s(x) for x in range(count)])().get(TIMEOUT))
else:
    from arqonbus import App

    app = App()
    task = app.task(name="double")(double)

    def run_one(x: int) -> object:
        return task.submit(x).result(TIMEOUT)

    def run_many(count: int) -> list[object]:
        return list(task.map(range(count), progress=False))


def round_trip(x: int) -> float:
    began = time.perf_counter()
    assert run_one(x) == double(x)
    return time.perf_counter() - began


def main(count: int, *others: int) -> None:
    pids = [os.getpid(), *others]
    run_one(0)
    run_many(WARM_UP_COUNT)
    latency = statistics.median(map(round_trip, range(ROUND_TRIP_COUNT)))
    cpu_before = cpu_seconds(pids)
    began = time.perf_counter()
    results = run_many(count)
    print(count / (time.perf_counter() - began), (cpu_seconds(pids) - cpu_before) / count * 1e6, latency * 1e3)
    assert results == [double(x) for x in range(count)]


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
