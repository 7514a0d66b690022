"""Runs CASE SETTINGS for `arqon-bench python`, and prints a JSON list of [figure, unit, value, remark].

The cluster is that of ARQON_SERVER and ARQON_TOKEN. Its files are in the directory `arqon` beside this script.
"""

import asyncio
import ctypes
import json
import os
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, replace
from functools import partial
from http.client import HTTPConnection
from importlib.util import find_spec
from pathlib import Path
from statistics import median, quantiles
from uuid import uuid4

import arqonbus
import streaming
from task_queues import TIMEOUT, cpu_seconds, double

HERE = Path(__file__).parent
PR_SET_PDEATHSIG = 1
BACKLOG_COUNT = 20_000
FAIR_JOB_COUNT = 300
IDLE_TASK_COUNT = 200
IDLE_PROCESS_COUNT = 4
IDLE_SETTLE_SECONDS = 6
# A multiple of the operators' heartbeat interval.
IDLE_SECONDS = 10
PACED_COUNT = 200
STREAM_SECONDS = 20
QUESTION_COUNT = 10_000
QUESTION_IDLE_SECONDS = 30
# Celery gets this fraction of the jobs, so that its rounds are not much longer.
CELERY_DIVISOR = 20
# The same for the jobs with steps, on both systems.
STEPS_DIVISOR = 100
ROUND_UNITS = {"jobs": "1/s", "CPU per job": "us", "round trip": "ms"}

Line = tuple[str, str, float, str]


@dataclass
class Settings:
    count: int
    rounds: int
    nodes: list[int]
    celery_python: str
    redis_server: str


@contextmanager
def running(*command: str, user: str | None = None, **variables: str) -> Iterator[subprocess.Popen[bytes]]:
    """A child process that ends with the block, or with this process."""
    prctl = ctypes.CDLL(None).prctl
    path = os.pathsep.join(filter(None, [str(HERE), os.environ.get("PYTHONPATH")]))
    with subprocess.Popen(
        command,
        env=os.environ | variables | {"PYTHONPATH": path},
        stdout=subprocess.PIPE,
        start_new_session=True,
        user=user,
        preexec_fn=lambda: prctl(PR_SET_PDEATHSIG, signal.SIGTERM),  # noqa: PLW1509 (no other thread is running)
    ) as child:
        try:
            yield child
        finally:
            if child.returncode is None:
                os.killpg(child.pid, signal.SIGKILL)


def await_line(child: subprocess.Popen[bytes], part: bytes) -> None:
    if not any(part in line for line in child.stdout or ()):
        sys.exit(f"{child.args!r} exited before it was ready")


def compare(settings: Settings, sides: dict[str, Callable[[], list[float]]], units: dict[str, str]) -> Iterator[Line]:
    """Runs the sides in alternating order. Each returns the figures of `units`; ratios divide those of the first."""
    rounds: dict[str, list[list[float]]] = {side: [] for side in sides}
    for number in range(settings.rounds):
        for side in reversed(sides) if number % 2 else sides:
            rounds[side].append(sides[side]())
    first, *others = sides
    for index, (figure, unit) in enumerate(units.items()):
        values = {side: [figures[index] for figures in rounds[side]] for side in sides}
        for side in sides:
            yield f"{figure}: {side}", unit, median(values[side]), f"rounds: {[round(x, 2) for x in values[side]]}"
        for side in others:
            ratio = median(own / other for own, other in zip(values[first], values[side]))
            yield f"{figure} ratio: {side}", "x", ratio, f"{first} / {side}"


def wheel(settings: Settings) -> Iterator[Line]:
    size = Path(arqonbus._core.__file__).stat().st_size
    profile = getattr(arqonbus._core, "PROFILE", "unknown")
    yield "size of the extension", "MB", size / 1e6, f"build profile: {profile}"


def figures_of(*command: str, **variables: str) -> list[float]:
    with running(*command, **variables) as caller:
        output, _ = caller.communicate()
    if caller.returncode:
        sys.exit(f"the caller exited with code {caller.returncode}")
    return [float(word) for word in output.split()]


def call(python: str, count: int, pids: list[int], **variables: str) -> list[float]:
    return figures_of(python, "-m", "task_queues", str(count), *map(str, pids), **variables)


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as probe:
        return int(probe.getsockname()[1])


@contextmanager
def serving(app: str, **variables: str) -> Iterator[int]:
    """The id of a worker process. It stops gracefully, so that the next worker gets all jobs."""
    with running(sys.executable, "-m", "arqonbus", "worker", app, **variables) as worker:
        yield worker.pid
        worker.terminate()
        worker.wait(TIMEOUT)


def on_arqonbus(settings: Settings, **variables: str) -> list[float]:
    with serving("task_queues:app", **variables) as worker:
        return call(sys.executable, settings.count, [worker, *settings.nodes], **variables)


