"""The workloads of the cases `ray` and `peers`: on Ray if BENCH_ON_RAY is set, on Celery if BENCH_REDIS_URL is, and on
ArqonBus otherwise. Celery runs only single calls and maps.

Workers import this module. `main` is the caller: it measures the given rows, and prints their figures.
"""

import asyncio
import os
import re
import tempfile
import time
import zlib
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, nullcontext
from functools import partial
from itertools import count
from pathlib import Path
from statistics import median
from typing import Any

import numpy as np
import pandas as pd
from arqonbus import App, Call
from task_queues import TIMEOUT, WARM_UP_COUNT

MB = 1_000_000
HANDOVER_COUNT = 5
MEMBER_COUNT = 10
GATHER_COUNT = 3_000
# Celery gets fewer jobs, to keep its rounds short.
MAP_COUNT = 1_000 if os.environ.get("BENCH_REDIS_URL") else 20_000
WARM_UP_SECONDS = 0.2
ROW_SECONDS = 1.0
CALL_COUNT_MAX = 200
# A prime below the page size: a digest touches every page, and takes little of a call's time.
DIGEST_STRIDE = 4_093
RESULT_LENGTH = 10 * MB // 4
# Each result starts one element further, so the worker has new content without generating it during a call.
RESULTS = np.random.default_rng(int(os.environ.get("BENCH_SEED", "0"))).random(
    RESULT_LENGTH + 2 * CALL_COUNT_MAX, np.float32
)

random = np.random.default_rng()


def increment(x: int) -> int:
    return x + 1


def digest_bytes(value: bytes) -> tuple[int, int]:
    return len(value), zlib.crc32(value[::DIGEST_STRIDE])


def digest_array(value: np.ndarray) -> tuple[int, int]:
    return value.nbytes, zlib.crc32(value.ravel().view(np.uint8)[::DIGEST_STRIDE].tobytes())


