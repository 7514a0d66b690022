"""The fixture `bus`, as applications get it."""

import pytest

from arqonbus import App, NotFound
from arqonbus.testing import bus  # noqa: F401 - instead of the one in conftest.py

app = App("shop", version="1")
calls = []

CIRCUIT = """
apiVersion: arqonbus/v1
kind: Circuit
metadata: {name: audit}
spec:
  edges:
    - {name: copy, from: orders.events, to: audit.events}
"""


@app.task
def charge(amount: int) -> int:
    calls.append(amount)
    return amount


@pytest.fixture(scope="module")
def earlier_topic(local_bus):
    with local_bus.connect() as client:
        client.create_topic("earlier.events")
    return "earlier.events"


@pytest.mark.parametrize("amount", [1, 2])
def test_nothing_is_left_of_the_test_before(earlier_topic, bus, amount):  # noqa: F811
    bus.describe_topic(earlier_topic)
    assert bus.circuits.list() == []
    with pytest.raises(NotFound):
        bus.describe_topic("orders.events")

    calls.clear()
    app.bus = bus
    app.start()
    assert charge.options(job_id="order-7").submit(amount).result(60) == amount
    assert calls == [amount]

    app.stop()
    charge.submit(100)
    bus.put_artifact(charge.topic, b"invoice")
    bus.create_topic("orders.events")
    bus.create_topic("audit.events")
    bus.circuits.apply(CIRCUIT)


@pytest.mark.parametrize("amount", [1, 2])
def test_an_app_need_not_be_stopped(bus, amount):  # noqa: F811
    app.bus = bus
    app.start()
    assert charge.options(job_id="order-7").submit(amount).result(60) == amount