@contextmanager
def celery_worker(settings: Settings, app: str, pool: str, fsyncs: bool) -> Iterator[tuple[list[int], dict[str, str]]]:
    """The ids of a worker and its new Redis server, and the variables for its callers."""
    port = free_port()
    options = f"--bind 127.0.0.1 --port {port}" + " --appendonly yes --appendfsync always" * fsyncs
    url = f"redis://127.0.0.1:{port}"
    # Celery's own variables would override the application's settings.
    variables = dict.fromkeys(["BENCH_REDIS_URL", "CELERY_BROKER_URL", "CELERY_RESULT_BACKEND"], url)
    # As root, a worker otherwise refuses pickle. Only the benchmark's caller uses this Redis server.
    variables["C_FORCE_ROOT"] = "1"
    command = f"-m celery -q -A {app} worker --pool {pool} --without-gossip --without-mingle --without-heartbeat"
    with (
        tempfile.TemporaryDirectory(dir=HERE) as data,
        running(settings.redis_server, *options.split(), "--dir", data) as redis,
    ):
        await_line(redis, b"Ready to accept")
        with running(settings.celery_python, "-W", "ignore", *command.split(), **variables) as worker:
            yield [worker.pid, redis.pid], variables


def on_celery(settings: Settings, pool: str, fsyncs: bool) -> list[float]:
    with celery_worker(settings, "task_queues", pool, fsyncs) as (pids, variables):
        return call(settings.celery_python, settings.count // CELERY_DIVISOR, pids, **variables)


def require_celery(settings: Settings) -> None:
    if not shutil.which(settings.redis_server):
        sys.exit(f"--redis-server {settings.redis_server}: not found; install Redis, or pass its path")
    python = settings.celery_python
    if not shutil.which(python) or subprocess.call([python, "-c", "import celery, redis"], stderr=subprocess.DEVNULL):
        sys.exit(f"--celery-python {python}: cannot import Celery; pip install 'celery[redis]' hiredis")


def celery(settings: Settings) -> Iterator[Line]:
    require_celery(settings)
    sides: dict[str, Callable[[], list[float]]] = {"ArqonBus": partial(on_arqonbus, settings)}
    for fsyncs in (False, True):
        for pool in ("prefork", "solo"):
            sides[f"Celery {pool}" + ", fsync" * fsyncs] = partial(on_celery, settings, pool, fsyncs)
    return compare(settings, sides, ROUND_UNITS)


@contextmanager
def postgres() -> Iterator[tuple[str, int]]:
    """The URL and process id of a new server, which fsyncs each commit."""
    programs = Path(subprocess.check_output(["pg_config", "--bindir"], text=True).strip())
    # PostgreSQL refuses to run as root.
    user = "postgres" if os.geteuid() == 0 else None
    with tempfile.TemporaryDirectory(dir=HERE) as data:
        shutil.chown(data, user or os.geteuid())
        initdb = [programs / "initdb", "--no-sync", "--auth=trust", "--username=bench", data]
        subprocess.run(initdb, user=user, cwd=data, stdout=subprocess.DEVNULL, check=True)
        port = free_port()
        options = f"-h 127.0.0.1 -p {port} --unix_socket_directories= --log_min_messages=panic"
        with running(str(programs / "postgres"), "-D", data, *options.split(), user=user) as server:
            while subprocess.call([programs / "pg_isready", "-q", "-h", "127.0.0.1", "-p", str(port)]):
                assert server.poll() is None, "PostgreSQL has exited"
            try:
                yield f"postgresql+psycopg://bench@127.0.0.1:{port}/postgres", server.pid
            finally:
                server.send_signal(signal.SIGINT)
                server.wait(TIMEOUT)


def on_dbos(settings: Settings, has_queue: bool) -> list[float]:
    with postgres() as (url, server):
        if not has_queue:
            return call(sys.executable, settings.count, [server], BENCH_POSTGRES_URL=url, BENCH_IN_CALLER="1")
        with running(sys.executable, "-c", "import task_queues; task_queues.serve()", BENCH_POSTGRES_URL=url) as worker:
            await_line(worker, b"ready")
            return call(sys.executable, settings.count, [worker.pid, server], BENCH_POSTGRES_URL=url)


def dbos(settings: Settings) -> Iterator[Line]:
    if not shutil.which("pg_config") or not find_spec("dbos"):
        sys.exit("the dbos case needs PostgreSQL's pg_config on the PATH, and DBOS: pip install dbos")
    settings = replace(settings, count=settings.count // STEPS_DIVISOR)
    sides: dict[str, Callable[[], list[float]]] = {
        "ArqonBus": partial(on_arqonbus, settings, BENCH_STEPS="default"),
        "DBOS": partial(on_dbos, settings, has_queue=True),
        "DBOS, no queue": partial(on_dbos, settings, has_queue=False),
        "ArqonBus, replay_safe": partial(on_arqonbus, settings, BENCH_STEPS="replay_safe"),
    }
    return compare(settings, sides, ROUND_UNITS)


def workload_rows(wanted: str, *peers: str) -> list[str]:
    """The rows of `workloads` with these names, or all."""
    if missing := [name for name in ["numpy", "pandas", "pyarrow", *peers] if not find_spec(name)]:
        sys.exit(f"this case needs more packages: pip install {' '.join(missing)}")
    from workloads import ROWS

    names = wanted.split(",") if wanted else list(ROWS)
    if unknown := [row for row in names if row not in ROWS]:
        sys.exit(f"BENCH_ROWS: unknown row {unknown[0]!r}; choose from {', '.join(ROWS)}")
    return [row for row in ROWS if row in names]


def compare_workloads(settings: Settings, rows: list[str], has_ray: bool, celery_pools: list[str]) -> Iterator[Line]:
    from workloads import ROWS

    caller = partial(figures_of, sys.executable, "-c", f"import workloads; workloads.main({rows})")

    def own() -> list[float]:
        seed = str(uuid4().int)
        with serving("workloads:app", BENCH_SEED=seed):
            return caller(BENCH_SEED=seed)

    def with_celery(pool: str) -> list[float]:
        with celery_worker(settings, "workloads", pool, fsyncs=False) as (_, variables):
            return caller(**variables)

    sides: dict[str, Callable[[], list[float]]] = {"ArqonBus": own}
    if has_ray:
        sides["Ray"] = partial(caller, BENCH_ON_RAY="1")
    sides |= {f"Celery {pool}": partial(with_celery, pool) for pool in celery_pools}
    units = {figure: unit for row in rows for figure, unit in ROWS[row][1].items()}
    return compare(replace(settings, rounds=(settings.rounds + 1) // 2), sides, units)


def ray(settings: Settings) -> Iterator[Line]:
    has_ray = not os.environ.get("BENCH_WITHOUT_RAY")
    rows = workload_rows(os.environ.get("BENCH_ROWS", ""), *["ray"] * has_ray)
    return compare_workloads(settings, rows, has_ray, [])


def peers(settings: Settings) -> Iterator[Line]:
    rows = workload_rows("round-trip,image,frame,map", "ray")
    settings = replace(settings, celery_python=sys.executable)
    require_celery(settings)
    return compare_workloads(settings, rows, True, ["prefork", "solo"])


def fairness(settings: Settings) -> Iterator[Line]:
    def cost(key_count: int) -> list[float]:
        queue = f"fair{uuid4().hex}.jobs"
        with arqonbus.BusClient.connect() as bus:
            bus.create_topic(queue)
            bus.configure_queue(queue, fair=True)
            keys = (f"user-{number % key_count}" for number in range(BACKLOG_COUNT))
            bus.publish_many(queue, [arqonbus.new_event(b"1", fairness_key=key) for key in keys])
            with bus.worker(queue, parallelism=1) as worker:
                jobs = iter(worker)
                next(jobs).complete(b"1")
                before = cpu_seconds(settings.nodes)
                for _ in range(FAIR_JOB_COUNT):
                    next(jobs).complete(b"1")
                return [(cpu_seconds(settings.nodes) - before) / FAIR_JOB_COUNT * 1e3]

    return compare(
        settings, {"10,000 keys": lambda: cost(10_000), "10 keys": lambda: cost(10)}, {"node CPU per job": "ms"}
    )


def partitions(settings: Settings) -> Iterator[Line]:
    def step(number: int) -> list[float]:
        began = time.monotonic()
        time.sleep(0.05)
        return [began, time.monotonic()]

    def seconds(count: int) -> list[float]:
        app = arqonbus.App()
        task = app.task(name=f"step{uuid4().hex}", partitions=count, parallelism=1)(step)
        jobs = [task.options(key="customer-1").submit(number) for number in range(24)]
        app.start()
        times = [moment for job in jobs for moment in job.result(TIMEOUT)]
        app.stop()
        return [max(times) - min(times)]

    return compare(settings, {"32 partitions": lambda: seconds(32), "1 partition": lambda: seconds(1)}, {"time": "s"})


def serve_idle_tasks(creates_queues: bool) -> None:
    """One worker process of `idle`."""
    app = arqonbus.App()
    tasks = [app.task(name=f"idle{number}")(double) for number in range(IDLE_TASK_COUNT)]
    with ThreadPoolExecutor(8) as pool:
        jobs = list(pool.map(lambda task: task.submit(1), tasks if creates_queues else []))
    app.start()
    assert all(job.result(TIMEOUT) == double(1) for job in jobs)
    print("ready", flush=True)
    signal.pause()


def counters(*names: str) -> list[float]:
    """The sums of these counters over all nodes."""
    pages = ""
    for config in max(HERE.glob("arqon/*/node-1.toml")).parent.glob("node-*.toml"):
        address = re.findall(r'^admin = "(.*)"', config.read_text(), re.MULTILINE)[0]
        with closing(HTTPConnection(address, timeout=TIMEOUT)) as connection:
            connection.request("GET", "/metrics")
            pages += connection.getresponse().read().decode()
    values = [re.findall(rf"^arqon_{name}_total (\S+)", pages, re.MULTILINE) for name in names]
    assert all(values), f"the nodes do not report all of {names}"
    return [sum(map(float, of_nodes)) for of_nodes in values]


def idle(settings: Settings) -> Iterator[Line]:
    with ExitStack() as stack:
        workers = []
        for number in range(IDLE_PROCESS_COUNT):
            program = f"import scenarios; scenarios.serve_idle_tasks({number == 0})"
            workers.append(stack.enter_context(running(sys.executable, "-c", program)))
            await_line(workers[-1], b"ready")
        time.sleep(IDLE_SETTLE_SECONDS)
        groups = [settings.nodes, [worker.pid for worker in workers]]
        began = time.monotonic()
        before = counters("log_flushes", "requests")
        cpu_before = [cpu_seconds(pids) for pids in groups]
        time.sleep(IDLE_SECONDS)
        for name, pids, earlier in zip(["nodes", "workers"], groups, cpu_before):
            yield f"CPU of the {name}", "cores", (cpu_seconds(pids) - earlier) / IDLE_SECONDS, ""
        seconds = time.monotonic() - began
        for name, later, earlier in zip(["flushes", "requests"], counters("log_flushes", "requests"), before):
            yield name, "1/s", (later - earlier) / seconds, "all nodes"
        assert all(worker.poll() is None for worker in workers), "a worker has exited"


def stream(settings: Settings) -> Iterator[Line]:
    with serving("streaming:app"):
        streaming.item_latencies(1)
        sides = {"item": streaming.item_latencies, "publish": streaming.publish_latencies}
        medians = {name: partial(lambda run: [median(run(PACED_COUNT)) * 1e3], run) for name, run in sides.items()}
        yield from compare(settings, dict(medians), {"latency": "ms"})
        cpu_before, began = cpu_seconds([os.getpid(), *settings.nodes]), time.monotonic()
        latencies = asyncio.run(streaming.concurrent_latencies(STREAM_SECONDS))
        seconds = time.monotonic() - began
        jobs = f"{streaming.JOB_COUNT} jobs"
        yield f"{jobs}: items", "1/s", len(latencies) / seconds, "with the start and the end of the jobs"
        yield f"{jobs}: median latency", "ms", median(latencies) * 1e3, "from when the item was due"
        yield f"{jobs}: 99th percentile", "ms", quantiles(latencies, n=100)[-1] * 1e3, ""
        yield (
            f"{jobs}: CPU",
            "cores",
            (cpu_seconds([os.getpid(), *settings.nodes]) - cpu_before) / seconds,
            "all processes",
        )


def questions(settings: Settings) -> Iterator[Line]:
    def idle_cores() -> float:
        time.sleep(IDLE_SETTLE_SECONDS)
        before = cpu_seconds(settings.nodes)
        time.sleep(QUESTION_IDLE_SECONDS)
        return (cpu_seconds(settings.nodes) - before) / QUESTION_IDLE_SECONDS

    def answer(question: arqonbus.OpenQuestion[bool]) -> float:
        job, began = jobs[question.arguments["order"]], time.monotonic()
        question.answer(True)
        assert job.result(TIMEOUT)
        return time.monotonic() - began

    with serving("streaming:app"):
        streaming.item_latencies(1)
        yield "CPU of the nodes: no question", "cores", idle_cores(), ""
        jobs = [streaming.review.submit(order) for order in range(QUESTION_COUNT)]
        while len(pending := streaming.approve.pending()) < QUESTION_COUNT:
            time.sleep(1)
        yield f"CPU of the nodes: {QUESTION_COUNT:,} questions", "cores", idle_cores(), "each with a join"
        began = time.monotonic()
        streaming.approve.pending()
        yield "listing them", "ms", (time.monotonic() - began) * 1e3, ""
        yield "from an answer to its join's result", "ms", median(map(answer, pending[:100])) * 1e3, "median"


if __name__ == "__main__":
    functions = (wheel, celery, dbos, ray, peers, fairness, partitions, idle, stream, questions)
    cases = {case.__name__: case for case in functions}
    print(json.dumps(list(cases[sys.argv[1]](Settings(**json.loads(sys.argv[2]))))))
