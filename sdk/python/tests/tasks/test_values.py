"""A value comes back equal or is refused, whichever way it is sent."""

import dataclasses
import io
import json
import math
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from enum import Enum
from pathlib import Path
from typing import Any
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import numpy as np
import pandas as pd
import polars
import pytest
from fastapi.encoders import jsonable_encoder
from hypothesis import HealthCheck, Phase, given, settings
from hypothesis import strategies as st
from hypothesis.extra.numpy import array_shapes, arrays
from jsonschema import Draft202012Validator
from numpy.typing import NDArray
from pydantic import BaseModel, Field, SecretStr

from arqonbus import App, Invalid, JobFailed, JobMessage, new_event


class Colour(Enum):
    RED = "red"


class Model(BaseModel):
    loss: float
    raw: bytes
    run_id: UUID = Field(alias="runId")


@dataclasses.dataclass
class Box:
    """Has a field for each type, so that one set of queues covers them all."""

    text: str = ""
    number: int = 0
    real: float | None = None
    raw: bytes = b""
    path: Path | None = None
    price: Decimal | None = None
    time: datetime | None = None
    span: timedelta | None = None
    keyed: dict[date, tuple[Colour, float]] | None = None
    ids: frozenset[UUID] = frozenset()
    models: list[Model] | None = None
    vector: NDArray[np.float32] | None = None
    times: NDArray[np.datetime64] | None = None
    series: pd.Series | None = None
    frame: pd.DataFrame | None = None
    anything: Any = None


TEXTS = st.text() | st.sampled_from(["cat", "42", "1e3", "null", "NaN", '"$float"'])
REALS = st.floats() | st.just(math.nan)
FIELDS = {
    "text": TEXTS,
    "number": st.integers(),
    "real": REALS,
    "raw": st.binary(),
    "path": st.text("ab./ é").map(Path),
    "price": st.decimals(allow_nan=False, allow_infinity=False),
    "time": st.datetimes(timezones=st.sampled_from([None, UTC])),
    "span": st.timedeltas(timedelta(days=-9_999), timedelta(days=9_999)),
    "keyed": st.dictionaries(st.dates(), st.tuples(st.sampled_from(Colour), REALS), max_size=2),
    "ids": st.frozensets(st.uuids(), max_size=2),
    "models": st.lists(st.builds(Model, loss=REALS, raw=st.binary(), runId=st.uuids()), max_size=2),
    "vector": arrays("float32", array_shapes(max_side=3)),
    "times": arrays("datetime64[ns]", 2),
    "series": st.dictionaries(st.text("abc"), REALS, min_size=1).map(pd.Series),
    "frame": st.lists(st.tuples(TEXTS, REALS), min_size=1).map(lambda rows: pd.DataFrame(rows, columns=["a", "b"])),
    "anything": st.recursive(
        st.none() | st.booleans() | REALS | TEXTS | st.builds(object),
        lambda inner: st.lists(inner) | st.dictionaries(TEXTS, inner),
        max_leaves=4,
    ),
}


def same(one, other):
    if type(one) is not type(other):
        return False
    if isinstance(one, np.ndarray):
        return (one.dtype == other.dtype or one.dtype.kind == "M") and np.array_equal(one, other, equal_nan=True)
    if isinstance(one, pd.Series | pd.DataFrame):
        return one.equals(other)
    if isinstance(one, Box | Model):
        return same(vars(one), vars(other))
    if isinstance(one, dict):
        return same(list(one.items()), list(other.items()))
    if isinstance(one, list | tuple):
        return len(one) == len(other) and all(map(same, one, other))
    return one == other or (isinstance(one, float) and math.isnan(one) and math.isnan(other))


