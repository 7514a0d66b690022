"""Replays from Python."""

import re
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta
from pathlib import Path
from subprocess import Popen
from typing import Any
from unittest.mock import Mock

import pytest

from arqonbus import BusClient, BusError, Invalid, JobMessage, NotFound, TimedOut
from arqonbus.replays import Canary, Replays
from arqonbus.testing import LocalBus

TEXT = "<script>\x1b[2J"


def old(bus: BusClient, job: JobMessage) -> dict[str, Any]:
    return {"vector": [1.0, 0.0], "score": 1.0}


def new(bus: BusClient, job: JobMessage) -> dict[str, Any]:
    if job.payload["n"] == 2:
        raise ValueError(TEXT)
    return {"vector": [1.0, job.payload["n"] / 10], "score": 1.001}


@pytest.fixture
def operator(local_bus: LocalBus, bus: BusClient, jobs: str) -> Iterator[str]:
    """Version 1 has run six jobs, and version 2 waits for a replay."""
    kind = jobs.removesuffix(".jobs")
    with ExitStack() as stack:
        for version, handler in (("1", old), ("2", new)):
            client = stack.enter_context(local_bus.connect())
            client.register_operator(f"{kind}-{version}", kind, version=version)
            client.subscribe(jobs, handler, replays="also" if version == "1" else "only", replay_safe=True)
            client.start()
            stack.callback(client.stop)
        bus.map(jobs, [{"n": number, "text": TEXT} for number in range(6)]).rows()
        yield f"{kind}@2"


def test_a_diff_is_a_table_with_the_worst_jobs_first(bus: BusClient, jobs: str, operator: str) -> None:
    replays, bar = Replays(bus), Mock()
    name = replays.start(jobs, operator, start=timedelta(hours=1), baseline=True)
    assert replays.wait(name, progress=lambda **_: bar)["phase"] == "done"
    assert sum(call.args[0] for call in bar.update.call_args_list) == 6

    diff = replays.diff(name, cosine={"vector": 0.95}, absolute=0.01)
    kinds = [(2, "newly_failing"), (5, "changed"), (4, "changed"), (3, "equal"), (1, "equal"), (0, "equal")]
    assert [(row["offset"], row["kind"]) for row in diff.rows()] == kinds
    assert [job["job"]["offset"] for job in diff.summary["worst"]] == [2, 5, 4]
    assert diff.to_pandas()["value"][1] == pytest.approx(1 - 1.25**-0.5)
    assert (diff.counts["changed"], diff.distributions[0]["measure"]) == (2, "cosine_distance")
    assert "&lt;script&gt;" in diff._repr_html_() and "<script>" not in diff._repr_html_()
    assert "1 newly failing, 2 changed, 3 equal" in repr(diff) and "\x1b" not in repr(diff)

    best = replays.diff(name, rows_max=2, ignore="vector", relative={"score": 1e-6})
    assert [(row["offset"], row["path"]) for row in best.rows()] == [(2, None), (0, "score")]


def test_a_promotion_is_checked_and_can_be_undone(bus: BusClient, jobs: str, operator: str, tmp_path: Path) -> None:
    replays, rules = Replays(bus), tmp_path / "rules.toml"
    rules.write_text('[[rule]]\nschema = "*"\ntolerance = [{ path = "**", absolute = 1 }]\n')
    name = replays.start(jobs, operator, start=datetime(2020, 1, 1, tzinfo=UTC), filter="-1 < data.n && data.n != 2")
    replays.wait(name)
    with pytest.raises(BusError, match="5"):
        replays.promote(name, retire="1")
    assert replays.promote(name, retire="1", rules=rules, min_jobs=5)["operator"] == operator
    assert bus.submit(jobs, {"n": 0}).result(timeout=30).operator_version == "2"
    replays.undo(name)
    assert bus.submit(jobs, {"n": 0}).result(timeout=30).operator_version == "1"


