"""The cpal build of nvm-operator, on a private PulseAudio server with null sinks. `pytest -s` prints the stop time."""

import os
import subprocess
import tempfile
import threading
import time
from pathlib import Path

import numpy as np
import pytest
from arqonbus import JobFailed

pytestmark = pytest.mark.full

TIMEOUT = 30
TEXT = "The quick brown fox jumps over the lazy dog. " * 10
TONE_SECONDS = 20
TONE = {"waveform": {"rate": 4000, "samples": [0, 0.5, 0, -0.5] * 1000 * TONE_SECONDS}}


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
    def start(device="cpal:lab|lab.monitor", wait=True):
        config = f'jobs_topic = "{jobs}"\n[settings]\ndevice = "{device}"'
        return daemon([programs / "nvm-operator"], config, env=pulse.env, wait=wait)

    return start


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
        job = bus.submit(jobs, TONE)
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
        job = bus.submit(jobs, TONE)
        wait_until(lambda: monitor.loud_seconds > 0.2)
        pulse.unplug()
    with pytest.raises(JobFailed, match="EFFECT_UNKNOWN.*the audio device failed"):
        job.result(TIMEOUT)
    pulse.plug_in()
    assert_decoded(send(bus, jobs))
