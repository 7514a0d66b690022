"""`--self-test`: a short transmission, and the silence hook as the camera sees it."""

import secrets
import tempfile
import time
from collections.abc import Generator
from pathlib import Path
from typing import Any

import cv2
from arqonbus.daemon import Check

from .camera import Camera, CameraError, open_camera
from .display import Display, DisplayError
from .frames import CHECKSUM_SIZE, Picture, Receiver, split
from .simulator import Simulator

FRAME_COUNT = 4
DARK_LEVEL = 40


def _transmission(settings: dict[str, Any]) -> tuple[int, list[bytes]]:
    number, size = secrets.randbits(32), settings["frame_bytes"]
    return number, split(secrets.token_bytes(FRAME_COUNT * size - CHECKSUM_SIZE), number, size)


def _check_reception(name: str, receiver: Receiver, remedy: str) -> Check:
    finding = f"{len(receiver.frames)} of {FRAME_COUNT} frames were read"
    return Check(name, receiver.message() is not None, finding, f"{remedy}, or lower settings.frame_bytes")


def check_simulator(simulator: Simulator, settings: dict[str, Any]) -> Generator[Check]:
    number, frames = _transmission(settings)
    receiver = Receiver(number, FRAME_COUNT)
    with tempfile.TemporaryDirectory(prefix="optical-") as directory:
        simulator.transmit(frames, receiver, Path(directory, "capture.avi"), lambda: None)
    yield _check_reception("simulator", receiver, "reduce the distortion in settings.simulator")


def check_bench(display: Display, settings: dict[str, Any]) -> Generator[Check]:
    try:
        display.open()
        display.arm()
        yield Check("display", True, f"a window of {display.side} pixels is open")
        with open_camera(settings, lambda: None) as camera:
            yield Check("camera", True, f"{settings['camera']} delivers {camera.shape[1]}x{camera.shape[0]}")
            yield from _check_link(display, camera, settings)
    except DisplayError as problem:
        yield Check("display", False, str(problem))
    except CameraError as problem:
        yield Check("camera", False, str(problem), "check its settings, its cable, and membership of the group video")
    finally:
        display.close()


def _check_link(display: Display, camera: Camera, settings: dict[str, Any]) -> Generator[Check]:
    number, frames = _transmission(settings)
    receiver = Receiver(number, FRAME_COUNT)
    pictures: list[Picture] = []
    camera.film(display, frames, receiver, pictures.append, lambda: None)
    display.silence()

    level, remedy = int(pictures[-1].max()), "uncover the camera, wake the display, or raise settings.exposure"
    yield Check("light", level > DARK_LEVEL, f"the brightest pixel is {level} of 255", remedy)
    count = camera.defects()["pictures_saturated"]
    finding = f"{count} of {receiver.picture_count} pictures are saturated"
    yield Check("exposure", count == 0, finding, "dim the display, or lower settings.exposure")
    if receiver.message() is None:
        with tempfile.NamedTemporaryFile(prefix="optical-", suffix=".png", delete=False) as view:
            view.write(cv2.imencode(".png", pictures[-1])[1].tobytes())
        yield _check_reception("link", receiver, f"check the aim and settings.focus in {view.name}")
        return
    yield _check_reception("link", receiver, "")

    deadline = time.monotonic() + settings["frame_timeout"]
    while receiver.frames and time.monotonic() < deadline:
        receiver = Receiver(number, FRAME_COUNT)
        receiver.scan(camera.read())
    finding = f"the camera sees {'a' if receiver.frames else 'no'} code after blanking"
    yield Check("silence", not receiver.frames, finding, "check whether the display or the camera is frozen")
