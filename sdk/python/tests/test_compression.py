"""Who compresses, judged by the size of a topic's backup, which holds the batches as they are stored."""

import json
from pathlib import Path
from typing import Any

import pytest

from arqonbus import BusClient, BusError, LocalBus

PAYLOAD = b",".join(b'{"sensor":"hall","state":"normal","reading":%d}' % number for number in range(2_000))


def is_compressed(local_bus: LocalBus, bus: BusClient, topic: str, directory: Path) -> bool:
    with bus.consume(topic, start="earliest") as events:
        assert next(iter(events)).payload == PAYLOAD
    local_bus.run("topic", "backup", topic, "--out", directory / topic)
    return sum(file.stat().st_size for file in (directory / topic).rglob("*") if file.is_file()) < len(PAYLOAD) / 2


@pytest.mark.parametrize(
    ("default", "chosen", "expected"),
    [("none", None, False), ("zstd", None, True), ("none", "lz4", True), ("zstd", "none", False)],
)
@pytest.mark.parametrize("writer", ["python", "cli"])
def test_a_producer_follows_the_topic_unless_it_chooses(
    local_bus: LocalBus, bus: BusClient, tmp_path: Path, writer: str, default: str, chosen: Any, expected: bool
) -> None:
    topic = f"codec-{writer}-{default}-{chosen or 'unset'}"
    local_bus.run("topic", "create", topic, "--compression", "lz4")
    local_bus.run("topic", "alter", topic, "--compression", default)
    if writer == "cli":
        (tmp_path / "input").write_bytes(PAYLOAD)
        local_bus.run("publish", topic, "--file", tmp_path / "input", *(["--compression", chosen] if chosen else []))
    else:
        with BusClient.connect(local_bus.url, token=local_bus.token, compression=chosen) as client:
            client.publish(topic, PAYLOAD)
    assert is_compressed(local_bus, bus, topic, tmp_path) == expected


def test_a_circuit_follows_its_target(local_bus: LocalBus, bus: BusClient, tmp_path: Path) -> None:
    bus.publish(bus.create_topic("codec-source").name, PAYLOAD)
    bus.create_topic("codec-target", compression="zstd")
    edges = [{"name": "copy", "from": "codec-source", "to": "codec-target", "start": "earliest"}]
    manifest = {"apiVersion": "arqonbus/v1", "kind": "Circuit", "metadata": {"name": "codec"}, "spec": {"edges": edges}}
    (tmp_path / "circuit.yaml").write_text(json.dumps(manifest))
    local_bus.run("circuit", "apply", "-f", tmp_path / "circuit.yaml")
    assert is_compressed(local_bus, bus, "codec-target", tmp_path)
    local_bus.run("circuit", "delete", "codec", "--yes")


def test_an_unknown_codec_is_refused(bus: BusClient) -> None:
    with pytest.raises(BusError, match="none, lz4 or zstd"):
        bus.create_topic("codec-unknown", compression="gzip")  # type: ignore[arg-type]
