"""The cpal builds of the daemons, on a private PulseAudio server with null sinks. `pytest -s` prints measurements."""

import json
import os
import signal
import subprocess
import tempfile
import threading
import time
from pathlib import Path

import numpy as np
import pytest
from arqonbus import JobFailed
from jsonschema import validate

pytestmark = pytest.mark.full

TIMEOUT = 30
TEXT = "The quick brown fox jumps over the lazy dog. " * 10
# The frequency and bandwidth, in Hz, of the resonator on each input channel.
BOWLS = {"low": (330, 3), "high": (1200, 6)}
TOLERANCES = {"energy": 0.02, "centroid_hz": 0.005, "decay_seconds": 0.05}
# A shared machine can pause for longer than the default.
BUFFER = "buffer_ms = 400\n"
TONE_SECONDS = 20


def tone(seconds):
    return {"waveform": {"rate": 4000, "samples": [0, 0.5, 0, -0.5] * 1000 * seconds}}


def wait_until(condition):
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.02)


class PulseAudio:
    """A server with the sink `spare`, to which it moves the streams of a removed sink."""

    def __init__(self, directory):
        self.socket = f"{directory}/native"
        homes = ["HOME", "XDG_RUNTIME_DIR", "XDG_CONFIG_HOME", "PULSE_RUNTIME_PATH", "PULSE_STATE_PATH"]
        self.env = os.environ | dict.fromkeys(homes, directory) | {"PULSE_SERVER": f"unix:{self.socket}"}
        # cpal's client cannot connect without a cookie, even if the server does not check it.
        self.env["PULSE_COOKIE"] = f"{directory}/cookie"
        Path(directory, "cookie").write_bytes(bytes(256))

    def start(self):
        modules = [f"native-protocol-unix socket={self.socket} auth-anonymous=1", "null-sink sink_name=spare"]
        command = ["pulseaudio", "-n", "--exit-idle-time=-1", "--use-pid-file=no", "--disable-shm", "--log-level=0"]
        self.process = subprocess.Popen([*command, *(f"--load=module-{module}" for module in modules)], env=self.env)
        wait_until(lambda: self.pactl("info", check=False))

    def kill(self):
        self.process.kill()
        self.process.wait()

    def pactl(self, *arguments, check=True):
        return subprocess.run(["pactl", *arguments], env=self.env, capture_output=True, text=True, check=check).stdout

    def plug_in(self, sample_format=""):
        # With rewinds, an idle null sink renders 2 s ahead, and delays the first capture by as much.
        self.module = self.pactl("load-module", "module-null-sink", f"sink_name=lab norewinds=1 {sample_format}")

    def unplug(self):
        self.pactl("unload-module", self.module.strip())


class Monitor:
    """Listens to the sink `lab` with parec, in blocks of 10 ms."""

    def __init__(self, pulse):
        command = [
            "parec",
            "--device=lab.monitor",
            "--format=s16le",
            "--channels=1",
            "--rate=8000",
            "--latency-msec=20",
        ]
        self.process = subprocess.Popen(command, env=pulse.env, stdout=subprocess.PIPE)
        self.loud_seconds, self.silent_seconds, self.last_loud_time = 0, 0, None
        self.thread = threading.Thread(target=self.listen)
        self.thread.start()

    def listen(self):
        while block := self.process.stdout.read(160):
            if np.frombuffer(block, "<i2").max() > 100:
                self.loud_seconds += 0.01
                self.silent_seconds, self.last_loud_time = 0, time.monotonic()
            else:
                self.silent_seconds += 0.01

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.process.kill()
        self.thread.join()
        self.process.communicate()


@pytest.fixture
def pulse():
    # pytest's own directories can be too long for a socket address.
    with tempfile.TemporaryDirectory() as directory:
        server = PulseAudio(directory)
        try:
            server.start()
            yield server
        finally:
            server.kill()


@pytest.fixture
def jobs(bus, prefix):
    return bus.create_topic(f"{prefix}.jobs", exclusive=True).name