@pytest.mark.full
@pytest.mark.parametrize("outcome", ["passed", "overridden"])
def test_a_refusal_outlasts_its_replay(
    local_bus: LocalBus, bus: BusClient, jobs: str, operator: str, outcome: str
) -> None:
    def replay(selection: str) -> str:
        name = bus.replays.start(jobs, operator, filter=selection)
        bus.replays.wait(name)
        return name

    failed = replay("data.n != 2")
    with pytest.raises(BusError, match=r"pass accept=\[.*result.score") as refusal:
        bus.replays.promote(failed, retire="1")
    names = re.findall('"(.+?)"', str(refusal.value))
    local_bus.run("replay", "delete", failed, "--yes")
    one = replay("data.n == 0")
    for canary in None, 0.5:
        with pytest.raises(BusError, match="was refused.*at least 5 jobs"):
            bus.replays.promote(one, retire="1", absolute=1, canary=canary)
    with pytest.raises(BusError, match="was refused"):
        local_bus.run("replay", "promote", one, "--retire", "1", *(f"--accept={name}" for name in names))
    assert bus.submit(jobs, {"n": 0}).result(timeout=30).operator_version == "1"

    if outcome == "passed":
        bus.replays.promote(replay("data.n != 2"), retire="1", accept=names)
    else:
        bus.replays.promote(one, retire="1", override=operator)
    assert bus.submit(jobs, {"n": 0}).result(timeout=30).operator_version == "2"


def test_a_canary_is_checked_raised_and_completed(bus: BusClient, jobs: str, operator: str) -> None:
    name = bus.replays.start(jobs, operator, filter="data.n != 2")
    bus.replays.wait(name)
    with pytest.raises(BusError, match="verdict fail"):
        bus.replays.promote(name, canary=0.05)
    assert bus.replays.canary(name) is None
    bus.replays.promote(name, canary=Canary(0.05, max_latency_ratio=3, grace=timedelta(minutes=10)), absolute=1)
    raised = bus.replays.promote(name, canary=0.5)["canary"]
    assert (raised["phase"], raised["share"]) == ("running", 0.5)
    assert (raised["limits"]["max_latency_ratio"], raised["limits"]["grace_ms"]) == (3, 600_000)
    bus.replays.promote(name, canary=1)
    assert (bus.replays.canary(name) or {})["phase"] == "completed"


def test_skipped_jobs_make_the_verdict_inconclusive(bus: BusClient, jobs: str, operator: str) -> None:
    name = bus.replays.start(jobs, operator, filter="data.n != 2 || data.absent")
    bus.replays.wait(name)
    diff = bus.replays.diff(name, absolute=1)
    assert (diff.verdict, diff.counts["equal"], diff.counts["skipped"]) == ("inconclusive", 5, 1)
    assert "Verdict: inconclusive. This sample could have missed" in repr(diff)
    with pytest.raises(BusError, match=":skipped"):
        bus.replays.promote(name, retire="1", absolute=1, condition="data.changed == 0")
    bus.replays.promote(name, retire="1", absolute=1, condition="data.skipped <= 1")
    manifest = next(iter(bus.consume(jobs.removesuffix("jobs") + "replays"))).json()
    assert manifest["verdict"] == diff.summary["verdict"]


def test_an_interrupted_wait_leaves_the_replay_running(bus: BusClient, jobs: str) -> None:
    replays, bar = Replays(bus), Mock()
    bus.submit(jobs, {})
    name = replays.start(jobs, "absent@2")
    with pytest.raises(TimedOut):
        replays.wait(name, timeout=0)
    bar.update.side_effect = KeyboardInterrupt
    with pytest.raises(KeyboardInterrupt):
        replays.wait(name, progress=lambda **_: bar)
    bar.close.assert_called_once()
    assert replays.status(name)["phase"] == "running"
    assert replays.cancel(name)["phase"] == "cancelled"
    with pytest.raises(BusError, match="was cancelled"):
        replays.wait(name)
    assert "nothing was compared" in repr(replays.diff(name))


def test_errors_name_what_is_wrong(bus: BusClient, jobs: str) -> None:
    replays = Replays(bus)
    with pytest.raises(NotFound, match="--help"):
        replays.status("--help")
    with pytest.raises(Invalid, match="filter"):
        replays.start(jobs, "absent@2", filter="--wait(")
    with pytest.raises(Invalid, match="sample"):
        replays.start(jobs, "absent@2", sample=5)
    with pytest.raises(Invalid, match="canary"):
        replays.promote("any", canary=5)
    with pytest.raises(Invalid, match="cosine"):
        replays.diff("any", cosine=99)
    with pytest.raises(Invalid, match="rules"):
        replays.diff("any", cosine=0.9, rules="rules.toml")
    with pytest.raises(TypeError, match="cosin"):
        replays.diff("any", cosin=0.9)  # type: ignore[call-arg]


def test_the_guide_prints_what_it_says(start: Callable[..., "Popen[str]"]) -> None:
    page = (Path(__file__).parents[3] / "docs/guides/python-replays.md").read_text()
    program, output = (
        re.findall(rf"^```{kind}\n(.*?)^```", page, re.DOTALL | re.MULTILINE) for kind in ("python", "text")
    )
    assert start("\n".join(program)).communicate(timeout=120) == ("".join(output), "")
