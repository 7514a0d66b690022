"""nvm-operator against a local bus, with simulated devices."""

import base64
import io
import json
import math
import random
import signal
import subprocess
import time
import wave
from pathlib import Path

import pytest
from arqonbus import JobFailed, StreamChunk, StreamEnd, StreamStart
from jsonschema import Draft202012Validator

FOLDER = Path(__file__).parent.parent
JOB, RESULT = (
    Draft202012Validator(json.loads((FOLDER / f"{name}.schema.json").read_text())) for name in ("job", "result")
)
TIMEOUT = 60


@pytest.fixture
def topic(arqon, prefix):
    arqon("topic", "create", f"{prefix}.jobs", "--exclusive")
    return f"{prefix}.jobs"


@pytest.fixture
def start(daemon, programs, prefix):
    def start(device, **options):
        config = f'operator_id = "{prefix}"\njobs_topic = "{prefix}.jobs"\n[settings]\ndevice = "{device}"\nwatts = 8\n'
        return daemon([programs / "nvm-operator"], config, **options)

    return start


@pytest.fixture
def run(bus, topic):
    """Runs a job that fires, and returns its result. Both must match their schemas."""

    def run(job, **options):
        JOB.validate(job)
        try:
            event = bus.submit(topic, json.dumps(job), **options).result(TIMEOUT)
        except JobFailed as failed:
            event = failed.result
        result = json.loads(event.payload)
        RESULT.validate(result)
        assert event.artifacts == [result["capture"]]
        assert (event.job_error is None) == result.get("decoded", True)
        return result

    return run


def wav(rate, samples):
    file = io.BytesIO()
    with wave.open(file, "wb") as writer:
        writer.setparams((1, 2, rate, 0, "NONE", ""))
        writer.writeframes(b"".join(round(32767 * sample).to_bytes(2, "little", signed=True) for sample in samples))
    return file.getvalue()


def wait_for_log(process, text):
    deadline = time.monotonic() + TIMEOUT
    while text not in process.log.read_text():
        assert time.monotonic() < deadline, process.log.read_text()
        time.sleep(0.02)


def test_bytes_cross_a_noisy_room_and_the_capture_is_stored_and_streamed(start, run, bus, prefix):
    start("room:snr=10,skew=50")
    result = run({"job_id": "a", "mode": "audio", "text": "grüße 🔔", "limits": {"seconds": 10, "runs": 1}})
    assert (result["job_id"], result["text"], result["profile"], result["simulated"]) == ("a", "grüße 🔔", "room", True)
    assert result["snr_db"] == pytest.approx(10, abs=1)
    assert result["clock_skew_ppm"] == pytest.approx(50, abs=5)
    assert "stream" not in result

    bus.create_topic(f"{prefix}.streams")
    data = base64.b64encode(random.Random(1).randbytes(512)).decode()
    result = run({"data": data, "profile": "near"})
    assert result["data"] == data
    assert 0 < result["bit_error_rate"] < 0.05
    assert result["corrected_errors"] > 0
    with bus.read_streams(f"{prefix}.streams", result["stream"]) as reader:
        items = list(reader)
    headers = {"sample-rate": "48000", "simulated": "true"}
    assert [item.headers for item in items if isinstance(item, StreamStart)] == [headers]
    samples = b"".join(item.payload for item in items if isinstance(item, StreamChunk))
    assert len(samples) / 4 / 48000 == pytest.approx(result["cost"]["seconds"], abs=1e-4)
    assert bus.get_artifact(result["capture"]).endswith(samples)