@pytest.fixture
def start(pulse, daemon, jobs, programs):
    def start(device="cpal:lab|lab.monitor", wait=True, env=None):
        config = f'jobs_topic = "{jobs}"\nlease_ms = 3000\n[settings]\ndevice = "{device}"\n{BUFFER}latency_ms = 700'
        return daemon([programs / "nvm-operator"], config, env=pulse.env | (env or {}), wait=wait)

    return start


@pytest.fixture
def shared_alsa_device(pulse, prefix):
    """Arguments of `start` for an ALSA device that several processes can open, as with dmix. It plays on `lab`."""
    plugin = f'type pulse server "unix:{pulse.socket}"'
    Path(pulse.env["HOME"], ".asoundrc").write_text(f"""
        pcm.{prefix} {{
            type asym
            playback.pcm {{ {plugin} device "lab" }}
            capture.pcm {{ {plugin} device "lab.monitor" }}
            hint.description "Shared"
        }}
    """)
    # cpal uses ALSA only if it finds no PulseAudio.
    hidden = {"PULSE_SERVER": f"unix:{pulse.socket}-missing", "PULSE_RUNTIME_PATH": f"{pulse.socket}-missing"}
    yield {"device": f"cpal:{prefix}", "env": hidden}
    for lock_file in Path("/dev/shm").glob(f"ArqonBus-pulse-on-{prefix},*"):
        lock_file.unlink()


def assert_decoded(job):
    result = job.result(TIMEOUT).json()
    assert (result.get("text"), result["bit_error_rate"], result["simulated"]) == (TEXT, 0, False), result


def send(bus, jobs):
    return bus.submit(jobs, {"text": TEXT, "profile": "cable"})


@pytest.mark.parametrize(
    "sample_format",
    [
        "rate=48000 format=float32le channels=1",
        "rate=44100 format=s16le channels=2",
        "rate=48000 format=s32le channels=2",
        "rate=96000 format=s24le channels=2",
    ],
)
def test_no_bit_errors_through_a_null_sink(bus, jobs, pulse, start, sample_format):
    pulse.plug_in(sample_format)
    start()
    assert_decoded(send(bus, jobs))


def test_default_devices_are_listed_and_used(bus, jobs, programs, pulse, start):
    pulse.plug_in("rate=48000 format=s16le channels=2")
    pulse.pactl("set-default-sink", "lab")
    pulse.pactl("set-default-source", "lab.monitor")
    listed = subprocess.check_output([programs / "nvm-operator", "--list-devices"], env=pulse.env, text=True)
    defaults = [line.split()[:2] for line in listed.splitlines() if "(48000 Hz, 2 ch, i16, default)" in line]
    assert defaults == [["output", "lab"], ["input", "lab.monitor"]]
    start("cpal")
    assert_decoded(send(bus, jobs))


def test_emergency_stop_silences_the_sink(arqon, bus, jobs, pulse, start):
    pulse.plug_in()
    start()
    with Monitor(pulse) as monitor:
        job = bus.submit(jobs, tone(TONE_SECONDS))
        wait_until(lambda: monitor.loud_seconds > 0.5)
        command_time = time.monotonic()
        try:
            arqon("operator", "stop", "nvm", "--now")
            wait_until(lambda: monitor.silent_seconds > 1)
            print(f"silent {(monitor.last_loud_time - command_time) * 1000:.0f} ms after the command was started")
            assert monitor.loud_seconds < TONE_SECONDS / 2
        finally:
            arqon("operator", "resume", "nvm")
    with pytest.raises(JobFailed, match="emergency stop"):
        job.result(TIMEOUT)
    assert_decoded(send(bus, jobs))