def test_a_value_comes_back_equal_or_is_refused(app, bus, jobs):
    @app.task
    def echo(box: Box) -> Box:
        return box

    @app.task(batch_size=4, linger=0)
    def echo_all(box: list[Box]) -> list[Box]:
        return box

    @app.task
    def only(boxes: list[Box]) -> Box:
        return boxes[0]

    batched, then = (bus.create_topic(f"{prefix}-{jobs}").name for prefix in ("batched", "then"))
    bus.register_operator("echo")
    bus.subscribe(jobs, lambda _, job: job.json(Box))
    bus.subscribe(batched, lambda _, batch: [job.json(Box) for job in batch], batch_size=4, linger=0)
    bus.subscribe(then, lambda own, job: next(own.joined_jobs(job)).json(Box))
    bus.start()
    app.start()
    ways = {
        "task": lambda box: echo.submit(box).result(),
        "batched task": lambda box: echo_all.submit(box).result(),
        "task map": lambda box: echo.map([box]).results()[0],
        "task join": lambda box: only.join([echo.call(box)]).submit().result(),
        "handler": lambda box: bus.submit(jobs, box).result().json(Box),
        "batch": lambda box: bus.submit(batched, box).result().json(Box),
        "sweep": lambda box: next(iter(bus.map(jobs, [box]))).json(Box),
        "join": lambda box: bus.submit_join(jobs, [box], then=then).follow_up.result().json(Box),
    }

    @settings(
        max_examples=25,
        derandomize=True,
        deadline=None,
        phases=[Phase.generate],
        suppress_health_check=list(HealthCheck),
    )
    @given(st.fixed_dictionaries({}, optional=FIELDS))
    def check(fields):
        box = Box(**fields)
        for name, send in ways.items():
            if "<object" in repr(box.anything):
                with pytest.raises(Invalid, match="anything"):
                    send(box)
            else:
                assert same(send(box), box), name

    check()
    for task in echo, echo_all, only:
        validator = Draft202012Validator(task.json_schema(joined=task is only))
        for job in bus.consume(task.topic, stop_at_end=True):
            validator.validate(job.json(raw=True))
    for result in bus.consume(f"{echo.name}.results", stop_at_end=True):
        json.loads(result.payload, parse_constant=pytest.fail)


@dataclasses.dataclass
class LargerBox(Box):
    extra: int = 1


@pytest.mark.parametrize(
    ("kind", "value", "field"),
    [
        (int, "3", "x"),
        (int, 2.5, "x"),
        (str, None, "x"),
        (float, 2**60 + 1, "x"),
        (list[float], [math.nan, "3"], "x[1]"),
        (list[Box], [Box(number="many")], "x[0].number"),
        (dict[str, Any], {"at": date(2026, 1, 1)}, "x.at"),
        (Any, {1: 2}, "x"),
        (Box, LargerBox(), "x"),
        (SecretStr, SecretStr("a"), "x"),
        (NDArray[np.int8], np.array([300]), "x"),
        (np.ndarray, np.ma.array([1.0], mask=[1]), "x"),
        (Any, np.eye(2).view(np.matrix), "x"),
        (np.ndarray, np.ones(2, np.longdouble), "x"),
        (pd.DataFrame, pd.DataFrame({"a": [Decimal(1), "b"]}), "x"),
    ],
)
def test_an_argument_that_is_wrong_or_would_change_is_refused_without_a_bus(kind, value, field):
    @App().task
    def take(x: kind):
        pass

    with pytest.raises(Invalid) as refused:
        take.submit(value)
    assert refused.value.field == field and str(refused.value).startswith(field)


class Patch(BaseModel):
    id: UUID = Field(default_factory=uuid4)
    name: str | None = None
    parts: list["Patch"] = Field(default_factory=list)