def test_a_waveform_is_measured_inline_by_name_and_attached(start, run, bus, topic):
    start("cable:snr=40,delay=0.025")
    # Half a second from 800 to 2,600 Hz.
    sweep = [0.5 * math.sin(math.tau * (800 + 1800 * index / 8000) * index / 8000) for index in range(4000)]
    name = bus.put_artifact(topic, wav(8000, sweep))
    inline = {"waveform": {"rate": 8000, "samples": sweep}}
    for result in run(inline), run({"waveform": name}), run({}, artifacts=[name]):
        assert result["delay_ms"] == 25
        assert result["level_db"] == pytest.approx(10 * math.log10(0.125), abs=0.1)
        assert result["snr_db"] == pytest.approx(40, abs=1.5)
        gains = {band["center_hz"]: band["gain_db"] for band in result["bands"]}
        assert (gains[1000], gains[2000]) == pytest.approx((0, 0), abs=0.1)
        assert 8000 not in gains
        assert result["cost"] == pytest.approx({"runs": 1, "joules": 8 * 0.125 * 0.5, "seconds": 1.1}, rel=0.01)


def test_a_frame_that_does_not_decode_fails_with_advice_and_its_capture(start, run):
    start("room:snr=0,direct=0")
    result = run({"text": "x" * 512, "profile": "cable"})
    assert result["decoded"] is False
    assert "echo cancellation" in result["error"]
    assert "automatic gain" in result["error"]
    assert result["snr_db"] == pytest.approx(0, abs=1.5)
    assert result["bit_error_rate"] > 0.1


def test_a_recording_of_another_frame_or_of_silence_is_not_decoded(start, run, bus, tmp_path):
    start(f"wav:{tmp_path}")
    first = run({"text": "first", "profile": "cable"})
    assert (first["text"], first["bit_error_rate"]) == ("first", 0)
    for recording, error in (bus.get_artifact(first["capture"]), "other bytes"), (wav(8000, [0] * 8000), "no frame"):
        (tmp_path / "capture.wav").write_bytes(recording)
        result = run({"text": "second", "profile": "cable"})
        assert result["decoded"] is False
        assert error in result["error"]


def test_bad_jobs_fail_before_firing(start, bus, topic, tmp_path):
    start(f"wav:{tmp_path}")
    cases = [
        ({}, "payload: needs text, data or waveform"),
        ({"text": "a", "data": "YQ=="}, "more than one of"),
        ({"text": "a", "volume": 1}, "unknown field `volume`"),
        ({"text": "a", "mode": "optical"}, "nvm.optical.jobs"),
        ({"text": "a", "profile": "hall"}, "profile: unknown variant `hall`"),
        ({"text": "ü" * 2049}, "text: has 4098 bytes, the limit is 4096"),
        ({"data": "?"}, "data: is not base64"),
        ({"waveform": 1}, "waveform: must be"),
        ({"waveform": "sweep.wav"}, "waveform: "),
        ({"waveform": bus.put_artifact(topic, b"not a sound file")}, "waveform: "),
        ({"waveform": bus.put_artifact(topic, wav(4000, [0.5] * 124_000))}, "lasts 31.000 s, the limit is 30 s"),
        ({"waveform": {"rate": 0, "samples": [1]}}, "waveform.rate: is 0, expected 4000 to 384000"),
        ({"waveform": {"rate": 8000, "samples": [0, 1.5]}}, "waveform.samples[1]: is 1.5, expected -1 to 1"),
        ({"waveform": {"rate": 8000, "samples": []}}, "waveform: is silent"),
        ({"waveform": {"rate": 8000, "samples": [1]}, "profile": "near"}, "profile: applies to text and data"),
        ({"text": "a", "limits": {"runs": 0}}, "limits.runs: the job's worst case is 1, the limit is 0"),
        ({"text": "a", "limits": {"joules": 0.01}}, "limits.joules"),
        ({"text": "a", "limits": {"seconds": 1}}, "limits.seconds"),
    ]
    for handle, error in [(bus.submit(topic, json.dumps(job)), error) for job, error in cases]:
        with pytest.raises(JobFailed) as failed:
            handle.result(TIMEOUT)
        assert error in str(failed.value)
    assert not list(tmp_path.glob("played-*"))


