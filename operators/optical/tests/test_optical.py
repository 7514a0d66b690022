"""The optical operator: framing, the simulator, and a real window on a virtual X server."""

import base64
import importlib
import json
import os
import random
import signal
import subprocess
import sys
import threading
import time
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from types import SimpleNamespace

import pytest
from arqonbus import JobFailed, StreamChunk, StreamEnd, StreamGap, StreamStart

pytestmark = pytest.mark.full

FOLDER = Path(__file__).parents[1]
COMMAND = [sys.executable, FOLDER / "optical_operator.py"]
SIDE = 480


@pytest.fixture(autouse=True)
def one_thread(monkeypatch):
    monkeypatch.setenv("OPENCV_FOR_THREADS_NUM", "1")
    monkeypatch.setenv("OPENBLAS_NUM_THREADS", "1")


@pytest.fixture
def frames(monkeypatch):
    monkeypatch.syspath_prepend(FOLDER)
    return importlib.import_module("arqonbus_optical.frames")


@pytest.fixture
def queue(bus, prefix):
    bus.create_topic(f"{prefix}.jobs", exclusive=True)
    bus.configure_queue(f"{prefix}.jobs", require_silence=True)
    return f"{prefix}.jobs"


@pytest.fixture
def streams(bus, prefix):
    return bus.create_topic(f"{prefix}.streams").name


def config(queue, settings=""):
    return f'jobs_topic = "{queue}"\n[settings]\n{settings}'


def data_job(size):
    return {"data": base64.b64encode(random.Random(size).randbytes(size)).decode()}


def result_of(handle):
    return validated(handle.result(timeout=60))


def validated(event):
    import jsonschema

    jsonschema.validate(event.json(), json.loads((FOLDER / "result.schema.json").read_text()))
    assert event.schema == "arqonbus.nvm.result.v1"
    assert list(event.artifacts) == [event.json()["capture"]]
    return event.json()


def wait_until(condition):
    deadline = time.monotonic() + 30
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.01)


def receive(frames, shown, count):
    receiver = frames.Receiver(7, count)
    for frame in shown:
        receiver.scan(frames.render(frame, 400))
    return receiver


@pytest.mark.parametrize("size", [1, 112, 113, 300])
def test_frames_arrive_in_any_order_and_more_than_once(frames, size):
    message = random.Random(size).randbytes(size)
    sent = frames.split(message, 7, 128)
    receiver = receive(frames, sent[::-1] * 2, len(sent))
    assert (receiver.message(), receiver.bit_error_rate(sent)) == (message, 0)


def test_a_wrong_missing_or_stale_frame_gives_no_message(frames):
    sent = frames.split(bytes(240), 7, 128)
    flipped = receive(frames, [sent[0][:-1] + b"\x01", sent[1]], 2)
    assert (flipped.message(), flipped.bit_error_rate(sent)) == (None, 1 / (2 * 136 * 8))
    stale = receive(frames, [frames.split(bytes(240), 6, 128)[0], sent[1], b"short"], 2)
    assert (stale.message(), stale.bit_error_rate(sent)) == (None, 0.5)


def test_the_simulator_decodes_charges_the_budget_and_stores_its_video(bus, daemon, queue, frames, tmp_path):
    daemon(COMMAND, (FOLDER / "optical.toml").read_text().replace("nvm.optical.jobs", queue))
    job = data_job(20 * 512 - 16)
    result = result_of(bus.submit(queue, job, schema="arqonbus.nvm.job.v1"))
    assert result["data"] == job["data"]
    assert (result["decoded"], result["simulated"], result["bit_error_rate"]) == (True, True, 0)
    assert (result["frames_sent"], result["frames_decoded"], result["pictures"]) == (20, 20, 40)
    wait_until(lambda: bus.budget(queue).joules.spent == result["cost"]["joules"] == 80)

    bus.get_artifact(result["capture"], tmp_path / "capture.avi")
    receiver = frames.Receiver(0, 20)
    for picture in importlib.import_module("arqonbus_optical.video").pictures_in(tmp_path / "capture.avi"):
        receiver.scan(picture)
    assert receiver.message() == base64.b64decode(job["data"])

    for bad, error in [
        ({}, "needs exactly one of text, data"),
        ({"text": "a", "data": "YQ=="}, "needs exactly one of text, data"),
        ({"text": "a", "mode": "audio"}, "mode: 'optical' was expected"),
        ({"data": "a?=="}, "data: is not valid base64"),
        (b'{"text": "\\ud800"}', "text: is not valid UTF-8"),
        ({"text": "é" * 20_000}, "text: has 40000 bytes, the limit is 32768"),
        ({"text": "a", "limits": {"joules": 1}}, "limits.joules: the job may need 45, the limit is 1"),
    ]:
        with pytest.raises(JobFailed, match=error):
            bus.submit(queue, bad).result(timeout=60)
    assert bus.budget(queue).runs.spent == 1

    first, second = (result_of(bus.submit(queue, {"job_id": 1, "text": "grüß 光"})) for _ in range(2))
    assert first["text"] == "grüß 光" and first == second