def test_jobs_wait_for_the_sink_and_for_the_server(bus, jobs, pulse, start):
    log = start(wait=False).log
    for outage, repair in [(lambda: None, []), (pulse.unplug, []), (pulse.kill, [pulse.start])]:
        log_size = len(log.read_text())
        outage()
        job = send(bus, jobs)
        wait_until(lambda log_size=log_size: "jobs wait" in log.read_text()[log_size:])
        for step in [*repair, pulse.plug_in]:
            step()
        assert_decoded(job)
    assert bus.budget(jobs).runs.spent == 3


@pytest.mark.parametrize("has_spare", [True, False])
def test_unplugging_during_a_pulse_ends_only_that_job(bus, jobs, pulse, start, has_spare):
    if not has_spare:
        pulse.pactl("unload-module", "module-null-sink")
    pulse.plug_in()
    start()
    with Monitor(pulse) as monitor:
        job = bus.submit(jobs, tone(TONE_SECONDS))
        wait_until(lambda: monitor.loud_seconds > 0.2)
        pulse.unplug()
    with pytest.raises(JobFailed, match="EFFECT_UNKNOWN.*the audio device failed"):
        job.result(TIMEOUT)
    pulse.plug_in()
    assert_decoded(send(bus, jobs))


def without_gap(measure):
    """Repeats a measurement that reports a gap, which a busy machine can cause."""
    for _ in range(5):
        if "gap" not in str(result := measure()).replace("no gap", ""):
            return result
        print("repeated after a gap")
    raise AssertionError(result)


@pytest.fixture
def bench(pulse, programs, tmp_path):
    """Runs a daemon without a bus, and returns what it prints."""

    def run(program, settings, *flags, code=0):
        (tmp_path / "bench.toml").write_text(f"[settings]\n{BUFFER}{settings}")
        command = [programs / program, "--config", tmp_path / "bench.toml", *flags]
        ended = without_gap(
            lambda: subprocess.run(command, env=pulse.env, capture_output=True, text=True, timeout=120, check=False)
        )
        print(output := ended.stdout + ended.stderr)
        assert ended.returncode == code
        return output

    return run


def test_the_self_test_finds_wrong_channels_and_latency(pulse, bench):
    pulse.plug_in("rate=48000 channels=2")
    for settings, code, line in [
        ("input_channel = 2\nlatency_ms = 700", 0, "ok    modem: decoded"),
        ("input_channel = 1", 1, "FAIL  level: "),
        ("input_channel = 3", 1, 'input_channel is 3, but the input "lab.monitor" has 2 channels'),
        ("latency_ms = 10", 1, "FAIL  latency: "),
    ]:
        device = 'device = "cpal:lab|lab.monitor"\noutput_channel = 2\n'
        assert line in bench("nvm-operator", device + settings, "--self-test", code=code)


def test_a_gap_and_clipping_are_flagged(bus, jobs, pulse, start):
    pulse.plug_in("rate=48000")
    start()
    assert "flags" not in without_gap(lambda: bus.submit(jobs, tone(1)).result(TIMEOUT).json())
    with Monitor(pulse) as monitor:
        job = bus.submit(jobs, tone(3))
        wait_until(lambda: monitor.loud_seconds > 0.3)
        pulse.pactl("suspend-sink", "lab", "1")
        time.sleep(0.1)  # The length of the gap.
        pulse.pactl("suspend-sink", "lab", "0")
    assert job.result(TIMEOUT).json()["flags"] == ["gap"]
    pulse.pactl("set-source-volume", "lab.monitor", "200%")
    assert "clipping" in bus.submit(jobs, tone(1)).result(TIMEOUT).json()["flags"]


