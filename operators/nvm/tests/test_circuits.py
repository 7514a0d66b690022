"""The shipped sound circuits, with nvm and bowlnet."""

import json
import random
import wave
from pathlib import Path

import pytest
from arqonbus import LocalBus
from jsonschema import validate

ROOT = Path(__file__).parents[3]
TIMEOUT = 120


@pytest.fixture
def local_bus():
    """A plain `arqon up` for each test, because the circuits have fixed topic names."""
    with LocalBus() as started:
        yield started


@pytest.mark.full
@pytest.mark.parametrize("files", ["staging/bus", "examples/lab/sound.yaml", "examples/circuits/audio.yaml"])
def test_the_features_of_a_weak_simulated_capture_say_so(files, local_bus, daemon, programs, tmp_path):
    def first(topic):
        return json.loads(local_bus.run("consume", topic, "--from=earliest", "--limit=1", timeout=TIMEOUT))

    if files != "staging/bus":
        for topic in "input.audio", "nvm.jobs --exclusive", "bowlnet.jobs --results bowlnet.features":
            local_bus.run("topic", "create", *topic.split())
    local_bus.run("apply", "-f", str(ROOT / files), timeout=TIMEOUT)
    daemon([programs / "nvm-operator"], '[settings]\ndevice = "room:snr=-40"\n')
    daemon([programs / "bowlnet-operator"], "")
    with wave.open(file := str(tmp_path / "noise.wav"), "wb") as wav:
        wav.setparams((1, 2, 8000, 0, "NONE", ""))
        wav.writeframes(random.Random(1).randbytes(8000))
    artifact = local_bus.run("artifact", "put", "nvm.jobs", file).strip()
    sound = {"id": "a", "wav": artifact, "audio": artifact, "format": "wav", "seconds": 0.5}
    with local_bus.connect() as bus:
        bus.publish("input.audio", json.dumps(sound))

    capture, features = first("nvm.results"), first("bowlnet.features")
    assert "weak" in capture["flags"]
    assert features["simulated"] and set(features["flags"]) == set(capture["flags"])
    for name in "nvm", "bowlnet":
        validate(first(f"{name}.jobs"), json.loads((ROOT / "operators" / name / "job.schema.json").read_text()))
