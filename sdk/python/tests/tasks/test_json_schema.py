"""A task's JSON Schema accepts the payloads that the SDK writes, and refuses those that its worker would."""

import json
import math
import subprocess
import sys
from collections.abc import Sequence
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum, Flag, IntEnum
from pathlib import Path
from typing import Annotated, Any, Literal, NamedTuple, NotRequired, TypedDict
from uuid import UUID

import numpy as np
import pandas as pd
import polars
import pytest
from jsonschema import Draft202012Validator
from numpy.typing import NDArray
from pydantic import BaseModel, BeforeValidator, ConfigDict, Field, HttpUrl, JsonValue, PlainSerializer

from arqonbus import App, BusError, Invalid, JobFailed

Mode = Enum("Mode", {"FAST": "fast"})
Level = IntEnum("Level", "LOW HIGH")
Access = Flag("Access", "READ WRITE")
DAY = date(2026, 12, 24)
NAIVE = datetime.fromisoformat("2026-12-24T08:30:00.25")
FRAME = pd.DataFrame({"a": [1.5, math.nan], "b": ["x", "y"]})


@dataclass
class Tree:
    weight: float = math.nan
    children: list["Tree"] = field(default_factory=list)


class Row(TypedDict):
    day: date
    note: NotRequired[str]


class Point(NamedTuple):
    x: float
    y: int


class Run(BaseModel):
    model_config = ConfigDict(extra="forbid", arbitrary_types_allowed=True)
    kind: Literal["run"] = "run"
    run_id: int = Field(alias="runId")
    at: datetime | None = None
    vector: np.ndarray | None = None
    parts: list["Run"] = []


class Words(BaseModel):
    kind: Literal["words"] = "words"
    words: Annotated[list[str], BeforeValidator(lambda text: text.split()), PlainSerializer(" ".join)]


# A type, arguments of that type, and JSON that is not of that type.
CASES = [
    (int, [2**70], ["3", 2.5, None, True]),
    (float, [1, 2.5, math.nan, -math.inf], ["NaN", {"$float": "big"}]),
    (Annotated[float, Field(ge=0)], [0, math.inf], [-1, {"$float": "-Infinity"}, {"$float": "NaN"}]),
    (Annotated[float, Field(multiple_of=0.1)], [0.3], ["a"]),
    (Annotated[str, Field(pattern="^a", max_length=2)], ["ab"], ["b", "abc"]),
    (Annotated[str, Field(pattern=r"^\w+$", max_length=3)], ["Zoë"], ["Zoës"]),
    (bytes, [b"", b"\xff\0", "text"], [1, {"$bytes": "!"}]),
    (datetime, [NAIVE, NAIVE.replace(tzinfo=UTC), "2026-12-24 08:30Z"], ["soon", 1]),
    (Annotated[date, Field(gt=date.min)], [DAY], ["2026-12-24T08:30:00"]),
    (time, [NAIVE.time()], ["noon"]),
    (timedelta, [timedelta(days=-1, microseconds=1)], [[]]),
    (Decimal, [Decimal("1E+3"), 2], [None]),
    (complex, [1 + 2j], [None]),
    (UUID, [UUID(int=1)], ["1"]),
    (Path, [Path("a/b"), "c"], [1]),
    (HttpUrl, [HttpUrl("http://localhost/a")], [1]),
    (Mode | date | None, [Mode.FAST, DAY, None], ["slow"]),
    (Access, [Access.READ | Access.WRITE], ["READ"]),
    (list[float], [[1], (math.nan,), np.ones(2)], [["a"], {"$array": "<U1", "shape": [1], "data": ["a"]}]),
    (Sequence[list[int]], [[[1]], [np.arange(2)]], [[1]]),
    (tuple[int, str], [(1, "a")], [[1], ["a", 1]]),
    (frozenset[int], [frozenset({1, 2})], [["a"]]),
    (dict[Level, bytes], [{Level.LOW: b"a"}], [{"LOW": "a"}, {"1": 1}]),
    (dict[Mode, dict[date, int]], [{Mode.FAST: {DAY: 1}}], [{"slow": {}}, {"fast": {"soon": 1}}]),
    (dict[float, bool], [{1.5: True}], [{"1.5": 1}]),
    (Tree, [Tree(1, [Tree(2, [Tree()])])], [{"weight": "a"}, {"children": 1}]),
    (Row, [{"day": DAY, "other": 1}], [{"note": "a"}]),
    (Point, [Point(math.inf, 1)], [[1]]),
    (
        Run,
        [Run(runId=1, at=NAIVE, vector=np.ones(2), parts=[Run(runId=2)]), {"runId": 1}],
        [{}, {"run_id": "a"}, {"runId": "a"}, {"run_id": 1, "other": 1}, {"run_id": 1, "parts": 1}],
    ),
    (Annotated[Run | Words, Field(discriminator="kind")], [Run(runId=1), Words(words="a b")], [{"kind": "other"}]),
    (NDArray[np.float32], [np.full((2, 1), np.nan, "f4"), np.array(1, "f4"), [[1.5]]], [1, [["a"]]]),
    (NDArray[np.uint8], [np.ones(1), np.array([True])], [[300], [0.5]]),
    (np.ndarray, [np.array(["a"]), [1]], ["a", {}]),
    (np.int8, [np.int8(3)], [300]),
    (pd.Timestamp, [pd.Timestamp(1)], ["soon"]),
    (pd.Series, [FRAME["a"]], [None]),
    (pd.DataFrame, [FRAME, FRAME.set_index(["b", "b"])], [1]),
    (polars.DataFrame, [polars.DataFrame({"a": [1]})], [{"a": [1]}]),
    (JsonValue, [{"a": [1, None]}], []),
    (Any, [None, b"a", FRAME], []),
]


