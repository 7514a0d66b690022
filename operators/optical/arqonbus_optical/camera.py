"""A real camera, which films the display."""

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import pairwise
from pathlib import Path
from statistics import median_low
from typing import Any

import cv2
import numpy as np
from arqonbus import DeviceUnavailable

from .display import Display
from .frames import Picture, Receiver, render
from .video import Sink, read_picture

PREFERRED_SIZE = (1280, 720)
"""OpenCV's own default for V4L2 is 640 by 480, too few pixels for a dense code."""
CONTROLS = {
    "focus": (cv2.CAP_PROP_FOCUS, cv2.CAP_PROP_AUTOFOCUS, 0),
    "exposure": (cv2.CAP_PROP_EXPOSURE, cv2.CAP_PROP_AUTO_EXPOSURE, 1),
}
"""By setting: its property, the property of its automatic mode, and V4L2's value for manual control."""
CLIPPED_LEVEL = 254
CLIPPED_SHARE_MAX = 0.05


class CameraError(DeviceUnavailable):
    """The camera delivers no pictures, or rejects a setting."""


class Camera:
    """An open camera that has its settings and has warmed up."""

    def __init__(self, capture: cv2.VideoCapture, settings: dict[str, Any], check: Callable[[], None]) -> None:
        self._capture, self._frame_timeout = capture, settings["frame_timeout"]
        self._times_ms: list[float] = []
        self._saturated_count = 0
        name, size = f"camera {settings['camera']}", settings.get("camera_size")
        for dimension, pixels in zip((cv2.CAP_PROP_FRAME_WIDTH, cv2.CAP_PROP_FRAME_HEIGHT), size or PREFERRED_SIZE):
            check()
            capture.set(dimension, pixels)
        if (first := read_picture(capture)) is None:
            raise CameraError(f"{name} is missing, busy or not accessible to this user")
        self.shape = height, width = first.shape
        # Drivers substitute the nearest size or value that they support, and report success.
        if size and size != [width, height]:
            problem = f"{name} delivers {width}x{height}, not {size[0]}x{size[1]}"
            raise CameraError(f"settings.camera_size: {problem}; see `v4l2-ctl --list-formats-ext`")
        for key, (control, mode, manual) in CONTROLS.items():
            if key in settings:
                check()
                capture.set(mode, manual)
                if not capture.set(control, settings[key]) or capture.get(control) != settings[key]:
                    raise CameraError(f"settings.{key}: {name} rejects {settings[key]}; see `v4l2-ctl --list-ctrls`")
        warm = time.monotonic() + settings["warm_up_seconds"]
        while time.monotonic() < warm:
            check()
            self.read()

    def read(self) -> Picture:
        if (picture := read_picture(self._capture)) is None:
            raise CameraError("the camera stopped delivering pictures")
        # The video writer would drop such a picture without an error.
        if picture.shape != self.shape:
            raise CameraError("the camera changed the size of its pictures")
        return picture

    def film(
        self, display: Display, frames: list[bytes], receiver: Receiver, record: Sink, check: Callable[[], None]
    ) -> None:
        """Shows each frame until it is read, so that latency does not matter, and records its last picture."""
        for index, frame in enumerate(frames):
            code = render(frame, display.side)
            check()
            display.show(code, self._frame_timeout)
            deadline = time.monotonic() + self._frame_timeout
            while True:
                picture = self.read()
                check()
                self._times_ms.append(self._capture.get(cv2.CAP_PROP_POS_MSEC))
                self._saturated_count += bool(np.mean(picture >= CLIPPED_LEVEL) > CLIPPED_SHARE_MAX)
                receiver.scan(picture)
                if index in receiver.frames or time.monotonic() > deadline:
                    break
            record(picture)

    def defects(self) -> dict[str, int]:
        """The result fields that count bad pictures."""
        defects = {"pictures_saturated": self._saturated_count}
        if intervals := [later - earlier for earlier, later in pairwise(self._times_ms) if later > earlier]:
            # Not the nominal rate, which automatic exposure lowers in dim light.
            period = median_low(intervals)
            defects["pictures_dropped"] = sum(max(0, round(interval / period) - 1) for interval in intervals)
        return defects


@contextmanager
def open_camera(settings: dict[str, Any], check: Callable[[], None]) -> Iterator[Camera]:
    """Raises `CameraError`. `check` raises if this gateway may no longer use the camera."""
    source = settings["camera"]
    # OpenCV would try FFmpeg first for a path, and that backend has no controls.
    is_device = isinstance(source, int) or Path(source).is_char_device()
    check()
    capture = cv2.VideoCapture(source, cv2.CAP_V4L2 if is_device else cv2.CAP_ANY)
    try:
        yield Camera(capture, settings, check)
    finally:
        capture.release()
