"""Scores of a replay, and the comparison of its artifacts, from Python and the command line."""

import io
import json
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd  # type: ignore[import-untyped]
import pytest

from arqonbus import BusClient, BusError, Invalid, JobMessage
from arqonbus.admin.scores import Sample
from arqonbus.testing import LocalBus
from arqonbus.values.codec import dumps

Model = Callable[[int, int], Any]
Replay = Callable[[Model, int], str]
ACCURACY = "result.label == expected.label"


@pytest.fixture
def replay(local_bus: LocalBus, bus: BusClient, jobs: str) -> Iterator[Replay]:
    """Runs some jobs on `model(1, number)`, and replays them on `model(2, number)`."""
    kind = jobs.removesuffix(".jobs")

    def serve(model: Model, version: int) -> None:
        def handle(bus: BusClient, job: JobMessage) -> None:
            result = model(version, job.payload["n"])
            job.complete(result, artifacts=[result["file"]] if "file" in result else [])

        client = stack.enter_context(local_bus.connect())
        client.register_operator(f"{kind}-{version}", kind, version=str(version))
        client.subscribe(jobs, handle, replays="also" if version == 1 else "only", replay_safe=True)
        client.start()
        stack.callback(client.stop)

    def run(model: Model, count: int) -> str:
        serve(model, 1)
        serve(model, 2)
        for job in [bus.submit(jobs, {"n": n, "odd": n % 2}, job_id=f"j{n}") for n in range(count)]:
            job.result(timeout=120)
        name = bus.replays.start(jobs, f"{kind}@2")
        bus.replays.wait(name, timeout=120, progress=False)
        return name

    with ExitStack() as stack:
        yield run


def classifier(version: int, number: int) -> dict[str, int]:
    """The right label is 1. Version 1 is wrong in odd jobs, and version 2 in job 4."""
    return {"label": int(number % 2 == 0 if version == 1 else number != 4)}


@pytest.mark.full
def test_a_better_version_is_promoted_by_its_score(bus: BusClient, replay: Replay, tmp_path: Path) -> None:
    name, labels = replay(classifier, 42), tmp_path / "labels.csv"
    labels.write_text("job_id,label\n" + "".join(f"j{n},1\n" for n in range(40)))
    diff = bus.replays.diff(name, score=ACCURACY, expected=labels, score_by="odd")
    score = diff.score
    assert (score["overall"]["old_mean"], score["overall"]["new_mean"], score["unlabelled"]) == (0.5, 0.975, 2)
    assert [(group["value"], group["difference"]) for group in score["groups"]] == [("0", -0.05), ("1", 1)]
    assert [row["id"] for row in diff.rows() if row.get("new_score") == 0] == [score["worst"][0]["id"]] == ["j4"]
    assert "+0.475" in repr(diff)
    by_function = bus.replays.diff(
        name, score=lambda one: one.result["label"] == one.expected["label"], expected=labels
    )
    assert by_function.score["overall"] == score["overall"]

    with pytest.raises(BusError, match="cannot promote"):
        bus.replays.promote(name, retire="1", score=ACCURACY, expected=labels)
    with pytest.raises(BusError, match="worse by at least"):
        bus.replays.promote(name, retire="1", score="-result.label", not_worse_by=0, condition="data.equal_rate >= 0")
    with pytest.raises(BusError, match="40 of 42 jobs were scored"):
        bus.replays.promote(name, retire="1", score=ACCURACY, expected=labels, not_worse_by=0, min_jobs=41)
    assert bus.replays.promote(name, retire="1", score=ACCURACY, expected=labels, not_worse_by=0)["changed"]


def test_one_odd_cell_does_not_blind_a_score(bus: BusClient, replay: Replay, tmp_path: Path) -> None:
    name, labels = replay(lambda version, _: {"label": 1_000 * version}, 4), tmp_path / "labels.csv"
    for odd, cell, score in (
        ("#DIV/0!", "1000", ACCURACY),
        ("5", '"1,000"', ACCURACY),
        ("ask Bob", "1000", ACCURACY),
        ("ask Bob", "1000", "string(result.label) == expected.label"),
    ):
        labels.write_text(f"id,label\nother,{odd}\n" + "".join(f"j{n},{cell}\n" for n in range(4)))
        assert bus.replays.diff(name, score=score, expected=labels).score["worse"] == 4, odd


def test_a_score_sees_arrays_and_tables_and_their_encoding(bus: BusClient, replay: Replay) -> None:
    def model(version: int, number: int) -> Any:
        return json.loads(dumps({"v": np.ones(version), "t": pd.DataFrame({"p": [version]})}, form="exact"))

    name = replay(model, 1)
    scores: list[str | Callable[[Sample], Any]] = [
        "size(result.v) * result.t.p[0]",
        "size(result.v.data) * result.t['$dataframe'][0].data[0]",
        lambda one: np.sum(one.result["v"]) * pd.DataFrame(one.result["t"]).p[0],
        lambda one: len(one.result["v"]["data"]) * one.result["t"]["$dataframe"][0]["data"][0],
    ]
    assert [bus.replays.diff(name, score=score).score["overall"]["difference"] for score in scores] == [3] * 4


