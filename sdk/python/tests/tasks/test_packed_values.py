"""Arrays, bytes and tables travel as their bytes, and read as the same JSON as before."""

import base64
import hashlib
import json
import pickle
import tracemalloc
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from hypothesis.extra import numpy as arrays
from pydantic import BaseModel, ConfigDict, field_validator

from arqonbus import BusError, Call, Invalid, _core
from arqonbus.values import codec, packing, tables

MASK = Path(__file__).parents[4] / "shield/overseer/tests/policies/mask.wasm"
TIMEOUT = 60
RANDOM = np.random.default_rng(1)
FRAME = RANDOM.integers(0, 256, (480, 640, 3), np.uint8)
DTYPES = ["bool", *(f"{kind}{bits}" for kind in ("int", "uint") for bits in (8, 16, 32, 64)), "f2", "f4", "f8"]


@dataclass
class Sample:
    image: np.ndarray
    sound: bytes
    table: pd.DataFrame


def stored_size(bus, topic, offset):
    with bus.consume(topic, start=offset, payload_references=True) as events:
        [artifact] = events.next(TIMEOUT).artifacts
    return len(bus.get_artifact(artifact))


@pytest.mark.full
@settings(max_examples=300, deadline=None, derandomize=True)
@given(arrays.arrays(st.sampled_from(DTYPES), st.sampled_from([(32,), (2, 1, 150)])))
def test_rust_writes_the_json_that_python_writes_and_reads_it_back(array):
    value = {"a": [array.T, b"\xff" * 1_025]}
    text = codec.dumps(value, form="exact")
    assert codec.exact_json(value) == text
    assert _core.unpack(text, packing.MARKER) is not None
    np.testing.assert_array_equal(codec.loads(text)["a"][0], array.T, strict=True)


@pytest.mark.parametrize("dtype", ["f2", "f4", "f8"])
def test_random_bits_are_written_as_python_writes_them(dtype):
    array = RANDOM.integers(0, 256, 400_000, np.uint8).view(dtype)
    assert codec.exact_json(array) == codec.dumps(array, form="exact")


def test_values_at_any_depth_travel_as_their_bytes_in_both_directions(app, bus):
    @app.task
    def invert(samples: list[Sample], **extra: Any) -> dict[str, Any]:
        samples[0].image ^= 0xFF
        return {"image": samples[0].image, "sound": samples[0].sound, "table": samples[0].table, **extra}

    sample = Sample(FRAME, RANDOM.bytes(900_000), pd.DataFrame(RANDOM.random((5_000, 4)), columns=list("abcd")))
    app.start()
    job = invert.submit([sample], weights=FRAME[0, :, 0])
    result = job.result(TIMEOUT)
    np.testing.assert_array_equal(result["image"], ~FRAME, strict=True)
    np.testing.assert_array_equal(result["weights"], FRAME[0, :, 0], strict=True)
    assert result["sound"] == sample.sound and result["table"].equals(sample.table) and result["image"].flags.writeable
    size = FRAME.nbytes + len(sample.sound) + 5_000 * 5 * 8
    for topic in invert.topic, invert._queue().results_topic:
        assert size < stored_size(bus, topic, 0) < size + 2_000


@pytest.mark.full
def test_every_other_reader_gets_the_json(app, bus, local_bus):
    @app.task
    def echo(image: np.ndarray) -> list[np.ndarray]:
        return [image]

    app.start()
    event = echo.submit(FRAME)._job.result(TIMEOUT)
    assert event.payload == pickle.loads(pickle.dumps(event)).payload == codec.dumps([FRAME], form="exact")
    assert "arqonbus-packed" not in event.headers and np.array_equal(event.json()[0], FRAME)
    with bus.consume(echo.topic, start="earliest") as jobs:
        assert jobs.next(TIMEOUT).payload == codec.dumps({"image": FRAME}, form="exact")
    [line] = local_bus.run("consume", echo.topic, "--from", "earliest", "--limit", "1", "--json").splitlines()
    assert json.loads(json.loads(line)["payload"])["image"]["data"] == FRAME.tolist()


def test_a_job_in_the_old_form_runs_and_has_the_same_id(app, bus):
    @app.task
    def total(image: np.ndarray) -> int:
        return int(image.sum())

    @app.task
    def both(sums: list[int]) -> int:
        return sum(sums)

    @app.task
    def forward(image: np.ndarray) -> Call[int]:
        return both.join([total.call(image), total.call(image[:1])])

    app.start()
    old = bus.submit(total.topic, codec.dumps({"image": FRAME}, form="exact"), job_id="frame")
    again = total.options(job_id="frame").submit(FRAME)
    assert (again.status().job_id, again._job.receipt.duplicate) == ("frame", True)
    assert again.result(TIMEOUT) == old.result(TIMEOUT).json() == FRAME.sum()
    assert forward.submit(FRAME).result(TIMEOUT) == FRAME.sum() + FRAME[:1].sum()
    call = total.call(FRAME)
    assert isinstance(call.payload, _core.Packed)
    assert call._digest == Call(total, call.arguments, codec.dumps({"image": FRAME}, form="exact"))._digest