def test_a_successor_closes_an_open_pulse_once_the_card_plays(arqon, bus, jobs, pulse, start):
    arqon("queue", "set", jobs, "--require-silence")
    pulse.plug_in()
    first = start()
    with Monitor(pulse) as monitor:
        bus.submit(jobs, tone(TONE_SECONDS))
        wait_until(lambda: monitor.loud_seconds > 0.3)
        first.kill()
        wait_until(lambda: bus.budget(jobs).open_pulses and monitor.silent_seconds > 0.5)
        loud_seconds = monitor.loud_seconds
        pulse.pactl("suspend-sink", "lab", "1")
        start(wait=False)
        wait_until(lambda: bus.budget(jobs).silence_error)
        assert bus.budget(jobs).open_pulses
        pulse.pactl("suspend-sink", "lab", "0")
        wait_until(lambda: not bus.budget(jobs).open_pulses)
        silent_seconds = monitor.silent_seconds
        wait_until(lambda: monitor.silent_seconds > silent_seconds + 1)
        assert monitor.loud_seconds == loud_seconds
    assert_decoded(send(bus, jobs))


@pytest.mark.parametrize("remedy", [signal.SIGCONT, signal.SIGKILL])
@pytest.mark.parametrize("system", ["pulseaudio", "alsa"])
def test_a_pulse_stays_open_while_a_frozen_gateway_can_finish_a_write(
    arqon, bus, jobs, pulse, shared_alsa_device, start, remedy, system
):
    arqon("queue", "set", jobs, "--require-silence")
    pulse.plug_in()
    device = shared_alsa_device if system == "alsa" else {}
    first = start(**device)
    with Monitor(pulse) as monitor:
        bus.submit(jobs, tone(TONE_SECONDS))
        wait_until(lambda: monitor.loud_seconds > 0.3)
        first.send_signal(signal.SIGSTOP)
        try:
            wait_until(lambda: bus.budget(jobs).open_pulses and monitor.silent_seconds > 0.5)
            loud_seconds = monitor.loud_seconds
            start(wait=False, **device)
            wait_until(lambda: "still has the output" in (bus.budget(jobs).silence_error or ""))
            assert bus.budget(jobs).open_pulses
        finally:
            first.send_signal(remedy)
        wait_until(lambda: not bus.budget(jobs).open_pulses)
        assert pulse.pactl("list", "clients").count("ArqonBus pulse") == 0
        wait_until(lambda: monitor.silent_seconds > 1)
        assert monitor.loud_seconds - loud_seconds < 0.4, "it played more than the write that it had begun"
    assert_decoded(send(bus, jobs))


def test_a_frozen_sound_server_leaves_the_pulse_open(bus, jobs, pulse, start):
    pulse.plug_in()
    start()
    with Monitor(pulse) as monitor:
        bus.submit(jobs, tone(TONE_SECONDS))
        wait_until(lambda: monitor.loud_seconds > 0.3)
        pulse.process.send_signal(signal.SIGSTOP)
        try:
            wait_until(lambda: bus.budget(jobs).silence_error)
            assert bus.budget(jobs).open_pulses
        finally:
            pulse.process.send_signal(signal.SIGCONT)
    wait_until(lambda: not bus.budget(jobs).open_pulses)
    assert_decoded(send(bus, jobs))


@pytest.fixture
def resonators(pulse):
    """sox filters channel 2 of the sink `lab` into one channel of the sink `bowls` per bowl, and adds noise."""
    pulse.plug_in("rate=48000 format=float32le channels=2")
    pulse.pactl("load-module", "module-null-sink", "sink_name=bowls norewinds=1 rate=44100 format=float32le channels=2")
    raw, stream = "-t f32 -r 48000 -c 2 -", "--format=float32le --rate=48000 --channels=2"
    listen = f"parec -d lab.monitor --latency-msec=20 {stream} | sox -q --buffer 4096 {raw} {raw} remix 2"
    sources = [f"sox -q -R -n {raw} synth whitenoise vol 0.00003"] + [
        f"{listen} bandpass {hz} {width}h remix {channels}"
        for (hz, width), channels in zip(BOWLS.values(), ["1 0", "0 1"], strict=True)
    ]
    script = "".join(f"{source} | pacat -d bowls --latency-msec=400 {stream} & " for source in sources) + "wait"
    with subprocess.Popen(["sh", "-c", script], env=pulse.env, start_new_session=True) as shell:
        try:
            wait_until(lambda: len(pulse.pactl("list", "short", "sink-inputs").splitlines()) == len(sources))
            # The pipes have filled their buffers once the sink has played for a while.
            with Monitor(pulse) as monitor:
                wait_until(lambda: monitor.silent_seconds > 2)
            yield
        finally:
            os.killpg(shell.pid, signal.SIGKILL)