@pytest.mark.full
def test_a_function_that_fails_or_hangs_blocks_the_promotion(bus: BusClient, replay: Replay) -> None:
    name, released = replay(classifier, 40), threading.Event()

    def score(sample: Sample) -> Any:
        return {"j1": None, "j2": float("nan")}.get(sample.id, sample.result["label"] / sample.input["n"])

    with pytest.raises(BusError, match=r"3 jobs unjudged.*ZeroDivisionError"):
        bus.replays.promote(name, retire="1", score=score, not_worse_by=1, condition="data.equal_rate >= 0")
    hung = bus.replays.diff(name, score=lambda _: released.wait(), score_timeout=0.01).score
    released.set()
    assert hung["unjudged"] == 40 and "timed out 3 times" in hung["errors"][3]


@pytest.mark.full
def test_a_manifest_records_a_command_but_never_runs_it(local_bus: LocalBus, replay: Replay, tmp_path: Path) -> None:
    diff = ["replay", "diff", replay(classifier, 30), "--not-worse-by", "0.01", "--score-command"]
    trace, manifest = tmp_path / "trace", tmp_path / "manifest"
    manifest.write_text(local_bus.run(*diff, f""": > '{trace}'; grep -c '"label":1' || :""", "--manifest"))
    score = json.loads(manifest.read_text())["score"]
    assert (score["not_worse_by"], score["better"], score["worse"], score["worst"]) == (0.01, 15, 1, [])
    trace.unlink()
    local_bus.run("replay", "run", manifest, "--wait")
    assert not trace.exists()
    with pytest.raises(BusError, match=r"30 jobs unjudged.*broken"):
        local_bus.run(*diff, "echo 1; echo broken >&2; exit 1")
    with pytest.raises(BusError, match=r"30 jobs unjudged.*timed out"):
        local_bus.run(*diff, "sleep 600; echo 1", "--score-timeout", "50ms")


def test_mistakes_are_refused_before_the_comparison(bus: BusClient) -> None:
    for score, problem in (("input.n", "does not use result"), (ACCURACY, "file of expected"), ("data.n", "can use")):
        with pytest.raises(Invalid, match=problem):
            bus.replays.diff("any", score=score)
    with pytest.raises(Invalid, match="not_worse_by needs a score"):
        bus.replays.diff("any", not_worse_by=0)


def test_artifacts_are_compared_by_content(bus: BusClient, jobs: str, replay: Replay) -> None:
    def model(version: int, number: int) -> Any:
        array, matrix = io.BytesIO(), np.arange(24.0).reshape(2, 3, 4) + version / 1000
        np.save(array, np.asfortranarray(matrix) if version == 2 else matrix)
        texts = [b'{"loss": 0.00%d}', b'{"p": 1}\n{"p": 1.00%d}\n', b"run %d\ndone", b"\0\xff%d"]
        name = bus.put_artifact(jobs, [array.getvalue(), *(text % version for text in texts), b"\0"][number])
        return {"file": name}

    name = replay(model, 6)
    paths = [row["path"] for row in sorted(bus.replays.diff(name).rows(), key=lambda row: row["id"])]
    assert paths == [*(f"(artifacts){end}" for end in ("[*][*][*][*]", "[*].loss", "[*][*].p", "[*][*]", "")), None]
    ruled = bus.replays.diff(name, absolute=0.01, ignore="(artifacts)[0][0]", score="artifacts[0].loss")
    assert [row["id"] for row in ruled.rows() if row["kind"] == "changed"] == ["j4"]
    assert (ruled.summary["rule_warnings"], ruled.score["overall"]["new_mean"]) == ([], 0.002)
    assert bus.replays.diff(name, ignore="(artifacts)").counts["changed"] == 0


def test_a_large_result_is_compared_unless_it_is_gone(
    local_bus: LocalBus, bus: BusClient, jobs: str, replay: Replay
) -> None:
    bus.configure_queue(jobs, large_payloads=True)
    name = replay(lambda version, number: {"p": version / 1000, "text": "x" * 1_100_000 * number}, 2)
    assert [bus.replays.diff(name, absolute=limit).counts["equal"] for limit in (0.01, 0.0001)] == [2, 0]
    local_bus.run("topic", "delete", jobs.replace(".jobs", ".artifacts"), "--yes")
    diff = bus.replays.diff(name, absolute=0.01)
    assert (diff.counts["equal"], diff.counts["unreadable"]) == (1, 1)
    assert diff.summary["verdict"]["decision"] == "inconclusive"