def test_an_illegible_transmission_has_no_message(bus, daemon, queue):
    daemon(COMMAND, config(queue, "simulator.blur = 8"))
    with pytest.raises(JobFailed, match="2 of 2 frames were not read") as failure:
        bus.submit(queue, data_job(600)).result(timeout=60)
    result = validated(failure.value.result)
    assert (result["decoded"], result["frames_decoded"], result["bit_error_rate"]) == (False, 0, 1)
    assert "data" not in result


def test_a_camera_without_a_display_is_refused_at_startup(daemon, queue):
    process = daemon(COMMAND, config(queue, "camera = 0"), wait=False, env={"DISPLAY": "", "WAYLAND_DISPLAY": ""})
    assert process.wait(60) == 1
    assert "there is no display" in process.log.read_text()


def test_a_stalled_bus_leaves_a_gap_in_the_stream_and_does_not_block_the_capture(bus, streams, frames):
    import cv2
    import numpy as np
    from arqonbus_optical.stream import BACKLOG_MAX, PictureStream

    captured = threading.Event()

    def begin_stream(*arguments, **options):
        assert captured.wait(30)
        return bus.begin_stream(*arguments, **options)

    with PictureStream(SimpleNamespace(begin_stream=begin_stream), streams, "slow") as stream:
        for level in range(BACKLOG_MAX + 4):
            stream(np.full((8, 8), 10 * level, np.uint8))
        stream(np.random.default_rng(0).integers(0, 256, (2_000, 2_000), np.uint8))
        captured.set()
    _, gap, *chunks, end = bus.read_streams(streams, "slow")
    assert (gap, end) == (StreamGap("slow", 0, 5), StreamEnd("slow", BACKLOG_MAX + 5, None))
    *small, large = (cv2.imdecode(np.frombuffer(chunk.payload, np.uint8), cv2.IMREAD_GRAYSCALE) for chunk in chunks)
    assert [round(picture.mean() / 10) for picture in small] == list(range(5, BACKLOG_MAX + 4))
    assert large.shape == (1_000, 1_000)


def test_camera_controls_are_read_back_and_dropped_pictures_are_counted(frames):
    import cv2
    from arqonbus_optical.camera import Camera, CameraError

    sent = frames.split(bytes(400), 7, 128)

    class Capture(dict):
        """Like a V4L2 driver, it clamps a control without an error."""

        def __init__(self):
            self.pictures = zip([0, 100, 133, 233, 266], [b"first", *sent])

        def set(self, key, value):
            self[key] = min(value, 250) if key == cv2.CAP_PROP_FOCUS else value
            return True

        def read(self):
            self[cv2.CAP_PROP_POS_MSEC], frame = next(self.pictures)
            return True, frames.render(frame, 400) // (1 if frame == sent[0] else 2)

    settings = {"camera": 0, "frame_timeout": 10, "warm_up_seconds": 0, "focus": 30}
    with pytest.raises(CameraError, match="settings.focus: camera 0 rejects 300"):
        Camera(Capture(), settings | {"focus": 300}, lambda: None)
    camera = Camera(capture := Capture(), settings, lambda: None)
    assert (capture[cv2.CAP_PROP_FRAME_WIDTH], capture[cv2.CAP_PROP_AUTOFOCUS]) == (1280, 0)
    display = SimpleNamespace(side=400, show=lambda *_: None)
    camera.film(display, sent, frames.Receiver(7, len(sent)), lambda _: None, lambda: None)
    assert camera.defects() == {"pictures_saturated": 1, "pictures_dropped": 2}


