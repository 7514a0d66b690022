"""Circuits from Python, and how they get a client's settings."""

import random
import socket
import subprocess
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

import pytest

from arqonbus import AccessDenied, BusClient, Closed, Invalid, NotFound, Unavailable
from arqonbus.circuits import Circuits
from arqonbus.local import find_program
from arqonbus.testing import LocalBus

YAML = """\
apiVersion: arqonbus/v1
kind: Circuit
metadata: {name: NAME}
spec:
  edges:
    - {name: large, from: TOPIC, to: TOPIC.large, when: data.price >= 100}
"""


def test_a_circuit_is_applied_paused_resumed_and_deleted(bus: BusClient, topic: str) -> None:
    circuits, target = Circuits(bus), f"{topic}.large"
    bus.create_topic(target)
    edge = {"name": "large", "from": topic, "to": target, "when": "data.price >= 100", "map": '{"größe": "😀"}'}
    manifest: dict[str, Any] = {"apiVersion": "arqonbus/v1", "kind": "Circuit", "metadata": {"name": "orders"}}
    manifest["spec"] = {"edges": [edge]}

    def names() -> list[str]:
        return [circuit["circuit"] for circuit in circuits.list()]

    assert [plan["circuit"] for plan in circuits.apply(manifest, dry_run=True)] == ["orders"]
    assert "orders" not in names()
    circuits.apply(manifest)
    assert "orders" in names()

    circuits.pause("orders", "large")
    assert circuits.describe("orders")["paused"] == ["large"]
    bus.publish_many(topic, [{"price": 5}, {"price": 120}])
    circuits.resume("orders")
    event = bus.consume(target).next(timeout=30)
    assert event is not None and event.json() == {"größe": "😀"}

    circuits.delete("orders")
    with pytest.raises(NotFound, match="orders"):
        circuits.describe("orders")


def test_a_manifest_is_text_or_a_file(bus: BusClient, topic: str, tmp_path: Path) -> None:
    circuits, file = Circuits(bus), tmp_path / "circuit.yaml"
    bus.create_topic(f"{topic}.large")
    text = YAML.replace("NAME", "from-yaml").replace("TOPIC", topic)
    file.write_text(text)
    assert circuits.apply(text, dry_run=True) == circuits.apply(file, dry_run=True)
    assert circuits.apply(str(file))[0]["revision"] == 1
    circuits.delete("from-yaml")
    with pytest.raises(Invalid, match=r"^standard input:6:\d+: .*wen"):
        circuits.apply(text.replace("when", "wen"))
    with pytest.raises(Invalid, match="when"):
        circuits.apply(text.replace(">= 100", ">="))
    with pytest.raises(Invalid, match="manifest"):
        circuits.apply({"spec": {1, 2}})


def test_a_name_is_never_an_option(bus: BusClient) -> None:
    with pytest.raises((NotFound, Invalid), match='"--help"'):
        Circuits(bus).describe("--help")
    with pytest.raises(Invalid, match="NUL"):
        Circuits(bus).describe("a\0b")


def test_the_settings_come_from_the_client_and_not_the_environment(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with LocalBus() as local:
        file = tmp_path / "token"
        file.touch(0o600)
        file.write_text(local.token)
        by_file = BusClient.connect(local.url, token=file)
        by_function = BusClient.connect(local.url, token=lambda: local.token)
        for name in ("ARQON_SERVER", "ARQON_CONTROL", "ARQON_TOKEN", "ARQONBUS_TOKEN", "ARQON_CA", "ARQON_PROGRAM"):
            monkeypatch.setenv(name, "of another cluster")
        assert Circuits(by_file).list() == Circuits(by_function).list() == []
        file.write_text("wrong")
        with pytest.raises(AccessDenied):
            Circuits(by_file).list()
        by_file.close()
        with pytest.raises(Closed):
            Circuits(by_file).list()
    with by_function, pytest.raises(Unavailable):
        Circuits(by_function).list()


def free_node_port() -> int:
    """A client port whose neighbours for replication, control and metrics are free too."""
    while True:
        port = random.randrange(20_000, 32_000)
        with suppress(OSError), ExitStack() as stack:
            for step in (0, 1, 5, 20):
                stack.enter_context(socket.socket()).bind(("127.0.0.1", port + step))
            return port


def test_the_ca_of_the_client_is_used(tmp_path: Path) -> None:
    program, address, files = find_program(), f"127.0.0.1:{free_node_port()}", tmp_path / "cluster"
    subprocess.run(
        [program, "cluster", "init", "--host", address, "--out", files, "--data", tmp_path / "data"], check=True
    )
    with subprocess.Popen([program, "node", "--config", next(files.glob("hosts/*/node.toml"))]) as node:
        try:
            for ca in (files / "ca.pem", (files / "ca.pem").read_bytes()):
                with BusClient.connect(address, token=files / "admin.token", ca=ca, wait=30) as bus:
                    bus.create_topic("ready.events")
                    assert Circuits(bus).list() == []
        finally:
            node.kill()