@pytest.mark.parametrize("zone", [None, "UTC", "America/St_Johns", "Europe/Amsterdam"])
@pytest.mark.parametrize("unit", ["s", "ms", "us", "ns"])
def test_a_column_of_times_has_the_text_of_its_cells(zone, unit):
    texts = ["1930-01-01", "1969-12-31 23:59:59.5", "2026-01-01 00:00:00.000001", "2026-07-01 12:00:00.000000001", None]
    times = pd.DatetimeIndex(texts).as_unit(unit).tz_localize(zone)
    written = json.loads(codec.dumps(tables.as_columns(pd.Series(times, index=times)), form="exact"))
    expected = json.loads(codec.dumps(times.tolist(), form="exact"))
    assert written["$series"]["data"] == written["index"]["data"] == expected


def test_what_fits_in_a_record_stays_json(app):
    @app.task
    def echo(value: Any) -> Any:
        return value

    fitting = np.zeros(200_000, "f4")
    assert echo.call(fitting).payload == codec.dumps({"value": fitting}, form="exact")


@pytest.mark.full
@pytest.mark.parametrize("kind", [Any, dict, dict[str, Any]])
def test_a_dict_that_looks_like_a_tag_arrives_unchanged(app, kind):
    @app.task
    def echo(value: kind, image: Any = None) -> kind:
        return value

    app.start()
    own_array = {"$array": "float32", "shape": [999], "data": [0.5] * 999}
    for value in [{"$bytes": "aGk="}, {"a": [{"$float": "NaN"}]}, own_array, {"$dict": [["$bytes", ""]]}]:
        for image in None, FRAME:
            result = echo.submit(value, image).result(TIMEOUT)
            assert json.dumps(result) == json.dumps(value)


def test_raw_bytes_that_start_like_a_packed_payload_arrive_unchanged(app, bus):
    @app.task
    def idle(image: np.ndarray) -> None: ...

    [packed] = idle.call(np.tile(FRAME, 2)).payload.__getnewargs__()
    bus.submit(idle._queue().name, packed)
    with bus.consume(idle.topic, start="earliest") as jobs:
        assert jobs.next(TIMEOUT).payload == packed


def test_a_validator_cannot_change_the_callers_array_unnoticed(app):
    class Scaled(BaseModel):
        model_config = ConfigDict(arbitrary_types_allowed=True)
        values: np.ndarray

        @field_validator("values")
        @classmethod
        def halve(cls, values):
            values /= 2
            return values

    @app.task
    def idle(scaled: Scaled) -> None: ...

    scaled = Scaled(values=np.ones(100))
    with pytest.raises(Invalid, match="values"):
        idle.call(scaled)
    assert scaled.values[0] == 0.5


def test_python_makes_no_object_of_an_element(app):
    @app.task
    def idle(image: np.ndarray) -> None: ...

    image = RANDOM.random(1_000_000)
    idle.call(image[:100])
    tracemalloc.start()
    try:
        idle._signature.read(idle.call(image).payload)
        assert tracemalloc.get_traced_memory()[1] < 1.5 * image.nbytes
    finally:
        tracemalloc.stop()


def test_a_history_has_the_json_without_parsing_it(app, bus, monkeypatch):
    @app.task
    def total(image: np.ndarray) -> int:
        return int(image.sum())

    app.start()
    total.submit(FRAME).result(TIMEOUT)
    monkeypatch.delattr(codec, "value_of")
    [batch] = bus.history(total.topic)
    assert batch["input"].to_pylist() == [codec.exact_json({"image": FRAME}).decode()]


@pytest.mark.parametrize("count", [3, 200, 200_000])
def test_the_id_of_a_named_maps_job_is_the_digest_of_its_sorted_json(app, count):
    @app.task
    def take(z: Any, a: Any):
        pass

    numbers = np.append(RANDOM.standard_normal(count) * 1e-5, [np.nan, -np.inf]).reshape(-1, 1)
    payload = take.call({"é": numbers, "b": RANDOM.bytes(count), "a,": "x:y"}, FRAME[:1, :count]).payload
    text = json.dumps(json.loads(packing.json_of(payload)), sort_keys=True)
    assert packing.sorted_digest(payload) == hashlib.sha256(text.encode()).hexdigest()


def test_a_policy_on_the_artifacts_topic_reads_the_json(app, local_bus):
    @app.task
    def scan(document: bytes):
        pass

    local_bus.run("overseer", "add", MASK, "--name", "mask-chunks")
    local_bus.run("overseer", "bind", "mask-chunks", f"{scan.name}.artifacts")
    with pytest.raises(BusError, match="documents are not drawn here"):
        scan.submit(base64.b64decode("passport") * 200_000)