class Bench:
    """A virtual X server, and a camera that films it: a named pipe of YUV4MPEG2 video."""

    def __init__(self, directory, display):
        self.environment = {"DISPLAY": display}
        self.camera = directory / "camera.y4m"
        self.settings = f'camera = "{self.camera}"\nwindow_pixels = 400\nframe_timeout = 10\n'
        self._screen = directory / "Xvfb_screen0"

    def picture(self):
        return self._screen.read_bytes()[-4 * SIDE * SIDE :: 4]

    def is_lit(self):
        return self.picture().count(255) > 10_000

    @contextmanager
    def filming(self, *, gain=1.0):
        """Plugs the camera in for one job."""
        levels = bytes(int(level * gain) for level in range(256))

        def film():
            with suppress(BrokenPipeError), self.camera.open("wb") as pipe:
                pipe.write(f"YUV4MPEG2 W{SIDE} H{SIDE} F30:1 Ip A1:1 Cmono\n".encode())
                while self.camera.exists():
                    pipe.write(b"FRAME\n" + self.picture().translate(levels))

        os.mkfifo(self.camera)
        threading.Thread(target=film, daemon=True).start()
        try:
            yield
        finally:
            self.camera.unlink()


@pytest.fixture
def bench(tmp_path):
    screen = ["-screen", "0", f"{SIDE}x{SIDE}x24", "-fbdir", tmp_path]
    command = ["Xvfb", "-displayfd", "1", "-nolisten", "tcp", "-nocursor", "-noreset", *screen]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as server:
        yield Bench(tmp_path, f":{int(server.stdout.readline())}")
        server.terminate()


def test_a_job_waits_for_the_camera_and_its_replay_does_not(bench, bus, arqon, daemon, queue):
    process = daemon(COMMAND, config(queue, bench.settings), env=bench.environment)
    job = data_job(2_000)
    handle = bus.submit(queue, job)
    wait_until(lambda: "is missing, busy or not accessible" in process.log.read_text())
    assert bus.budget(queue).runs.spent == 0
    with bench.filming():
        result = result_of(handle)
    assert (result["data"], result["simulated"], result["frames_decoded"]) == (job["data"], False, 4)
    assert result["pictures_saturated"] >= 4
    wait_until(lambda: not bench.is_lit())

    arqon("replay", "start", "--source", queue, "--operator", "nvm-optical", "--wait")
    replayed = bus.consume(queue.replace(".jobs", ".replays.results")).next(timeout=60).json()
    assert (replayed["data"], replayed["simulated"]) == (job["data"], True)
    assert bus.budget(queue).runs.spent == 1


def test_a_hook_that_runs_as_the_pulse_begins_does_not_leave_the_display_dark(bench, bus, daemon, queue, tmp_path):
    """The SDK runs the hook before each pulse on a cluster whose format does not record open pulses."""
    script = tmp_path / "silences_first.py"
    script.write_text(f"""
import sys
sys.path.insert(0, {str(FOLDER)!r})
from arqonbus import JobMessage
from arqonbus_optical import handler

fire, handle = JobMessage.fire, handler.Gateway.__call__

def handle_with_hook(gateway, bus, job):
    JobMessage.fire = lambda job, **options: gateway.silence() or fire(job, **options)
    return handle(gateway, bus, job)

handler.Gateway.__call__ = handle_with_hook
handler.main()
""")
    daemon([sys.executable, script], config(queue, bench.settings), env=bench.environment)
    with bench.filming():
        assert result_of(bus.submit(queue, {"text": "lit"}))["text"] == "lit"


def test_a_blanked_display_refuses_pictures(bench, frames, monkeypatch):
    from arqonbus_optical.display import Display, DisplayError

    monkeypatch.setenv("DISPLAY", bench.environment["DISPLAY"])
    with closing(Display(400, "rig")) as display:
        display.open()
        display.arm()
        display.blank()
        with pytest.raises(DisplayError, match="was blanked"):
            display.show(frames.render(b"code", 400), 10)
        assert not (display.was_lit or bench.is_lit())