@pytest.mark.usefixtures("resonators")
def test_real_bowls_agree_with_their_measured_models(arqon, bench, bus, daemon, jobs, prefix, programs, pulse):
    settings = 'device = "cpal:lab|bowls.monitor"\noutput_channel = 2\nlatency_ms = 1000\n' + "".join(
        f'[[settings.bowls]]\nname = "{name}"\ninput_channel = {channel}\nimpulse_response = "{name}.wav"\n'
        for channel, name in enumerate(BOWLS, 1)
    )

    def sweep(flag, settings=settings, code=0):
        return bench("bowlnet-operator", settings, flag, "--ring-seconds=2", code=code)

    assert "record it with --measure" in bench("bowlnet-operator", settings, code=1)
    assert "too weak" in sweep("--measure", settings.replace("output_channel = 2", "output_channel = 1"), code=1)
    sweep("--measure")
    assert "nothing to measure" in sweep("--measure", code=1)
    sweep("--self-test")

    config = f'jobs_topic = "{jobs}"\noperator_id = "{prefix}"\n[settings]\n{BUFFER}{settings}'
    daemon([programs / "bowlnet-operator"], config, env=pulse.env)
    schema = json.loads((Path(__file__).parents[2] / "bowlnet/result.schema.json").read_text())
    live = {}
    for sound in ["0.5 whitenoise", "0.2 sine 200-2000", "1 sine 330 synth 1 sine mix 1200"]:
        file = subprocess.check_output(f"sox -V1 -R -n -r 16000 -t wav - synth {sound} vol 0.7".split())
        job = {"audio": bus.put_artifact(jobs, file), "bowls": ["high", "a2", "low"]}
        result = without_gap(lambda job=job: bus.submit(jobs, job | {"job_id": time.time_ns()}).result(TIMEOUT).json())
        validate(result, schema)
        assert (result.get("flags"), result["simulated"]) == (None, False), result
        assert [bowl.get("physical") for bowl in result["bowls"]] == [True, None, True]
        for bowl in result["bowls"][::2]:
            hz, width = BOWLS[bowl["name"]]
            assert bowl["centroid_hz"] == pytest.approx(hz, rel=0.05)
            assert bowl["decay_seconds"] == pytest.approx(np.log(1000) / (np.pi * width), rel=0.05)
        live[result["job_id"]] = result["bowls"]

    run_count, errors = bus.budget(jobs).runs.spent, {feature: [] for feature in TOLERANCES}
    assert run_count >= len(live)
    replay = arqon("replay", "start", "--source", jobs, "--operator", prefix)
    with bus.consume(replay["results"], start="earliest") as consumer:
        while live:
            model = consumer.next(TIMEOUT).json()
            assert model["simulated"] and "physical" not in str(model)
            for real, modelled in zip(live.pop(model["job_id"], []), model["bowls"], strict=False):
                for feature, found in errors.items():
                    found.append(abs(real[feature] / modelled[feature] - 1))
    assert bus.budget(jobs).runs.spent == run_count
    print("largest differences:", {feature: f"{max(found):.3%}" for feature, found in errors.items()})
    assert all(max(errors[feature]) < tolerance for feature, tolerance in TOLERANCES.items())

    # The live features follow the hardware, not the model.
    pulse.pactl("set-source-volume", "bowls.monitor", "0.5")
    quieter = without_gap(lambda: bus.submit(jobs, job).result(TIMEOUT).json())
    assert quieter["bowls"][0]["energy"] == pytest.approx(result["bowls"][0]["energy"] / 4, rel=0.02)
    assert "but its file has" in sweep("--self-test", code=1)
