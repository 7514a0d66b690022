"""Optical NVM: sends bytes as QR codes from a display to a camera."""

import atexit
import base64
import logging
import secrets
import tempfile
from collections.abc import Callable, Generator
from contextlib import nullcontext
from pathlib import Path
from time import monotonic
from typing import Any

import cv2
from arqonbus import BusClient, BusError, DeviceUnavailable, Invalid, JobMessage, daemon, new_event

from .camera import open_camera
from .display import Display, DisplayError, check_environment
from .frames import Receiver, split
from .self_test import check_bench, check_simulator
from .simulator import Distortion, Simulator
from .stream import PictureStream
from .video import Sink, recording

DEFAULTS = {"operator_id": "nvm-optical", "jobs_topic": "nvm.optical.jobs"}
MESSAGE_SIZE_MAX = 32 << 10
FRAME_OVERHEAD = 0.25
"""Seconds reserved per frame, beyond its timeout, to draw it and to scan its last picture."""
PULSE_OVERHEAD = 1.0
"""Seconds reserved per job to start and finish the recording."""


def _number(minimum: float, maximum: float, default: float) -> dict[str, Any]:
    kind = "integer" if isinstance(default, int) else "number"
    return {"type": kind, "minimum": minimum, "maximum": maximum, "default": default}


SETTINGS = {
    "properties": {
        "camera": {"type": ["string", "integer"], "minimum": 0, "maximum": 99, "minLength": 1, "default": "simulated"},
        "camera_size": {
            "type": "array",
            "items": {"type": "integer", "minimum": 1, "maximum": 16_384},
            "minItems": 2,
            "maxItems": 2,
        },
        "focus": {"type": "integer", "minimum": 0, "maximum": 2**31 - 1},
        "exposure": {"type": "integer", "minimum": 0, "maximum": 2**31 - 1},
        "warm_up_seconds": _number(0, 60, 0.5),
        "frame_bytes": _number(128, 1024, 512),
        "frame_timeout": _number(0.1, 10, 1.0),
        "window_pixels": _number(300, 4000, 720),
        "watts": _number(0, 10_000, 20.0),
        "simulator": {
            "type": "object",
            "additionalProperties": False,
            "default": {},
            "properties": {
                "seed": _number(0, 2**32 - 1, 0),
                "perspective": _number(0, 0.2, Distortion.perspective),
                "blur": _number(0, 20, Distortion.blur),
                "noise": _number(0, 255, Distortion.noise),
                "exposure": _number(0, 8, Distortion.exposure),
            },
        },
    }
}

logger = logging.getLogger("optical")


def _invalid(field: str, problem: str) -> Invalid:
    return Invalid(f"{field}: {problem}", "INVALID", field=field)


def _message_of(payload: dict[str, Any]) -> bytes:
    field, encoding = ("text", "UTF-8") if "text" in payload else ("data", "base64")
    try:
        message: bytes = payload[field].encode() if field == "text" else base64.b64decode(payload[field], validate=True)
    except ValueError as problem:
        raise _invalid(field, f"is not valid {encoding}: {problem}") from None
    if len(message) > MESSAGE_SIZE_MAX:
        raise _invalid(field, f"has {len(message)} bytes, the limit is {MESSAGE_SIZE_MAX}; split it into several jobs")
    return message


