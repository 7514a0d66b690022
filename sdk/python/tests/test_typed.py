"""Dataclasses and datetimes as payloads and results, and jobs that tests construct without a bus."""

import asyncio
from collections.abc import Iterable
from dataclasses import dataclass, field
from datetime import UTC, date, datetime
from enum import Enum
from typing import Any, TypedDict, cast

import numpy
import pytest
from numpy.typing import NDArray

from arqonbus import AsyncJobMessage, BusClient, Invalid, JobMessage, Replay, new_event


class Size(Enum):
    SMALL = "small"


@dataclass
class Item:
    due: date
    size: Size = Size.SMALL


@dataclass(frozen=True, slots=True)
class Order:
    placed: datetime
    items: list[Item]
    prices: dict[int, float] = field(default_factory=dict)
    note: str | None = None


@dataclass
class Embedding:
    vector: NDArray[numpy.float32]


ORDER = Order(datetime(2026, 12, 1, 8, 30, tzinfo=UTC), [Item(date(2026, 12, 24))], {1: 2.5})


def test_a_dataclass_is_plain_json_and_is_restored_by_type(bus: BusClient, jobs: str) -> None:
    bus.register_operator("typed-1")
    bus.subscribe(jobs, lambda _, job: job.json(Order))
    bus.start()
    result = bus.submit(jobs, ORDER).result(timeout=30)
    assert result.json(Order) == ORDER
    assert result.json() == {
        "placed": "2026-12-01T08:30:00+00:00",
        "items": [{"due": "2026-12-24", "size": "small"}],
        "prices": {"1": 2.5},
        "note": None,
    }


@pytest.mark.parametrize(
    ("change", "error"),
    [
        ({"placed": "soon"}, "payload.placed is 'soon', expected datetime"),
        ({"items": [{}]}, "payload.items[0].due is missing"),
        ({"items": [{"due": "2026-12-24", "size": 3}]}, "payload.items[0].size is 3, expected 'small'"),
        ({"prices": {"1": True}}, "payload.prices.1 is True, expected a valid number"),
        ({"note": 5}, "payload.note is 5, expected a valid string"),
    ],
)
def test_a_mismatch_names_the_field(change: dict[str, Any], error: str) -> None:
    with pytest.raises(Invalid) as raised:
        JobMessage({"placed": "2026-12-01T08:30:00Z", "items": [], "unknown": 1} | change).json(Order)
    assert (str(raised.value), raised.value.field) == (error, error.split()[0])


def test_an_unencodable_field_is_named() -> None:
    with pytest.raises(Invalid, match=r"at \[0\]\.prices\.1:"):
        new_event([Order(ORDER.placed, [], {1: cast(float, object())})])


def test_an_array_field_gets_its_declared_dtype() -> None:
    vector = JobMessage(Embedding(numpy.ones((2, 3), "float32"))).json(Embedding).vector
    assert (vector.dtype.name, vector.shape) == ("float32", (2, 3))


def test_a_constructed_job_records_what_the_handler_does() -> None:
    job = JobMessage({"n": 1}, key="ada", headers={"a": "b"}, attempt=3, job_id="j-1", replay=Replay("r", "t", False))
    assert (job.payload, job.event.key, job.event.headers["a"]) == ({"n": 1}, b"ada", "b")
    assert (job.attempt, job.job_id, job.has_effects, job.is_lost) == (3, "j-1", False, False)
    job.progress(1)
    job.progress(2, 2, "done")
    job.log("loss", 0.5)
    assert (job.progress_reports, job.logs) == ([(1, None, ""), (2, 2, "done")], ["loss 0.5"])
    assert [job.complete({"n": n}).duplicate for n in (1, 2)] == [False, True]
    assert job.result is not None and job.result.json() == {"n": 1}
    assert not asyncio.run(AsyncJobMessage({}).complete("done")).duplicate
    with pytest.raises(Invalid, match="^done is -1"):
        job.progress(-1)
    with pytest.raises(Invalid, match="not a JSON object"):
        JobMessage([1])


class Options(TypedDict):
    until: date


@dataclass
class Tree:
    weights: NDArray[numpy.uint8]
    branches: "Iterable[Tree]"
    options: Options | None = None


def test_types_that_pydantic_does_not_know_are_restored_at_any_depth() -> None:
    leaf = {"weights": [2], "branches": [], "options": {"until": "20261224", "other": 1}}
    [branch] = JobMessage({"weights": [1], "branches": [leaf]}).json(Tree).branches
    assert (branch.weights.dtype.name, branch.branches) == ("uint8", [])
    assert dict(branch.options or {}) == {"until": date(2026, 12, 24), "other": 1}