def test_details_survive(app):
    @app.task
    def inspect(patch: Patch, at: datetime, tables: list[Any]) -> tuple[Any, datetime, list[Any]]:
        return sorted(patch.parts[0].model_fields_set), at, tables

    @app.task
    def year(results):
        return results[0][1].year

    frame = pd.DataFrame({"g": pd.Categorical(["a", "b"], ordered=True), "on": [date(2026, 1, 1)] * 2, "v": [1, 2]})
    tables = [frame[:1], frame["g"], frame.set_index(["g", "v"]), polars.DataFrame({"x": [math.nan, None]})]
    repeated_hour = datetime(2026, 10, 25, 2, 30, fold=1, tzinfo=ZoneInfo("Europe/Berlin"))
    call = inspect.call(Patch(parts=[Patch()]), repeated_hour, tables)
    app.start()
    fields, at, received = call.submit().result()
    assert (fields, at.timestamp()) == (["id"], repeated_hour.timestamp())
    assert all(sent.equals(got) for sent, got in zip(tables, received, strict=True))
    assert year.join([call]).submit().result() == 2026


def test_cells_stay_with_their_rows_and_columns(app):
    @app.task(batch_size=3)
    def label(n: list[int], day: list[date]):
        assert all(n)
        return pd.DataFrame({"id": [2**60 + one for one in n]}).sort_values("id")

    frame = pd.DataFrame({"day": pd.Timestamp("2026-01-01"), "n": [3, 1, 2, 0]})
    labels = label.map(frame.itertuples())
    app.start()
    assert labels.to_pandas()["id"].tolist() == [2**60 + 3, 2**60 + 1, 2**60 + 2, None]


def test_tables_keep_what_was_returned(app, bus, jobs):
    values = ["cat", "42", "1e3", "null", "", "[x", b"42", b"\xff", None, math.nan, 7, np.eye(2, dtype="uint8")]

    @app.task
    def pick(n):
        return values[n]

    app.start()
    bus.register_operator("picker")
    bus.subscribe(jobs, lambda _, job: values[job.payload["n"]])
    bus.start()
    points = [{"n": n} for n in range(len(values))]
    for topic, sweep in (jobs, bus.map(jobs, points)), (pick.topic, pick.map(points)):
        assert same([row["result"] for row in sweep.rows()], values)
        assert same(bus.history(topic).to_pandas()["result"].tolist(), values)


def test_pandas_values_inside_a_dict():
    times = np.array(["2026-12-01T00:00:00.000000001", "NaT"], "datetime64[ns]")
    sent = {"a": pd.NaT, "b": times, "c": times[0] - 1, "d": pd.Series({"x": 1}), "e": pd.Series([1]), "f": pd.NA}
    assert json.loads(new_event(sent).payload) == {
        "a": None,
        "b": ["2026-12-01T00:00:00.000000001", None],
        "c": "2026-12-01T00:00:00",
        "d": {"x": 1},
        "e": [1],
        "f": None,
    }
    assert JobMessage({"s": pd.Series({7: 1.5})}).payload["s"].to_dict() == {7: 1.5}


@pytest.mark.parametrize("library", [pd, polars])
def test_dataframes_give_one_job_or_result_per_row(app, bus, jobs, library):
    table = library.read_csv(io.StringIO("text,n,x,note\na,1,0.5,b\n,,,\n"))

    @app.task
    def show(text: str, x: float, note: str | None, n: int = 7) -> str:
        return repr((text, n, x, note))

    app.start()
    assert show.map(table).results() == ["('a', 1, 0.5, 'b')", "('', 7, nan, None)"]
    bus.register_operator("framer")
    bus.subscribe(
        jobs, lambda _, batch: library.DataFrame([{"was": it.payload["text"], "one": 1} for it in batch]), batch_size=2
    )
    sweep = bus.map(jobs, table)
    bus.start()
    assert [point.json() for point in sweep] == [{"was": "a", "one": 1}, {"was": None, "one": 1}]


def test_nan_does_not_reach_hardware(bus, jobs):
    rig = bus.create_topic(f"rig-{jobs}", exclusive=True).name
    bus.register_operator("rig")
    bus.subscribe(rig, lambda *_: {})
    bus.start()
    with pytest.raises(JobFailed, match="nan is not allowed"):
        bus.submit(rig, {"volts": [math.nan]}).result(30)


def test_fastapi_serialises_a_status(bus, jobs):
    assert jsonable_encoder(bus.submit(jobs, {}).status())["state"] == "waiting"
