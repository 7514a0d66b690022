"""A pipeline replay with export, prune and restore, and the large payloads of its steps."""

import subprocess
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from arqonbus import BusClient, BusError, JobMessage
from arqonbus.circuits import Circuits
from arqonbus.testing import LocalBus

WAIT = 120
LARGE = 2 << 20


@pytest.fixture
def stack() -> Iterator[ExitStack]:
    with ExitStack() as stack:
        yield stack


def serve(stack: ExitStack, local: LocalBus, operator: str, function: Callable[[Any], Any]) -> None:
    def handle(_: BusClient, job: JobMessage) -> dict[str, Any]:
        return {"n": function(job.payload["n"])}

    name, version = operator.split("@")
    client = stack.enter_context(local.connect())
    client.register_operator(f"{name}-{version}", name, version=version)
    client.subscribe(f"{name}.jobs", handle, replays="also" if version == "1" else "only", replay_safe=True)
    client.start()
    stack.callback(client.stop)


def record(stack: ExitStack) -> tuple[LocalBus, BusClient]:
    """Sends three numbers through `a`, which makes a text of that length, and `b`, which strips and measures it."""
    local = stack.enter_context(LocalBus())
    bus = stack.enter_context(local.connect())
    for topic in ("in", "a.jobs", "b.jobs"):
        bus.create_topic(topic)
    bus.configure_queue("a.jobs", large_payloads=True)
    edges = [
        {"name": "enter", "from": "in", "to": "a.jobs", "start": "earliest"},
        {"name": "forward", "from": "a.results", "to": "b.jobs", "start": "earliest", "job_options": "drop"},
    ]
    manifest = {"apiVersion": "arqonbus/v1", "kind": "Circuit", "metadata": {"name": "c"}}
    Circuits(bus).apply({**manifest, "spec": {"edges": edges}})
    serve(stack, local, "a@1", lambda n: "x" * n)
    serve(stack, local, "b@1", lambda text: len(text.strip()))
    for n in range(3):
        bus.publish("in", {"n": n})
    with bus.consume("b.results") as results:
        assert all(results.next(WAIT) for _ in range(3))
    bus.replays.start_pipeline(circuit="c", operators="a@2", name="r")
    return local, bus


def assert_passes(bus: BusClient) -> None:
    bus.replays.wait("r", timeout=WAIT, progress=False)
    diff = bus.replays.diff("r")
    assert (diff.verdict, diff.counts["equal"]) == ("pass", 3)


def test_a_journal_is_neither_exported_nor_pruned_before_its_source(stack: ExitStack, tmp_path: Path) -> None:
    local, bus = record(stack)
    local.run("export", tmp_path / "all")
    assert not list(tmp_path.rglob("in.replays.1*"))
    next(tmp_path.rglob("in.replays.yaml")).unlink()
    local.run("apply", "-f", tmp_path / "all", "--prune", "--yes")
    assert {"in.replays", "in.replays.1"} <= set(local.run("topic", "list").split())

    local.run("export", tmp_path / "queues", "--only", "topic/a.jobs", "--only", "topic/b.jobs")
    with pytest.raises(BusError, match="arqon replay cancel r"):
        local.run("apply", "-f", tmp_path / "queues", "--prune", "--yes")
    bus.replays.cancel("r")
    local.run("apply", "-f", tmp_path / "queues", "--prune", "--yes")
    assert "in.replays" not in local.run("topic", "list")


def test_a_step_gets_a_large_payload_from_a_queue_that_never_sent_it_one(stack: ExitStack) -> None:
    local, bus = record(stack)
    serve(stack, local, "a@2", lambda n: "x" * n + " " * LARGE * (n == 1))
    assert_passes(bus)


@pytest.mark.full
def test_a_restored_cluster_continues_a_replay_whose_step_was_running(stack: ExitStack, tmp_path: Path) -> None:
    running = threading.Event()
    released = threading.Event()

    def hang(n: int) -> str:
        running.set()
        released.wait(WAIT)
        return "x" * n

    with ExitStack() as original:
        local, _ = record(original)
        serve(original, local, "a@2", hang)
        original.callback(released.set)
        command = [local.program, "replay", "status", "r", "--wait"]
        driver = original.enter_context(subprocess.Popen(command, env=local.environment))
        original.callback(driver.kill)
        assert running.wait(WAIT)
        local.run("cluster", "backup", "--to", tmp_path / "backup")

    local = stack.enter_context(LocalBus(options=["--restore-from", tmp_path / "backup", "--archive", tmp_path / "a"]))
    serve(stack, local, "a@2", lambda n: "x" * n)
    serve(stack, local, "b@1", len)
    assert_passes(stack.enter_context(local.connect()))
