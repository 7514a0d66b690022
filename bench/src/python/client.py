"""The Python side of `arqon-bench python`: runs CASE COUNT NAME and prints its figures, the elapsed seconds first.

Reads the ArqonBus address and token from ARQON_SERVER and ARQON_TOKEN, and the NATS address from NATS_URL.
"""

import asyncio
import importlib
import itertools
import os
import subprocess
import sys
import time
from pathlib import Path
from resource import RUSAGE_SELF, getrusage

PAYLOAD = bytes(range(256)) * 4
BATCH = 1_000
IN_FLIGHT_MAX = 4_096
IDLE_TIMEOUT = 30.0


def cpu_seconds() -> float:
    used = getrusage(RUSAGE_SELF)
    return used.ru_utime + used.ru_stime


def batches(count: int, topic: str) -> float:
    from arqonbus import BusClient

    with BusClient.connect() as bus:
        bus.create_topic(topic)
        bus.publish(topic, PAYLOAD)
        began = time.perf_counter()
        for _ in range(count // BATCH):
            bus.publish_many(topic, [PAYLOAD] * BATCH)
        return time.perf_counter() - began


def send(count: int, topic: str) -> float:
    from arqonbus import BusClient

    with BusClient.connect() as bus:
        bus.create_topic(topic)
        bus.publish(topic, PAYLOAD)
        began = time.perf_counter()
        for _ in range(count):
            last = bus.send(topic, PAYLOAD)
        bus.flush()
        seconds = time.perf_counter() - began
        assert last.wait().offset == count
        return seconds


def work(count: int, topic: str) -> float:
    from arqonbus import BusClient, Job

    with BusClient.connect() as bus:
        bus.create_topic(topic)
        for _ in range(count // BATCH):
            bus.publish_many(topic, [PAYLOAD] * BATCH)
        with bus.worker(topic, parallelism=BATCH) as worker:
            began, done = time.perf_counter(), 0
            while done < count:
                jobs = worker.next_many(BATCH, IDLE_TIMEOUT)
                assert jobs, f"timed out waiting for {count - done} jobs"
                assert not Job.ack_all(jobs)
                done += len(jobs)
            return time.perf_counter() - began


def handler(count: int, topic: str) -> float:
    """Return CPU seconds including results, extrapolated from the last 90% of the jobs."""
    from arqonbus import BusClient, JobMessage

    used: list[float] = []
    numbers = itertools.count(1)

    def answer(bus: BusClient, job: JobMessage) -> object:
        number = next(numbers)
        if number in (count // 10, count):
            used.append(cpu_seconds())
        if number == count:
            bus.stop()
        return {"job_id": job.job_id, "sum": 3}

    with BusClient.connect() as bus:
        bus.create_topic(topic)
        bus.publish_many(topic, [{"job_id": str(number), "a": 1, "b": 2} for number in range(count)])
        bus.register_operator("bench", "generic")
        bus.subscribe(topic, answer)
        bus.run_forever()
    return (used[1] - used[0]) / (count - count // 10) * count


def resident_size() -> int:
    return int(Path("/proc/self/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")


def doubler(count: int, topic: str) -> float:
    """The operator of `sweep`. It runs until its standard input is closed."""
    from arqonbus import BusClient

    with BusClient.connect() as bus:
        bus.register_operator("bench", "generic")
        bus.subscribe(topic, lambda bus, job: {"y": 2 * job.payload["x"]})
        bus.start()
        print(flush=True)
        sys.stdin.read()
    return 0.0


def sweep(count: int, topic: str) -> str:
    """Return the elapsed seconds, the CPU seconds, and the bytes that the sweep holds beyond its parameters."""
    from arqonbus import BusClient

    with BusClient.connect() as bus:
        bus.create_topic(topic)
        command = [sys.executable, __file__, "doubler", "0", topic]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as operator:
            assert operator.stdout is not None and operator.stdout.readline(), "the operator did not start"
            parameters = [{"x": number} for number in range(count)]
            began, cpu_before, size_before = time.perf_counter(), cpu_seconds(), resident_size()
            points = bus.map(topic, parameters, progress=False)
            for number, point in enumerate(points):
                assert point.json() == {"y": 2 * number}
            figures = time.perf_counter() - began, cpu_seconds() - cpu_before, resident_size() - size_before
            operator.communicate()
    return " ".join(map(str, figures))


TASKS = """
from arqonbus import App

app = App()

@app.task(name={name!r})
{keyword} double(x: int) -> dict[str, int]:
    return dict(y=2 * x)
"""


def task(count: int, topic: str, keyword: str = "def") -> float:
    name = topic.removesuffix(".jobs")
    module = Path(__file__).with_name(f"{name}.py")
    module.write_text(TASKS.format(name=name, keyword=keyword))
    double = importlib.import_module(name).double
    with subprocess.Popen([sys.executable, "-m", "arqonbus", "worker", module]) as worker:
        try:
            double.submit(0).result(IDLE_TIMEOUT)
            began = time.perf_counter()
            for number, value in enumerate(double.map(range(count), progress=False)):
                assert value == {"y": 2 * number}
            return time.perf_counter() - began
        finally:
            worker.terminate()


def history(count: int, topic: str) -> str:
    """Return the elapsed seconds and the peak resident bytes. Another process runs the jobs first."""
    from arqonbus import BusClient
    from pyarrow import parquet

    subprocess.run([sys.executable, __file__, "handler", str(count), topic], check=True, stdout=subprocess.DEVNULL)
    with BusClient.connect() as bus:
        file, began = Path(__file__).with_name("history.parquet"), time.perf_counter()
        bus.history(topic).to_parquet(file)
        figures = f"{time.perf_counter() - began} {getrusage(RUSAGE_SELF).ru_maxrss * 1_024}"
    assert parquet.read_table(file, columns=["outcome"])["outcome"].to_pylist() == ["succeeded"] * count
    return figures


async def nats_send(count: int, stream: str) -> float:
    import nats

    connection = await nats.connect(os.environ["NATS_URL"])
    jetstream = connection.jetstream(publish_async_max_pending=IN_FLIGHT_MAX)
    await jetstream.add_stream(name=stream, subjects=[stream])
    await jetstream.publish(stream, PAYLOAD)
    began = time.perf_counter()
    for _ in range(count):
        last = await jetstream.publish_async(stream, PAYLOAD, wait_stall=IDLE_TIMEOUT)
    await jetstream.publish_async_completed()
    seconds = time.perf_counter() - began
    assert (await last).seq == count + 1
    await connection.close()
    return seconds


async def nats_work(count: int, stream: str) -> float:
    import nats

    connection = await nats.connect(os.environ["NATS_URL"])
    jetstream = connection.jetstream(publish_async_max_pending=IN_FLIGHT_MAX)
    await jetstream.add_stream(name=stream, subjects=[stream])
    for _ in range(count):
        await jetstream.publish_async(stream, PAYLOAD, wait_stall=IDLE_TIMEOUT)
    await jetstream.publish_async_completed()
    config = nats.js.api.ConsumerConfig(max_ack_pending=10 * BATCH)
    jobs = await jetstream.pull_subscribe(stream, durable="bench", config=config)
    began, done = time.perf_counter(), 0
    while done < count:
        messages = await jobs.fetch(BATCH, timeout=IDLE_TIMEOUT)
        for message in messages:
            await message.ack()
        done += len(messages)
    # Once the flush returns, the server has read all acknowledgements.
    await connection.flush()
    seconds = time.perf_counter() - began
    await connection.close()
    return seconds


CASES = {
    "batches": batches,
    "send": send,
    "work": work,
    "handler": handler,
    "map": sweep,
    "task": task,
    "async-task": lambda count, topic: task(count, topic, "async def"),
    "history": history,
    "doubler": doubler,
    "nats-send": lambda count, name: asyncio.run(nats_send(count, name)),
    "nats-work": lambda count, name: asyncio.run(nats_work(count, name)),
}

if __name__ == "__main__":
    case, count, name = sys.argv[1:]
    print(CASES[case](int(count), name))
