"""One trivial task: on Celery if BENCH_REDIS_URL is set, on DBOS if BENCH_POSTGRES_URL is, and on ArqonBus otherwise.
On DBOS, or with BENCH_STEPS, it has ten steps. With BENCH_IN_CALLER, DBOS uses no queue and no worker.

Workers import this module. As a script, it is the caller: it takes COUNT and the ids of the other processes, and
prints jobs per second, CPU microseconds per job, and the median round trip in milliseconds.
"""

import os
import statistics
import sys
import time
from collections.abc import Callable, Iterable
from pathlib import Path

TIMEOUT = 600.0
WARM_UP_COUNT = 100
ROUND_TRIP_COUNT = 200
STEP_COUNT = 10
# The jobs with steps that run at a time.
PARALLELISM = 16
DBOS_POLLING_SECONDS = 0.005


def double(x: int) -> dict[str, int]:
    return {"y": 2 * x}


def add(total: int, x: int) -> int:
    return total + x


def double_in_steps(step: Callable[[int, int], int]) -> Callable[[int], dict[str, int]]:
    def task(x: int) -> dict[str, int]:
        total = x
        for _ in range(STEP_COUNT - 1):
            total = step(total, 1)
        return {"y": step(total, x - (STEP_COUNT - 1))}

    return task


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
elif url := os.environ.get("BENCH_POSTGRES_URL"):
    from dbos import DBOS, DBOSClient
    from sqlalchemy import create_engine

    DBOS(
        config={
            "name": "bench",
            "system_database_url": url,
            "log_level": "ERROR",
            "db_engine_kwargs": {"pool_pre_ping": False},
            "max_executor_threads": PARALLELISM,
        }
    )
    task = DBOS.workflow(name="double")(double_in_steps(DBOS.step()(add)))

    def serve() -> None:
        DBOS.launch()
        DBOS.register_queue("jobs", polling_interval_sec=DBOS_POLLING_SECONDS)
        print("ready", flush=True)
        time.sleep(TIMEOUT)

    if os.environ.get("BENCH_IN_CALLER"):
        DBOS.launch()
        run_one = task

        def run_many(count: int) -> list[object]:
            return [handle.get_result() for handle in [DBOS.start_workflow(task, x) for x in range(count)]]
    elif __name__ == "__main__":
        engine = create_engine(url)
        client = DBOSClient(system_database_engine=engine)
        options = {"queue_name": "jobs", "workflow_name": "double"}

        def run_one(x: int) -> object:
            return client.enqueue(options, x).get_result(polling_interval_sec=DBOS_POLLING_SECONDS)

        def run_many(count: int) -> list[object]:
            with engine.begin() as connection:
                handles = [client.enqueue_in_transaction(connection, options, x) for x in range(count)]
            return [handle.get_result(polling_interval_sec=0.05) for handle in handles]
else:
    from arqonbus import App

    app = App()
    if steps := os.environ.get("BENCH_STEPS"):
        step = app.step(replay_safe=steps == "replay_safe")(add)
        task = app.task(name="double-in-steps", parallelism=PARALLELISM)(double_in_steps(step))
    else:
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