def test_a_job_over_budget_waits_and_runs_after_a_reset(start, run, arqon, bus, topic, tmp_path):
    arqon("queue", "budget", topic, "--runs", "1")
    process = start(f"wav:{tmp_path}")
    run({"text": "first", "profile": "cable"})
    second = bus.submit(topic, json.dumps({"text": "second", "profile": "cable"}))
    wait_for_log(process, "BUDGET_EXCEEDED")
    assert len(list(tmp_path.glob("played-*"))) == 1
    arqon("queue", "budget", topic, "--reset")
    assert json.loads(second.result(TIMEOUT).payload)["text"] == "second"
    assert len(list(tmp_path.glob("played-*"))) == 2


def test_a_replay_uses_the_simulator(start, run, arqon, bus, topic, prefix, tmp_path):
    bus.create_topic(f"{prefix}.streams")
    start(f"wav:{tmp_path}")
    run({"text": "x" * 512, "profile": "cable"})
    replay = arqon("replay", "start", "--source", topic, "--operator", prefix)
    with bus.consume(replay["results"], start="earliest") as consumer:
        result = json.loads(consumer.next(TIMEOUT).payload)
    RESULT.validate(result)
    assert (result["text"], result["simulated"], result["cost"]["runs"]) == ("x" * 512, True, 0)
    assert "stream" not in result
    assert len(list(tmp_path.glob("played-*"))) == 1


def test_the_daemon_refuses_a_queue_that_is_not_exclusive(start, bus, prefix):
    bus.create_topic(f"{prefix}.jobs")
    process = start("room", wait=False)
    assert process.wait(TIMEOUT) == 1
    assert "--exclusive" in process.log.read_text()


def test_a_capture_is_streamed_while_it_runs_and_a_hangup_ends_its_pulse(daemon, programs, arqon, bus, topic, prefix):
    bus.create_topic(f"{prefix}.streams")
    config = f'jobs_topic = "{topic}"\ndrain_ms = 1\nsettings.device = "cable:realtime"'
    process = daemon(["env", "--default-signal", programs / "nvm-operator"], config)
    bus.submit(topic, {"waveform": bus.put_artifact(topic, wav(48_000, [0.5] * 48_000 * 20))})
    with bus.read_streams(f"{prefix}.streams") as reader:
        assert len(next(item for item in reader if isinstance(item, StreamChunk)).payload) == 4 * 4800
        process.send_signal(signal.SIGHUP)
        assert process.wait(TIMEOUT) == 0
        assert next(item for item in reader if isinstance(item, StreamEnd)).error == "the pulse did not complete"
    assert arqon("queue", "budget", topic)["open_pulses"] == []


@pytest.mark.parametrize("number", [signal.SIGQUIT, signal.SIGUSR1, signal.SIGRTMAX])
def test_signals_end_the_daemon_in_order_unless_they_were_ignored(daemon, programs, topic, number):
    process = daemon(["env", "--default-signal", "nohup", programs / "nvm-operator"], f'jobs_topic = "{topic}"')
    ignored = Path(f"/proc/{process.pid}/status").read_text().split("SigIgn:")[1].split()[0]
    assert int(ignored, 16) >> (signal.SIGHUP - 1) & 1
    process.send_signal(number)
    assert process.wait(TIMEOUT) == 0


@pytest.mark.parametrize(
    ("settings", "code", "line"),
    [
        ('device = "cable"', 0, "ok    modem: decoded"),
        ('device = "cable:snr=-30"', 1, "FAIL  level: "),
        ('device = "wav:missing.wav"', 1, "FAIL  device: cannot read"),
        ("input_channel = 2", 1, "need a sound card"),
        ("latency_ms = 1001", 1, "settings.latency_ms: is 1001, the limit is 1000"),
    ],
)
def test_the_self_test_names_what_is_wrong(programs, tmp_path, settings, code, line):
    (tmp_path / "nvm.toml").write_text(f"[settings]\n{settings}")
    command = [programs / "nvm-operator", "--self-test", "--config", tmp_path / "nvm.toml"]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT, check=False)
    assert line in ended.stdout + ended.stderr
    assert ended.returncode == code
