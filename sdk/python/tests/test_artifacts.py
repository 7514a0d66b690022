"""Artifacts: data too large for an event."""

import asyncio
import io
from pathlib import Path

import numpy
import pytest

from arqonbus import AsyncBusClient, BusClient, Invalid, NotFound
from arqonbus.testing import LocalBus

CONTENT = bytes(range(256)) * 9_000
"""Over 2 MiB: several chunks, the last one not full."""


def test_a_job_and_its_result_name_artifacts(bus: BusClient, jobs: str, tmp_path: Path) -> None:
    sound = tmp_path / "sound.wav"
    sound.write_bytes(CONTENT)
    handle = bus.submit(jobs, "find the bells", artifacts=[bus.put_artifact(jobs, sound)])
    with bus.worker(jobs) as worker:
        job = worker.next(timeout=10)
        assert job is not None
        (name,) = job.event.artifacts
        assert bus.get_artifact(name) == CONTENT
        job.complete("found", artifacts=[bus.put_artifact(jobs, CONTENT[::-1])])
    (bells,) = handle.result(timeout=10).artifacts
    bus.get_artifact(bells, tmp_path / "bells.wav")
    assert (tmp_path / "bells.wav").read_bytes() == CONTENT[::-1]


def test_equal_content_gets_the_same_name(bus: BusClient, jobs: str, tmp_path: Path) -> None:
    name = bus.put_artifact(jobs, io.BytesIO(CONTENT))
    (tmp_path / "copy").write_bytes(CONTENT)
    assert bus.put_artifact(jobs, CONTENT) == bus.put_artifact(jobs, str(tmp_path / "copy")) == name
    assert bus.get_artifact(bus.put_artifact(jobs, b"")) == b""


def test_errors_name_the_invalid_argument(bus: BusClient, topic: str, jobs: str, tmp_path: Path) -> None:
    with pytest.raises(Invalid, match="nowhere"):
        bus.put_artifact(jobs, tmp_path / "nowhere")
    with pytest.raises(Invalid, match="open in text mode"):
        bus.put_artifact(jobs, io.StringIO("text"))  # type: ignore[arg-type]
    with pytest.raises(Invalid, match="memory addresses"):
        bus.put_artifact(jobs, numpy.array(["text"], dtype=object))
    with pytest.raises(Invalid, match="sound.wav"):
        bus.submit(jobs, b"", artifacts=["sound.wav"])
    with pytest.raises(Invalid, match="artifacts need a jobs topic"):
        bus.put_artifact(topic, b"")
    name = bus.put_artifact(jobs, b"here")
    with pytest.raises(NotFound):
        bus.get_artifact(name.replace(jobs.removesuffix(".jobs"), "gone"), tmp_path / "file")
    assert not list(tmp_path.iterdir())


def test_artifacts_in_an_event_loop(local_bus: LocalBus, jobs: str, tmp_path: Path) -> None:
    async def main() -> None:
        async with await AsyncBusClient.connect(local_bus.url, token=local_bus.token) as bus:
            with io.BytesIO(CONTENT) as file:
                name = await bus.put_artifact(jobs, file)
            await bus.get_artifact(name, tmp_path / "copy")
            assert await bus.get_artifact(name) == (tmp_path / "copy").read_bytes() == CONTENT

    asyncio.run(main())
