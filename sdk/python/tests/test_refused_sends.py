"""An event from `send` that the bus refuses is reported once, by whatever comes first."""

import asyncio
import json
from collections.abc import Callable
from pathlib import Path
from subprocess import Popen

import pytest

from arqonbus import AsyncBusClient, BusClient, BusError, Delivery
from arqonbus.testing import LocalBus

REFUSED = "50 events that were sent to .* were refused"


@pytest.fixture
def strict(local_bus: LocalBus, topic: str, tmp_path: Path) -> str:
    """A topic that accepts only numbers."""
    (tmp_path / "schema.json").write_text(json.dumps({"type": "number"}))
    local_bus.run("schema", "add", topic, "test.number.v1", str(tmp_path / "schema.json"))
    return topic


def send_mixed(bus: BusClient, topic: str) -> list[Delivery]:
    return [bus.send(topic, "{}" if number % 2 else "1") for number in range(100)]


def test_flush_and_close_raise_once(local_bus: LocalBus, strict: str) -> None:
    bus = BusClient.connect(local_bus.url, token=local_bus.token)
    deliveries = send_mixed(bus, strict)
    with pytest.raises(BusError, match=REFUSED):
        bus.flush()
    bus.flush()
    with pytest.raises(BusError):
        deliveries[1].wait()
    send_mixed(bus, strict)
    with pytest.raises(BusError, match=REFUSED):
        bus.close()


def test_an_error_that_was_raised_is_not_raised_again(local_bus: LocalBus, strict: str) -> None:
    with BusClient.connect(local_bus.url, token=local_bus.token) as bus:
        with pytest.raises(BusError):
            bus.send(strict, "{}").wait()
        with pytest.raises(BusError):
            bus.publish(strict, "{}")
        bus.flush()


def test_the_async_client_raises_too(local_bus: LocalBus, strict: str) -> None:
    async def send() -> None:
        async with await AsyncBusClient.connect(local_bus.url, token=local_bus.token) as bus:
            await bus.send(strict, "{}")

    with pytest.raises(BusError, match="were refused"):
        asyncio.run(send())


@pytest.mark.parametrize("ending", ["", "del bus", "os._exit(0)"])
def test_the_process_fails(script: Callable[..., "Popen[str]"], strict: str, ending: str) -> None:
    program = f"import os; from arqonbus import *; bus = BusClient.connect(); bus.send({strict!r}, '[]')\n{ending}"
    process = script(program)
    assert "1 events that were sent" in process.communicate(timeout=60)[1]
    assert process.returncode == 1
