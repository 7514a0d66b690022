"""Progress, job logs, labels and presence, as the command line shows them."""

import asyncio
import json
import logging
import os
import socket
import subprocess
import time
from collections.abc import Iterator
from typing import Any
from uuid import uuid4

import numpy
import pytest

from arqonbus import AsyncBusClient, AsyncJobMessage, BusClient, Invalid, JobFailed, JobMessage
from arqonbus.local import LocalBus, find_program

model = logging.getLogger("model")


@pytest.fixture(scope="module")
def cluster() -> Iterator[dict[str, str]]:
    """The addresses of a node and its Shield."""
    with LocalBus() as local:
        yield local.info


@pytest.fixture
def queue(cluster: dict[str, str]) -> str:
    with BusClient.connect(cluster["server"], token=cluster["token"]) as bus:
        return bus.create_topic(f"test-{uuid4().hex}.jobs").name


@pytest.fixture(params=["server", "shield"])
def client(cluster: dict[str, str], request: pytest.FixtureRequest) -> Iterator[BusClient]:
    with BusClient.connect(cluster[request.param], token=cluster["token"]) as bus:
        yield bus


def logs(cluster: dict[str, str], queue: str, offset: int = 0) -> tuple[str, str]:
    """A job's log, and its progress reports."""
    environment = os.environ | {"ARQON_SERVER": cluster["server"], "ARQON_TOKEN": cluster["token"]}
    command = [find_program(), "job", "logs", f"{queue}/0/{offset}"]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=True, timeout=30)
    return done.stdout, done.stderr


def test_a_handler_reports_progress_records_and_tracebacks(
    cluster: dict[str, str], client: BusClient, queue: str
) -> None:
    def handle(_: BusClient, job: JobMessage) -> object:
        if job.attempt == 1:
            raise TimeoutError("slow disk")
        job.log("epoch", 1, "\udcff")
        model.warning("loss is %s", 0.5)
        job.progress(3, 4, "training")
        return numpy.ones((2, 3), "float32")

    client.register_operator("reports-1")
    client.subscribe(queue, handle, retry_on=TimeoutError, backoff=0, capture_logging=True)
    client.start()
    model.warning("outside a handler")
    array = client.submit(queue, {}).result(timeout=30).array()
    assert (array.dtype, array.shape) == ("float32", (2, 3))
    log, progress = logs(cluster, queue)
    assert log.startswith("Traceback") and ", in handle\n" in log
    assert log.endswith("TimeoutError: slow disk\nepoch 1 \\udcff\nWARNING model: loss is 0.5\n")
    assert "3/4" in progress and "training" in progress


def test_tracebacks_and_records_can_be_kept_out(cluster: dict[str, str], client: BusClient, queue: str) -> None:
    def handle(_: BusClient, job: JobMessage) -> None:
        model.warning("secret")
        job.log("public")
        raise ValueError

    client.register_operator("reports-1")
    client.subscribe(queue, handle, tracebacks=False)
    client.start()
    with pytest.raises(JobFailed):
        client.submit(queue, {}).result(timeout=30)
    assert logs(cluster, queue)[0] == "public\n"


def test_the_records_of_an_async_batch_go_to_each_job(cluster: dict[str, str], queue: str) -> None:
    async def handle(bus: AsyncBusClient, batch: list[AsyncJobMessage]) -> object:
        model.warning("batch of %d", len(batch))
        batch[1].log("second")
        bus.stop()
        return [{}, {}]

    async def main() -> None:
        async with await AsyncBusClient.connect(cluster["shield"], token=cluster["token"]) as bus:
            await bus.publish_many(queue, [{}, {}])
            await bus.register_operator("reports-1")
            bus.subscribe(queue, handle, batch_size=2, linger=60, capture_logging=True)
            await bus.run_forever(signals=False)

    asyncio.run(main())
    shared = "WARNING model: batch of 2\n"
    assert [logs(cluster, queue, offset)[0] for offset in (0, 1)] == [shared, shared + "second\n"]


def test_only_a_worker_with_the_labels_gets_the_job(cluster: dict[str, str], client: BusClient, queue: str) -> None:
    client.submit(queue, {}, headers={"arqonbus-needs": "gpu,model=a,zone=b"})
    client.submit(queue, {}, headers={"arqonbus-needs": "ssd"})
    with client.worker(queue, labels=["ssd", "gpu"]) as worker:
        job = worker.next(timeout=30)
        assert job is not None and job.event.offset == 1
        job.log("from a worker")
        job.complete({})
    assert logs(cluster, queue, 1)[0] == "from a worker\n"
    client.register_operator("reports-1", hardware_profile="gpu", labels=["model=a"])
    client.subscribe(queue, lambda *_: {"ran": True}, group="default", labels=["zone=b"])
    client.start()
    assert client.job_at(queue, 0, 0).result(timeout=30).json() == {"ran": True}
    with pytest.raises(Invalid, match="^labels"):
        client.worker(queue, labels=["two words"])


@pytest.mark.full
def test_an_operator_shows_its_process_and_running_jobs(local_bus: LocalBus, bus: BusClient, jobs: str) -> None:
    def listed() -> Any:
        known = json.loads(local_bus.run("operator", "list", "--json"))["operators"]
        return next((one["host"], one["pid"], one["running_jobs"]) for one in known if one["operator_id"] == "held-1")

    bus.register_operator("held-1")
    bus.submit(jobs, {})
    with bus.worker(jobs, operator_id="held-1") as worker:
        job, deadline = worker.next(timeout=30), time.monotonic() + 30
        while listed() != (socket.gethostname(), os.getpid(), 1):
            assert job is not None and time.monotonic() < deadline, listed()
