"""The daemon against a local bus."""

import io
import subprocess
import wave
from pathlib import Path

import numpy as np
import pytest

RATE = 48_000
CHUNK_SCHEMA = "arqonbus.nvm.chunk.v1"
BUILT_IN = ["a2", "e3", "b3", "g4", "d5", "a5", "e6", "b6"]


def wav(samples, rate=RATE):
    file = io.BytesIO()
    with wave.open(file, "wb") as writer:
        writer.setparams((1, 2, rate, 0, "NONE", ""))
        writer.writeframes(np.round(samples * 32768).astype("<i2").tobytes())
    return file.getvalue()


def tone(hz, rate=RATE):
    """Half a second, in steps that 16 bits hold exactly."""
    return np.round(np.sin(2 * np.pi * hz * np.arange(rate // 2) / rate) * 16384) / 32768


def loudest(result):
    return max(result["bowls"], key=lambda bowl: bowl["energy"])


def test_a_tone_excites_its_bowl(bowlnet, bus, prefix):
    sample = (Path(__file__).parents[1] / "bowlnet.toml").read_text()
    queue = bowlnet(sample.replace('jobs_topic = "bowlnet.jobs"', ""))
    # A circuit passes the name of another queue's artifact, and does not attach it.
    bus.create_topic(f"{prefix}-nvm.jobs")
    name = bus.put_artifact(f"{prefix}-nvm.jobs", wav(tone(880, 44_100), 44_100))

    event = queue.event({"job_id": "tone", "audio": name}, schema="arqonbus.bowlnet.job.v1")
    result = event.json()
    assert (event.topic, event.schema) == (f"{prefix}.features", "arqonbus.bowlnet.result.v1")
    assert (result["job_id"], result["seconds"], result["simulated"]) == ("tone", 0.5, False)
    assert [bowl["name"] for bowl in result["bowls"]] == [*BUILT_IN, "glass"]
    assert loudest(result)["name"] == "a5"
    assert loudest(result)["centroid_hz"] == pytest.approx(880, abs=1)
    assert loudest(result)["decay_seconds"] == pytest.approx(1, abs=0.01)

    attached = queue.run({"bowls": ["glass", "a2"]}, artifacts=[queue.put(bus.get_artifact(name))])
    assert attached["bowls"] == [result["bowls"][8], result["bowls"][0]]
    silence = queue.run({"audio": queue.put(wav(np.zeros(100))), "bowls": ["a2"]})
    assert silence["bowls"] == [{"name": "a2", "energy": 0, "centroid_hz": None, "decay_seconds": None}]


def test_features_inherit_the_marks_of_their_input(bowlnet, bus, prefix):
    queue = bowlnet()
    job = {"audio": queue.put(wav(tone(880))), "bowls": ["a5"], "job_id": 1}
    plain = queue.run(job | {"input_simulated": False, "input_flags": []})
    assert (plain["simulated"], plain.get("flags")) == (False, None)
    marked = queue.run(job | {"input_simulated": True, "input_flags": ["weak", "gap"]})
    assert marked == plain | {"simulated": True, "flags": ["gap", "weak"]}

    topic = bus.create_topic(f"{prefix}.streams").name
    for mark in ["true", "false"]:
        headers = {"sample-rate": str(RATE), "simulated": mark}
        with bus.begin_stream(topic, mark, schema=CHUNK_SCHEMA, headers=headers) as writer:
            writer.write(tone(880).astype("<f4").tobytes())
        assert queue.run({"stream": {"topic": topic, "id": mark}, "bowls": ["a5"]})["simulated"] == (mark == "true")


def test_bad_jobs_fail_and_name_the_field(bowlnet, prefix):
    queue = bowlnet()
    name = queue.put(wav(tone(440)))
    stream = {"topic": f"{prefix}.streams", "id": "x"}
    for job, error in [
        ({}, "audio: is missing and the job has 0 artifacts"),
        ({"audio": name, "stream": stream}, "payload: set only one of"),
        ({"audio": name, "bowl": "a2"}, "bowl: unknown field"),
        ({"audio": name, "bowls": []}, "bowls: the number of names is 0, it must be from 1 to 32"),
        ({"audio": name, "bowls": ["a2", "a2"]}, 'bowls: "a2" is listed twice'),
        ({"audio": name, "bowls": ["gong"]}, 'bowls: "gong" is unknown; the bowls are a2, e3,'),
        ({"audio": name, "input_flags": ["faint"]}, "input_flags[0]: unknown variant"),
        ({"audio": "sound.wav"}, "audio: "),
        ({"audio": queue.put(b"fLaC" + bytes(40))}, "audio: FLAC is not supported"),
        ({"audio": queue.put(wav(np.zeros(484_000), 4000))}, "audio: the sound lasts 121 s, the limit is 120 s"),
        ({"capture": {"seconds": -1}}, "capture.seconds: is -1, it must be from 0.01 to 120"),
        ({"capture": {"seconds": 1}}, "capture: this operator has no device"),
        ({"stream": stream}, "stream: "),
        ({"stream": stream | {"from": 2, "to": 2}}, "stream.to: is 2, it must be above from (2)"),
    ]:
        assert queue.error(job).startswith(error)


def test_a_stream_range_equals_the_same_samples_as_a_file(bowlnet, bus, prefix):
    queue, topic = bowlnet(), f"{prefix}.streams"
    bus.create_topic(topic)
    chunks = np.split(tone(392).astype("<f4"), 5)

    def begin(stream, schema=CHUNK_SCHEMA, rate=RATE):
        return bus.begin_stream(topic, stream, schema=schema, headers={"sample-rate": str(rate)})

    def job(stream, **range_):
        return {"stream": {"topic": topic, "id": stream, **range_}, "bowls": ["g4"]}

    def expected(chunks):
        return queue.run({"audio": queue.put(wav(np.concatenate(chunks))), "bowls": ["g4"]})["bowls"]

    with begin("tone") as writer:
        for chunk in chunks:
            writer.write(chunk.tobytes())
    assert queue.run(job("tone"))["bowls"] == expected(chunks)
    assert queue.run(job("tone", **{"from": 1, "to": 3}))["bowls"] == expected(chunks[1:3])
    assert queue.error(job("tone", to=6)) == "stream: has only 5 chunks, the range needs chunk 5"
    assert queue.error(job("tone", **{"from": 5})) == "stream: has only 5 chunks, the range needs chunk 5"
    assert queue.error(job("other")) == f'stream: {topic} has no stream "other"'

    with pytest.raises(OSError, match="unplugged"), begin("damaged") as writer:
        writer.write(chunks[0].tobytes())
        writer.skip_to(3)
        writer.write(chunks[3].tobytes())
        raise OSError("unplugged")
    assert queue.error(job("damaged")).startswith("stream: chunks 1 to 2 are missing")
    assert queue.error(job("damaged", **{"from": 3})).startswith("stream: was aborted after 4 chunks")
    assert queue.run(job("damaged", **{"from": 3, "to": 4}))["bowls"] == expected(chunks[3:4])

    for stream, options, chunk, error in [
        ("schema", {"schema": "lab.audio.v1"}, bytes(4), 'its schema is "lab.audio.v1"'),
        ("rate", {"rate": 0}, bytes(4), "the header sample-rate is 0, it must be from 4000 to 384000"),
        ("odd", {}, bytes(6), "chunk 0: has 6 bytes"),
        ("nan", {}, np.float32("nan").tobytes(), "chunk 0: a sample is NaN"),
    ]:
        with begin(stream, **options) as writer:
            writer.write(chunk)
        assert queue.error(job(stream)).startswith(f"stream: {error}")


def test_a_capture_waits_for_the_device_and_its_replay_is_simulated(bowlnet, arqon, bus, prefix, tmp_path):
    queue = bowlnet('[settings]\ndevice = "wav:microphone.wav"', exclusive=True)
    microphone, job = tmp_path / "microphone.wav", {"capture": {"seconds": 0.25}, "bowls": ["a2", "g4"]}
    waiting = bus.submit(queue.topic, job)
    with subprocess.Popen(["tail", "-n+1", "-f", queue.process.log], stdout=subprocess.PIPE, text=True) as log:
        try:
            assert any("jobs wait" in line for line in log.stdout)
        finally:
            log.kill()
    (tmp_path / "new.wav").write_bytes(wav(tone(392)))
    (tmp_path / "new.wav").rename(microphone)
    event = waiting.result(60)
    live = event.json()
    assert (live["seconds"], loudest(live)["name"], event.artifacts) == (0.25, "g4", [live["capture"]])
    assert queue.run({"audio": live["capture"], "bowls": job["bowls"]})["bowls"] == live["bowls"]

    # Without the file, a replay that used the device would wait.
    microphone.unlink()
    arqon("replay", "start", "--source", queue.topic, "--operator", prefix, "--limit-jobs", "1")
    replayed = next(iter(bus.consume(f"{prefix}.replays.results", start="earliest"))).json()
    assert (replayed["simulated"], replayed["seconds"]) == (True, 0.25)
    assert replayed["bowls"] != live["bowls"]
    assert arqon("queue", "budget", queue.topic)["runs"]["spent"] == 1


def test_a_device_needs_an_exclusive_queue(bowlnet):
    process = bowlnet('[settings]\ndevice = "room"', wait=False).process
    assert process.wait(30) == 1
    assert "is not exclusive" in process.log.read_text()


@pytest.mark.parametrize(
    ("bowl", "error"),
    [
        ('name = "a2", modes = [{ hz = 99, decay_seconds = 1 }]', 'two bowls are named "a2"'),
        ('name = "x", modes = [{ hz = 99, decay_seconds = nan }]', '"x": modes[0].decay_seconds is NaN, it must be'),
        ('name = "x"', '"x": set either modes or impulse_response'),
        ('name = "x", impulse_response = "missing.wav"', "missing.wav: No such file"),
        ('name = "x", impulse_response = "silent.wav"', '"x": the impulse response is silent'),
        ('name = "x", input_channel = 1', '"x": input_channel needs impulse_response'),
        ('name = "x", input_channel = 1, impulse_response = "x.wav"', "input_channel needs a sound card"),
    ],
)
def test_a_bad_bowl_prevents_the_start(programs, tmp_path, bowl, error):
    (tmp_path / "silent.wav").write_bytes(wav(np.zeros(10)))
    (tmp_path / "bowlnet.toml").write_text(f"settings.bowls = [{{ {bowl} }}]")
    command = [programs / "bowlnet-operator", "--config", tmp_path / "bowlnet.toml"]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=30, check=False)
    assert ended.returncode == 1
    assert ended.stderr.startswith("bowlnet-operator: settings.bowls: ")
    assert error in ended.stderr


@pytest.mark.full
def test_daemons_with_and_without_fma_give_the_same_bits(bowlnet, tmp_path):
    random = np.random.default_rng(1)
    (tmp_path / "bowl.wav").write_bytes(wav(random.uniform(-0.5, 0.5, 9000) * np.geomspace(1, 1e-3, 9000), 22_050))
    audio, results = wav(random.uniform(-0.5, 0.5, 100_000), 44_100), []
    for tunables in ["", "glibc.cpu.hwcaps=-AVX2,-FMA"]:
        config = 'settings.bowls = [{ name = "recorded", impulse_response = "bowl.wav" }]'
        queue = bowlnet(config, env={"GLIBC_TUNABLES": tunables})
        results.append(queue.event({"job_id": 1, "audio": queue.put(audio)}).payload)
        queue.process.terminate()
        queue.process.wait(30)
    assert results[0] == results[1]


@pytest.mark.full
def test_files_from_sox_and_espeak_give_the_same_features_in_every_format(bowlnet, tmp_path):
    queue = bowlnet()
    speech = subprocess.check_output(["espeak-ng", "--stdout", "The bowls are ringing"])
    (tmp_path / "speech.wav").write_bytes(speech)
    expected = [bowl["energy"] for bowl in queue.run({"audio": queue.put(speech)})["bowls"]]
    assert min(expected) > 0
    for options in ["-b 8", "-b 16 -r 44100 -c 2", "-b 24 -r 96000", "-b 32 -r 48000", "-e float -b 64 -r 16000"]:
        command = ["sox", "-R", "speech.wav", *options.split(), "converted.wav", "vol", "0.5"]
        subprocess.run(command, cwd=tmp_path, check=True, capture_output=True)
        result = queue.run({"audio": queue.put((tmp_path / "converted.wav").read_bytes())})
        tolerance = 0.1 if options == "-b 8" else 0.01
        assert [4 * bowl["energy"] for bowl in result["bowls"]] == pytest.approx(expected, rel=tolerance), options


@pytest.mark.full
def test_the_longest_audio_needs_bounded_memory(bowlnet):
    queue = bowlnet()
    audio = wav(np.random.default_rng(1).uniform(-0.5, 0.5, 120 * 96_000), 96_000)
    assert queue.run({"audio": queue.put(audio)})["seconds"] == 120
    status = Path(f"/proc/{queue.process.pid}/status").read_text()
    assert int(status.split("VmHWM:")[1].split()[0]) < 256 * 1024