def digest_table(value: pd.DataFrame) -> tuple[int, int]:
    return value.size, zlib.crc32(value.iloc[:: DIGEST_STRIDE // 8].to_numpy().tobytes())


def digest_with_pid(value: np.ndarray) -> tuple[int, tuple[int, int]]:
    return os.getpid(), digest_array(value)


def result_at(offset: int) -> np.ndarray:
    return RESULTS[offset : offset + RESULT_LENGTH]


FUNCTIONS = (increment, digest_bytes, digest_array, digest_table, digest_with_pid, result_at)
Function = Callable[[Any], Any]

if os.environ.get("BENCH_ON_RAY"):
    # Without the second variable, Ray replaces a loopback address with that of the route to a public address.
    os.environ.update(RAY_USAGE_STATS_ENABLED="0", RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER="0")
    import ray

    tasks = {function: ray.remote(function) for function in FUNCTIONS}

    @ray.remote
    def total(*values: int) -> int:
        return sum(values)

    @ray.remote
    def fan_out(x: int) -> ray.ObjectRef:
        """Returns a reference, because a task that waits makes Ray start more workers."""
        return total.remote(*(tasks[increment].remote(member) for member in range(x, x + MEMBER_COUNT)))

    @contextmanager
    def started() -> Iterator[None]:
        with tempfile.TemporaryDirectory() as home:
            # Without this file, Ray queries cloud metadata services, even if usage statistics are off.
            Path(home, "ray_bootstrap_config.yaml").write_text("{}")
            os.environ.update(HOME=home, RAY_TMPDIR=home)
            with ray.init(
                "local",
                num_cpus=2,
                num_gpus=0,
                resources={"TPU": 0},
                include_dashboard=False,
                log_to_driver=False,
                logging_level="error",
                _node_ip_address="127.0.0.1",
            ):
                yield

    def run_one(function: Function, value: object) -> Any:
        return ray.get(tasks[function].remote(value), timeout=TIMEOUT)

    async def run_async(function: Function, value: object) -> Any:
        return await tasks[function].remote(value)

    def run_many(function: Function, values: Iterable[object]) -> list[Any]:
        return ray.get([tasks[function].remote(value) for value in values], timeout=TIMEOUT)

    def run_chain(x: int) -> int:
        for _ in range(HANDOVER_COUNT):
            x = tasks[increment].remote(x)
        return ray.get(x, timeout=TIMEOUT)

    def run_join(x: int) -> int:
        return ray.get(ray.get(fan_out.remote(x), timeout=TIMEOUT), timeout=TIMEOUT)
elif url := os.environ.get("BENCH_REDIS_URL"):
    from celery import Celery, group

    app = Celery(broker=url, backend=url)
    app.conf.update(task_acks_late=True, worker_prefetch_multiplier=128)
    # Celery's default, JSON, has no arrays.
    app.conf.update(task_serializer="pickle", result_serializer="pickle", accept_content=["pickle"])
    started = nullcontext
    tasks = {function: app.task(name=function.__name__)(function) for function in FUNCTIONS}

    def run_one(function: Function, value: object) -> Any:
        return tasks[function].delay(value).get(TIMEOUT)

    def run_many(function: Function, values: Iterable[object]) -> list[Any]:
        return list(group([tasks[function].s(value) for value in values])().get(TIMEOUT))
else:
    app = App()
    started = nullcontext
    tasks = {function: app.task(function) for function in FUNCTIONS}

    @app.task
    def hand_over(x: int, remaining: int) -> int | Call[int]:
        return hand_over.call(x + 1, remaining - 1) if remaining else x

    @app.task
    def total(values: list[int]) -> int:
        return sum(values)

    @app.task
    def fan_out(x: int) -> Call[int]:
        return total.join(tasks[increment].call(member) for member in range(x, x + MEMBER_COUNT))

    def run_one(function: Function, value: object) -> Any:
        return tasks[function].submit(value).result(TIMEOUT)

    async def run_async(function: Function, value: object) -> Any:
        job = await tasks[function].submit_async(value)
        return await job.result_async(TIMEOUT)

    def run_many(function: Function, values: Iterable[object]) -> list[Any]:
        return list(tasks[function].map(values, progress=False))

    def run_chain(x: int) -> int:
        return hand_over.submit(x, HANDOVER_COUNT).result(TIMEOUT)

    def run_join(x: int) -> int:
        return fan_out.submit(x).result(TIMEOUT)


def latency(run: Function, expected: Function, generate: Callable[[], object]) -> list[float]:
    """The median milliseconds of `run`, with a new value for each call."""

    def repeat(seconds: float) -> list[float]:
        times: list[float] = []
        deadline = time.monotonic() + seconds
        while not times or (len(times) < CALL_COUNT_MAX and time.monotonic() < deadline):
            value = generate()
            began = time.perf_counter()
            result = run(value)
            times.append(time.perf_counter() - began)
            assert np.array_equal(result, expected(value))
        return times

    repeat(0)
    repeat(WARM_UP_SECONDS)
    return [median(repeat(ROW_SECONDS)) * 1e3]


def call(function: Function, generate: Callable[[], object]) -> list[float]:
    return latency(partial(run_one, function), function, generate)


def floats(size: int) -> np.ndarray:
    return random.random(size // 4, np.float32)


def image(height: int, width: int) -> np.ndarray:
    return random.integers(256, size=(height, width, 3), dtype=np.uint8)


def table() -> list[float]:
    [as_table] = call(digest_table, lambda: pd.DataFrame(random.random((50_000, 10)), columns=list("abcdefghij")))
    [as_bytes] = call(digest_bytes, partial(random.bytes, 4 * MB))
    return [as_table, as_bytes, as_table / as_bytes]


def peak_size(pid: int) -> int:
    return int(re.findall(r"VmHWM:\s*(\d+) kB", Path(f"/proc/{pid}/status").read_text())[0]) * 1024


def memory() -> list[float]:
    workers = {pid for pid, _ in run_many(digest_with_pid, [floats(4)] * WARM_UP_COUNT)}
    idle = {}
    for pid in (os.getpid(), *workers):
        # Resets the peak to the current resident size; see proc_pid_clear_refs(5).
        Path(f"/proc/{pid}/clear_refs").write_text("5")
        idle[pid] = peak_size(pid)
    value = floats(40 * MB)
    worker, digest = run_one(digest_with_pid, value)
    assert digest == digest_array(value)
    return [(peak_size(pid) - idle[pid]) / value.nbytes for pid in (os.getpid(), worker)]


def rate(run: Callable[[range], list[int]], job_count: int) -> float:
    run(range(WARM_UP_COUNT))
    began = time.perf_counter()
    results = run(range(job_count))
    seconds = time.perf_counter() - began
    assert results == [increment(x) for x in range(job_count)]
    return job_count / seconds


def map_rate() -> list[float]:
    return [rate(partial(run_many, increment), MAP_COUNT)]


def gather_rate() -> list[float]:
    async def gather(values: range) -> list[int]:
        return await asyncio.gather(*(run_async(increment, x) for x in values))

    [mapped] = map_rate()
    gathered = rate(lambda values: asyncio.run(gather(values)), GATHER_COUNT)
    return [gathered, gathered / mapped]


def handovers() -> list[float]:
    return latency(run_chain, lambda x: x + HANDOVER_COUNT, count().__next__)


def join() -> list[float]:
    return latency(run_join, lambda x: sum(map(increment, range(x, x + MEMBER_COUNT))), count().__next__)


# Each row has a measurement and the units of its figures. `memory` is first, before allocators hold freed memory.
ROWS: dict[str, tuple[Callable[[], list[float]], dict[str, str]]] = {
    "memory": (memory, {"caller's peak / 40 MB array": "x", "worker's peak / 40 MB array": "x"}),
    "round-trip": (partial(call, increment, count().__next__), {"round trip": "ms"}),
    "handovers": (handovers, {"five handovers": "ms"}),
    "join": (join, {"join of ten": "ms"}),
    "image": (partial(call, digest_array, partial(image, 224, 224)), {"224x224 image": "ms"}),
    "array-600kb": (partial(call, digest_array, partial(floats, 600_000)), {"600 KB array": "ms"}),
    "frame": (partial(call, digest_array, partial(image, 1080, 1920)), {"1080p frame": "ms"}),
    "array-10mb": (partial(call, digest_array, partial(floats, 10 * MB)), {"10 MB array": "ms"}),
    "result": (partial(call, result_at, count().__next__), {"10 MB result": "ms"}),
    "bytes": (partial(call, digest_bytes, partial(random.bytes, 10 * MB)), {"10 MB of bytes": "ms"}),
    "table": (table, {"4 MB DataFrame": "ms", "4 MB of bytes": "ms", "DataFrame / bytes": "x"}),
    "map": (map_rate, {"map": "1/s"}),
    "gather": (gather_rate, {"gather": "1/s", "gather / map": "x"}),
}


def main(rows: list[str]) -> None:
    with started():
        for row in rows:
            measure, _ = ROWS[row]
            print(*measure())
