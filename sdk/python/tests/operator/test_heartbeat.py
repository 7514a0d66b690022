"""The operators of one client share a heartbeat."""

from __future__ import annotations

import json
import re
import time
import tomllib
import urllib.request
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from arqonbus import BusClient, LocalBus, _core

Operators = dict[str, dict[str, Any]]


def register(bus: BusClient, name: str, operator_type: str = "task") -> _core.Presence:
    core = bus._connection.core
    return core.register_operator(name, operator_type, version="1", stage="staging", hardware_profile="cpu").wait()


def listed(node: LocalBus, condition: Callable[[Operators], object]) -> Operators:
    """Waits until the live operators meet the condition."""
    deadline = time.monotonic() + 90
    while True:
        known = json.loads(node.run("operator", "list", "--json"))["operators"]
        if condition(live := {operator["operator_id"]: operator for operator in known if operator["live"]}):
            return live
        assert time.monotonic() < deadline, live
        time.sleep(0.5)


def next_heartbeat(node: LocalBus, count: int) -> None:
    """Waits for one entry that renews `count` operators."""
    before = max(operator["last_heartbeat_ms"] for operator in listed(node, bool).values())

    def is_renewed(live: Operators) -> bool:
        times = [operator["last_heartbeat_ms"] for operator in live.values()]
        return max(times, default=0) > before and times.count(max(times)) == count

    listed(node, is_renewed)


def counters(node: LocalBus) -> list[float]:
    admin = tomllib.loads(Path(node.info["data"], "node-1.toml").read_text())["listen"]["admin"]
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"http://{admin}/metrics") as response:
        values = dict(re.findall(r"^arqon_log_(\w+)_total (\S+)", response.read().decode(), re.MULTILINE))
    return [float(values["appended_entries"]), float(values["written_bytes"])]


@pytest.mark.full
def test_a_heartbeat_of_200_operators_is_one_small_entry(node: LocalBus) -> None:
    def is_one_small_entry() -> bool:
        before = counters(node)
        next_heartbeat(node, 200)
        entries, size = (after - first for first, after in zip(before, counters(node), strict=True))
        return entries == 1 and size < 1_000

    with node.connect() as bus:
        operators = [register(bus, f"t{number}") for number in range(200)]
        jobs = bus.create_topic("held.jobs").name
        worker = bus.worker(jobs, parallelism=3, lease=600)
        operators[7].count_jobs_of(worker._core)
        held = [bus.submit(jobs, {}) and worker.next(30) for _ in range(3)]
        # An interval can also hold the periodic registration, or an entry of another log.
        assert any(is_one_small_entry() for _ in range(8))
        listed(node, lambda live: live["t7"]["running_jobs"] == len(held))


def test_an_operator_that_is_denied_is_dropped_or_leaves_takes_no_other_with_it(node: LocalBus) -> None:
    def token(*types: str) -> str:
        grants = [f"--permission=execute:{name}" for name in types]
        return node.run("token", f"--key={node.info['data']}/token.pem", "--tenant=local", "--subject=w", *grants)

    with BusClient.connect(node.url, token=token("task", "other").strip()) as bus:
        operators = {name: register(bus, name) for name in ("a", "b", "dropped", "left")}
        denied = register(bus, "denied", "other")
        listed(node, lambda live: "denied" in live)
        bus._connection.core.renew_token(token("task").strip()).wait()
        del operators["dropped"]
        operators["left"].leave().wait()
        listed(node, lambda live: live.keys() == {"a", "b"} and denied.failure_count)
        assert operators["a"].failure_count == operators["b"].failure_count == 0
