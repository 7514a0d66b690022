"""A constraint, validator or serializer applies whatever the other fields are."""

import math
from collections.abc import Sequence
from dataclasses import InitVar, dataclass, field
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from http import HTTPStatus
from pathlib import Path
from typing import Annotated, Any, NamedTuple
from uuid import UUID

import numpy as np
import pydantic
import pytest
from pydantic import BaseModel, Field, PlainSerializer, SerializeAsAny, StrictBool, create_model, field_serializer

from arqonbus import App, Invalid, new_event

NOON = datetime(2026, 1, 1, 12, tzinfo=UTC)


def read(value, kind=None):
    return new_event(value).as_event("test.events").json(kind)


@pydantic.with_config(pydantic.ConfigDict(extra="forbid"))
@dataclass(slots=True)
class Timed:
    at: datetime = Field(ge=NOON, strict=True)  # noqa: RUF009
    volts: float = Field(default=1.0, le=5)
    gain: InitVar[int] = 1
    notes: list[str] = field(default_factory=list, init=False)

    def __post_init__(self, gain):
        self.volts *= gain

    @pydantic.field_validator("volts")
    @classmethod
    def check(cls, volts):
        assert volts != 3
        return volts


@pytest.mark.parametrize("wrong", [{"volts": 500}, {"volts": 3}, {"other": 1}, {"at": NOON - timedelta(1)}])
def test_a_dataclass_with_a_datetime_keeps_its_checks(wrong):
    assert read({"at": NOON, "gain": 2}, Timed) == Timed(NOON, 2.0)
    with pytest.raises(Invalid, match=next(iter(wrong))):
        read({"at": NOON} | wrong, Timed)


class Pair(NamedTuple):
    count: int
    type: str


@dataclass
class Chain:
    count: int
    rest: "Chain | None" = None


KINDS = [StrictBool, bool, int, float, str, bytes, date, datetime, timedelta, UUID, Decimal, Path, HTTPStatus, Pair]
KINDS += [tuple[int, ...], set[int], Sequence[int], dict[int, int], StrictBool | int, Chain]
VALUES = [True, "yes", 0, 200, "200", 1.5, NOON, NOON.date(), timedelta(1), UUID(int=1), [1], ["1"], [1, "a"]]
VALUES += [["1", "a"], {1: 1}, {1: "1"}, Chain(1, Chain(2)), Chain("1")]


@pytest.mark.parametrize("strict_model", [None, False, True])
@pytest.mark.parametrize("kind", KINDS, ids=str)
def test_a_tagged_value_does_not_change_how_others_are_read(kind, strict_model):
    model = create_model("Model", x=kind, __config__={"strict": bool(strict_model)})

    def outcome(value, other):
        try:
            return repr(read([{"x": value}, other], tuple[dict[str, kind] if strict_model is None else model, Any])[0])
        except Invalid:
            return "refused"

    for value in VALUES:
        assert outcome(value, 0) == outcome(value, math.nan) == outcome(value, b"\xff"), value


class Custom(BaseModel):
    loss: float

    def __init__(self, **fields):
        super().__init__(**fields)


class Run(BaseModel, frozen=True, extra="allow"):
    custom: Custom
    losses: pydantic.RootModel[list[float]]
    link: pydantic.HttpUrl
    earlier: "Run | None" = None
    _seen: int = 7


def test_models_with_a_tagged_value_keep_their_classes():
    run = Run(custom=Custom(loss=math.inf), losses=[math.inf], link="https://example.org", note=1)
    run = run.model_copy(update={"earlier": run})
    assert read(run, Run) == run


def test_nested_levels_keywords_and_joined_results_are_strict():
    @App().task
    def take(first: list[StrictBool], counts: list[int], **others: StrictBool):
        pass

    take._signature.encode({"first": np.array([True]), "counts": np.arange(2)})
    with pytest.raises(Invalid, match="count"):
        read(Chain(1, Chain("2")), Chain)
    with pytest.raises(Invalid, match="armed"):
        take._signature.read(b'{"armed": "yes"}')
    with pytest.raises(Invalid, match="first"):
        take._signature.read_values({"first": ["yes"]})


Masked = Annotated[str, PlainSerializer(lambda _: "***", when_used="json")]


class Card(BaseModel):
    number: Masked = "secret"
    pin: str = "secret"
    day: date = NOON.date()
    chip: bytes = b"\xff"

    @field_serializer("pin")
    def mask(self, pin, info):
        return "***" if info.mode == "json" else pin

    @field_serializer("day", mode="wrap", when_used="json-unless-none")
    def year(self, day, handler):
        return handler(day)[:4]


@pytest.mark.parametrize("kind", [Card, Card | int | None, Any, SerializeAsAny[BaseModel]], ids=str)
def test_serializers_for_json_run_at_any_depth(kind):
    wallet = create_model("Wallet", cards=Sequence[kind], limit=float)(cards=[Card()], limit=math.inf)
    card = {"number": "***", "pin": "***", "day": "2026", "chip": b"\xff"}
    assert read(wallet) == {"cards": [card], "limit": math.inf}


@pytest.mark.parametrize("decorate", [dataclass, pydantic.dataclasses.dataclass])
def test_the_serializers_of_a_dataclass_run_and_a_refusal_omits_the_value(decorate):
    @decorate
    class Login:
        pin: Annotated[int, PlainSerializer(lambda _: 0, when_used="json")]

    @decorate
    class Key:
        text: str

        @field_serializer("text")
        def mask(self, _):
            return "***"

    @App().task
    def take(login: Login):
        pass

    assert read([Login(1234), Key("secret")]) == [{"pin": 0}, {"text": "***"}]
    with pytest.raises(Invalid, match="^login.pin would arrive as") as refused:
        take.submit(Login(1234))
    assert "1234" not in str(refused.value)


@dataclass
class Size:
    width: int


def test_a_payload_is_checked_as_it_is_parsed():
    def take(size: Size, scale: float = 1.0):
        pass

    read = App().task(take)._signature.read
    assert read(b'{"size": {"width": 1, "depth": 2}, "job_id": "a"}') == {"size": Size(1)}
    assert not hasattr(read(b'{"size": {"width": 1, "depth": 2}}')["size"], "depth")
    for payload, message in {
        b'{"size": {"width": "1"}}': "size.width is '1'",
        b'{"other": 1}': "other is not a parameter",
        b'{"scale": {"$float": "NaN"}, "other": 1}': "other is not a parameter",
        b'{"scale": NaN}': "NaN is not a valid JSON number",
        b"[1]": "not a JSON object",
        b"\xff": "not JSON",
        b"": "not JSON",
    }.items():
        with pytest.raises(Invalid, match=message):
            read(payload)