def test_an_emergency_stop_blanks_the_display(bench, bus, daemon, queue):
    daemon(COMMAND, config(queue, bench.settings), env=bench.environment)
    with bench.filming(gain=0):
        handle = bus.submit(queue, data_job(10_000))
        wait_until(bench.is_lit)
        try:
            assert bus.stop_operator("nvm", now=True).silent
            assert not bench.is_lit()
        finally:
            bus.resume_operator("nvm")
    with pytest.raises(JobFailed, match="EFFECT_UNKNOWN"):
        handle.result(timeout=60)


def test_a_repeatable_job_survives_unplugging_the_camera(bench, bus, daemon, queue):
    process = daemon(COMMAND, config(queue, bench.settings), env=bench.environment)
    with bench.filming(gain=0):
        handle = bus.submit(queue, {"text": "again", "repeatable": True})
        wait_until(bench.is_lit)
    wait_until(lambda: "the camera stopped delivering pictures" in process.log.read_text())
    assert not bench.is_lit()
    with bench.filming():
        assert result_of(handle)["text"] == "again"


def test_the_display_blanks_itself_while_the_operator_is_frozen(bench, bus, daemon, queue):
    settings = bench.settings.replace("frame_timeout = 10", "frame_timeout = 1")
    process = daemon(COMMAND, config(queue, settings), env=bench.environment)
    with bench.filming(gain=0):
        bus.submit(queue, data_job(10_000))
        wait_until(bench.is_lit)
        process.send_signal(signal.SIGSTOP)
        wait_until(lambda: not bench.is_lit())


def test_pictures_are_streamed_during_the_capture(bench, bus, daemon, queue, streams):
    daemon(COMMAND, config(queue, bench.settings.replace("timeout = 10", "timeout = 1")), env=bench.environment)
    reader = bus.read_streams(streams, "live")
    with bench.filming(gain=0):
        bus.submit(queue, data_job(30_000) | {"job_id": "live"})
        assert [type(reader.next(60)) for _ in range(2)] == [StreamStart, StreamChunk]
        wait_until(bench.is_lit)
    assert "the camera stopped delivering pictures" in list(reader)[-1].error


def test_a_standby_closes_the_pulse_of_a_frozen_gateway_only_once_its_window_is_gone(bench, bus, daemon, queue):
    text = f'lease_ms = "3s"\n{config(queue, bench.settings)}'
    frozen = daemon(COMMAND, text, env=bench.environment)
    with bench.filming(gain=0):
        bus.submit(queue, data_job(10_000))
        wait_until(bench.is_lit)
        daemon(COMMAND, text, env=bench.environment)
        window = int(subprocess.check_output(["ps", "-o", "pid=", "--ppid", str(frozen.pid)]))
        frozen.send_signal(signal.SIGSTOP)
        os.kill(window, signal.SIGSTOP)
        try:
            wait_until(lambda: "does not close" in (bus.budget(queue).silence_error or ""))
            assert bus.budget(queue).open_pulses
        finally:
            os.kill(window, signal.SIGCONT)
        wait_until(lambda: not bus.budget(queue).open_pulses)
        assert not bench.is_lit()
    with bench.filming():
        assert result_of(bus.submit(queue, {"text": "standby"}))["text"] == "standby"


def test_self_test_names_what_is_wrong(bench, self_test):
    def failed(gain, settings=bench.settings):
        with bench.filming(gain=gain):
            return self_test(COMMAND, config("unused.jobs", settings), bench.environment)

    assert self_test(COMMAND, (FOLDER / "optical.toml").read_text()) == {}
    assert failed(0.8) == {}
    assert list(failed(1.0)) == ["exposure"]
    assert list(failed(0, bench.settings.replace("timeout = 10", "timeout = 0.1"))) == ["light", "link"]
    assert "delivers 480x480, not 1920x1080" in failed(0.8, f"{bench.settings}camera_size = [1920, 1080]")["camera"]
    assert "rejects 30" in failed(0.8, f"{bench.settings}focus = 30")["camera"]