def validator_of(task, **options):
    schema = json.loads(json.dumps(task.json_schema(**options), allow_nan=False))
    assert schema == task.json_schema(**options)
    Draft202012Validator.check_schema(schema)
    return Draft202012Validator(schema, format_checker=Draft202012Validator.FORMAT_CHECKER)


@pytest.mark.parametrize(("kind", "arguments", "mismatches"), CASES)
def test_the_schema_agrees_with_the_encoder_and_the_worker(kind, arguments, mismatches):
    @App().task
    def take(x: kind):
        pass

    validator = validator_of(take)
    for argument in arguments:
        validator.validate(json.loads(take.call(argument).payload))
    for mismatch in mismatches:
        assert not validator.is_valid({"x": mismatch})
        payload = json.dumps({"x": mismatch}).encode()
        with pytest.raises(Invalid):
            take._signature.read(payload)


def test_the_schema_follows_the_parameters():
    app = App()

    @app.task
    def total(parts: list[int], scale: int = 1):
        pass

    @app.task(batch_size=2)
    def batched(text: list[str]):
        pass

    @app.task
    def variadic(*days: date, **trees: Tree):
        pass

    joined = json.loads(total.join([], scale=2).payload)
    spread = json.loads(variadic.call(DAY, oak=Tree()).payload)
    for validator, accepted, refused in [
        (validator_of(total), [{"parts": [], "job_id": 7}], [joined, {"parts": [], "other": 1}, []]),
        (validator_of(total, joined=True), [joined, {"parts": []}], [{"parts": 1}]),
        (validator_of(batched), [{"text": "a"}], [{"text": ["a"]}]),
        (validator_of(variadic), [{}, spread], [{"days": [1]}, {"oak": 1}]),
    ]:
        assert list(filter(validator.is_valid, accepted + refused)) == accepted


def test_the_command_prints_only_the_schema(tmp_path):
    def run(source, *flags):
        (tmp_path / "tasks.py").write_text(f"import arqonbus\napp = arqonbus.App()\nprint('loading')\n{source}")
        command = [sys.executable, "-m", "arqonbus", "schema", "tasks:app", *flags]
        return subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=120, check=False)

    one = "@app.task\ndef count(text: str): ...\n"
    assert json.loads(run(one).stdout) == {
        "$schema": "https://json-schema.org/draft/2020-12/schema",
        "title": "count",
        "type": "object",
        "properties": {"text": {"type": "string"}, "job_id": {}},
        "required": ["text"],
        "additionalProperties": False,
    }
    two = one + one.replace("count", "embed")
    assert json.loads(run(two, "--task", "embed").stdout)["title"] == "embed"
    refused = run(two)
    assert refused.returncode and "choose a task with --task; the app has count, embed" in refused.stderr


def test_a_task_names_the_schema_of_its_jobs(app, bus):
    @app.task(schema="count.job.v1")
    def count(text: str) -> int:
        return len(text.split())

    app.start()
    assert count.submit("a b").result(60) == 2
    assert count.map(["a"]).results() == [1]
    assert [job.schema for job in bus.consume(count.topic, stop_at_end=True)] == ["count.job.v1"] * 2
    with pytest.raises(JobFailed, match="expects count.job.v1"):
        count.options(schema="count.job.v2").submit("a").result(60)


def test_the_broker_reads_the_schemas_in_the_same_way(app, bus, local_bus, tmp_path):
    fields = {f"x{index}": case for index, case in enumerate(CASES)}
    every = TypedDict("Every", {name: kind for name, (kind, _, _) in fields.items()}, total=False)

    @app.task(large_payloads=False)
    def take(x: every):
        pass

    take.submit({})
    (tmp_path / "schema.json").write_text(json.dumps(take.json_schema()))
    local_bus.run("schema", "add", take.topic, "take.job.v1", tmp_path / "schema.json")
    for name, (_, arguments, mismatches) in fields.items():
        for argument in arguments:
            take.submit({name: argument})
        for mismatch in mismatches:
            with pytest.raises(BusError, match=f"/x/{name}"):
                bus.submit(take.topic, {"x": {name: mismatch}})