class Gateway:
    """Runs jobs on the configured camera or on the simulator."""

    def __init__(self, config: daemon.Config) -> None:
        self._topic, self._settings = config.jobs_topic, config.settings
        simulator = dict(self._settings["simulator"])
        self._simulator = Simulator(seed=simulator.pop("seed"), distortion=Distortion(**simulator))
        self._display = Display(self._settings["window_pixels"], self._topic)
        atexit.register(self._display.close)
        self._has_camera = self._settings["camera"] != "simulated"
        # A simulator closes only its own pulses: that of another gateway may have used a real display.
        self.silence = self._display.silence if self._has_camera else None
        if self._has_camera:
            try:
                check_environment()
            except DisplayError as problem:
                raise _invalid("settings.camera", str(problem)) from None

    def self_test(self) -> Generator[daemon.Check]:
        if self._has_camera:
            return check_bench(self._display, self._settings)
        return check_simulator(self._simulator, self._settings)

    def __call__(self, bus: BusClient, job: JobMessage) -> object:
        is_simulated = not (self._has_camera and job.has_effects)
        # The simulator has no stale pictures, and a constant makes its captures reproducible.
        transmission = 0 if is_simulated else secrets.randbits(32)
        frames = split(_message_of(job.payload), transmission, self._settings["frame_bytes"])
        worst_case = self._worst_case(len(frames), job.payload.get("limits", {}))
        receiver = Receiver(transmission, len(frames))
        with tempfile.TemporaryDirectory(prefix="optical-") as directory:
            capture = Path(directory, "capture.avi")
            transmit = self._simulate if is_simulated else self._film
            streams_topic = self._topic.removesuffix(".jobs") + ".streams"
            # A replay would replace the stream of the original job.
            with nullcontext() if job.replay else PictureStream(bus, streams_topic, str(job.job_id)) as stream:
                measured = transmit(job, worst_case, frames, receiver, capture, stream)
            result = {"job_id": job.job_id, "mode": "optical", **_reception(job.payload, frames, receiver)}
            result |= {"simulated": is_simulated, **measured}
            try:
                name = bus.put_artifact(self._topic, capture)
            except (BusError, OSError) as problem:
                logger.warning("cannot store the capture: %s", problem)
                return result | {"capture_error": str(problem)}
        return new_event(result | {"capture": name}, artifacts=[name])

    def _cost(self, seconds: float) -> dict[str, Any]:
        return {"runs": 1, "joules": round(self._settings["watts"] * seconds, 6), "seconds": round(seconds, 6)}

    def _worst_case(self, frame_count: int, limits: dict[str, float]) -> dict[str, Any]:
        worst_case = self._cost(PULSE_OVERHEAD + frame_count * (self._settings["frame_timeout"] + FRAME_OVERHEAD))
        for unit, limit in limits.items():
            if worst_case[unit] > limit:
                problem = f"the job may need {worst_case[unit]:g}, the limit is {limit:g}; raise it or send fewer bytes"
                raise _invalid(f"limits.{unit}", problem)
        return worst_case

    def _simulate(
        self,
        job: JobMessage,
        worst_case: dict[str, Any],
        frames: list[bytes],
        receiver: Receiver,
        capture: Path,
        stream: Sink | None,
    ) -> dict[str, Any]:
        """Live jobs fire, so that budgets and stops can be tried without hardware."""

        def transmit(check: Callable[[], None]) -> dict[str, Any]:
            return self._cost(self._simulator.transmit(frames, receiver, capture, check, stream))

        if not job.has_effects:
            return {"cost": transmit(lambda: None)}
        with job.fire(**worst_case, silence=self._display.blank) as pulse:
            cost = transmit(pulse.check)
            pulse.used(**cost)
        return {"cost": cost}

    def _film(
        self,
        job: JobMessage,
        worst_case: dict[str, Any],
        frames: list[bytes],
        receiver: Receiver,
        capture: Path,
        stream: Sink | None,
    ) -> dict[str, Any]:
        """The camera is opened for each job, so that other programs can use it in between."""
        display = self._display

        def check_lease() -> None:
            if job.is_lost:
                raise DeviceUnavailable("the job was cancelled or its lease was lost")

        check_lease()
        display.open()
        with (
            open_camera(self._settings, check_lease) as camera,
            recording(capture, camera.shape, stream) as record,
            job.fire(**worst_case) as pulse,
        ):
            # Not earlier, because `fire` may run the silence hook. An interruption before this fails the first check.
            display.arm()
            start = monotonic()
            try:
                camera.film(display, frames, receiver, record, pulse.check)
            finally:
                # Safe without the rig too: a successor has closed this window and uses its own.
                display.blank()
                cost = self._cost(monotonic() - start)
                if display.was_lit:
                    pulse.used(**cost)
                else:
                    pulse.abandon()
        return {"cost": cost, **camera.defects()}


def _reception(payload: dict[str, Any], frames: list[bytes], receiver: Receiver) -> dict[str, Any]:
    """The fields of a result that say what arrived. Unless the checksum is right, `error` fails the job."""
    fields: dict[str, Any]
    if (message := receiver.message()) is not None:
        fields = {"text": message.decode()} if "text" in payload else {"data": base64.b64encode(message).decode()}
    elif missing_count := len(frames) - len(receiver.frames):
        advice = "check the camera's aim, focus and exposure in the capture, or lower frame_bytes"
        fields = {"error": f"{missing_count} of {len(frames)} frames were not read; {advice}"}
    else:
        fields = {"error": "all frames were read, but the message's checksum is wrong"}
    return fields | {
        "decoded": message is not None,
        "bit_error_rate": receiver.bit_error_rate(frames),
        "frames_sent": len(frames),
        "frames_decoded": len(receiver.frames),
        "pictures": receiver.picture_count,
    }


def main() -> None:
    # OpenCV would log every attempt to open a missing camera.
    cv2.utils.logging.setLogLevel(cv2.utils.logging.LOG_LEVEL_FATAL)
    daemon.main(
        "nvm",
        Gateway,
        job_schema=Path(__file__).with_name("job.schema.json"),
        settings_schema=SETTINGS,
        hardware_profile="optical",
        exclusive=True,
        replay_safe=True,
        description=__doc__,
        program="optical-operator",
        defaults=DEFAULTS,
    )
