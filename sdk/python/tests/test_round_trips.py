"""Values are read as they were sent, and an unreadable large payload fails only its own event."""

import pickle
from dataclasses import dataclass
from datetime import UTC, date, datetime, time
from enum import Enum, IntEnum
from itertools import islice
from operator import attrgetter
from pathlib import Path
from typing import Any, Generic, TypeVar
from uuid import UUID

import pytest
from pydantic import BaseModel, JsonValue

from arqonbus import AccessDenied, App, BusClient, Event, JobMessage, LocalBus, new_event

T = TypeVar("T")
OWN_BYTES = {"$bytes": "aGk="}
OWN_FLOAT = {"$float": "NaN"}


class Mode(Enum):
    OFF = "off"


class Level(IntEnum):
    LOW = 1


@dataclass
class Order(Generic[T]):
    mode: Mode | str
    label: str | date
    extra: T


class Signed(BaseModel):
    signature: dict[str, str]
    content: bytes


def event_of(value: Any) -> Event:
    return new_event(value).as_event("test.events")


@pytest.mark.parametrize(
    ("kind", "sent"),
    [
        (list[Mode | str | None], [Mode.OFF, "on", None]),
        (list[str | Mode], ["off"]),
        (list[Level | int | bool], [Level.LOW, 2, True]),
        (list[Mode] | list[str], [Mode.OFF]),
        (dict[Mode | str, int], {Mode.OFF: 1, "on": 2}),
        (list[str | date], ["20261224", "2026-W52", date(2026, 12, 24)]),
        (list[str | datetime | time], ["2026-12-24", "12", time(12)]),
        (list[str] | list[date], ["20261224"]),
        (list[str | UUID], ["d41d8cd98f00b204e9800998ecf8427e", UUID(int=1)]),
        (list[datetime | date], [date(2026, 12, 24), datetime(2026, 12, 24, tzinfo=UTC)]),
        (dict[str, JsonValue], {"a": [1], "b": OWN_BYTES}),
        (list[bytes | str], ["text"]),
        (Order[date], Order(Mode.OFF, "20261224", date(2026, 1, 1))),
        (Order[bytes], Order(Mode.OFF, "20261224", b"hi")),
        (dict[str, str], OWN_BYTES),
        (list[str | dict[str, Any]], [OWN_BYTES, OWN_FLOAT]),
        (tuple[bytes, dict[str, str], Any], (b"hi", OWN_BYTES, b"hi")),
        (list[bytes | dict[str, str]], [b"hi", OWN_FLOAT]),
        (Signed, Signed(signature=OWN_BYTES, content=b"hi")),
    ],
)
def test_a_value_is_read_as_it_was_sent(kind: Any, sent: Any) -> None:
    assert repr(event_of(sent).json(kind)) == repr(sent)


def test_a_task_gets_and_returns_what_was_sent(bus: BusClient) -> None:
    sent = Order(Mode.OFF, "20261224", OWN_BYTES)
    app = App()
    app.bus = bus

    @app.task
    def echo(order: Order[dict[str, str]], **others: bytes) -> tuple[Order[dict[str, str]], Any]:
        return order, others

    app.start()
    try:
        assert echo.submit(sent, content=b"hi").result(30) == (sent, {"content": b"hi"})
    finally:
        app.stop()


def test_a_raw_read_restores_no_tags() -> None:
    sent = {"a": OWN_BYTES, "b": OWN_FLOAT}
    for message in event_of(sent), JobMessage(sent):
        assert message.json()["a"] == b"hi"
        assert message.json(raw=True) == message.json(dict[str, dict[str, str]]) == sent
    assert JobMessage(OWN_BYTES).payload == OWN_BYTES


def test_a_status_is_hashable(bus: BusClient, jobs: str) -> None:
    job = bus.submit(jobs, {}, needs=["gpu"])
    assert len({job.status(), job.status()}) == 1


def test_a_large_payload_without_access_fails_only_when_it_is_read(tmp_path: Path) -> None:
    with LocalBus(data=tmp_path) as local, local.connect() as admin:
        admin.create_topic("a.jobs", attempts_max=1)
        admin.configure_queue("a.jobs", large_payloads=True)
        admin.publish_many("a.jobs", [bytes(1_100_000), b"small"])
        local.run("work", "a.jobs", "--group", "g", "--limit", "2", "--exec", "false")
        letters = admin.consume("a.jobs.dead")
        assert letters.next(30) and letters.next(30)
        grants = ["--permission=subscribe:a.jobs", "--permission=subscribe:a.jobs.dead"]
        token = local.run("token", "--key", tmp_path / "token.pem", "--tenant=local", "--subject=x", *grants).strip()
        with BusClient.connect(local.url, token=token) as bus:
            group = bus.consume("a.jobs.dead", group="readers")
            for events in bus.consume("a.jobs"), group, bus.dead_letters("a.jobs"):
                small, large = sorted(islice(events, 2), key=lambda event: len(event.artifacts))
                assert small.payload == b"small"
                for read in attrgetter("payload"), Event.text, Event.json, Event.array:
                    with pytest.raises(AccessDenied, match="a.artifacts"):
                        read(pickle.loads(pickle.dumps(large)))
        token_file = tmp_path / "reader.token"
        token_file.write_text(token)
        lines = local.run("consume", "a.jobs", "--from=earliest", "--stop-at-end", "--json", "--token-file", token_file)
        assert ["payload_artifact" in line for line in lines.splitlines()] == [True, False]
