"""A simulated display and camera: distorted frames in a video file."""

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

import cv2
import numpy as np

from .frames import Picture, Receiver, render
from .video import PICTURES_PER_SECOND, Sink, pictures_in, recording

SIDE = 720
"""The width and height of the display and of the camera's pictures, in pixels."""
PICTURES_PER_FRAME = 2
MARGIN = 0.08
"""The mean distance of the display's corners from the picture's edges, as a share of `SIDE`."""


@dataclass(frozen=True)
class Distortion:
    """How bad the simulated camera is."""

    perspective: float = 0.06
    """The largest shift of each corner, as a share of the side."""
    blur: float = 1.2
    """The standard deviation of a Gaussian blur, in pixels."""
    noise: float = 8.0
    """The standard deviation of sensor noise, in grey levels of 255."""
    exposure: float = 1.0
    """The largest under- or overexposure, in stops."""

    def apply(self, shown: Picture, random: np.random.Generator) -> Picture:
        """Photographs a picture of `SIDE` by `SIDE` pixels."""
        square = np.array([[0, 0], [1, 0], [1, 1], [0, 1]])
        seen = MARGIN + square * (1 - 2 * MARGIN) + random.uniform(-self.perspective, self.perspective, (4, 2))
        transform = cv2.getPerspectiveTransform((square * SIDE).astype(np.float32), (seen * SIDE).astype(np.float32))
        scene = cv2.warpPerspective(shown, transform, (SIDE, SIDE))
        if self.blur:
            scene = cv2.GaussianBlur(scene, (0, 0), self.blur)
        # A display's black is grey, and the lighting falls off to one side.
        gain = 2 ** random.uniform(-self.exposure, self.exposure) * np.linspace(1.0, 0.7, SIDE)
        light = (25 + 0.7 * scene) * gain + random.normal(0.0, self.noise, scene.shape)
        return np.asarray(light.clip(0, 255), np.uint8)


@dataclass(frozen=True)
class Simulator:
    """A link whose capture depends only on the frames, the distortion and the seed."""

    distortion: Distortion
    seed: int

    def transmit(
        self,
        frames: list[bytes],
        receiver: Receiver,
        capture: Path,
        check: Callable[[], None],
        stream: Sink | None = None,
    ) -> float:
        """Films `frames` into the file `capture` and scans that. Returns the simulated duration in seconds."""
        random = np.random.default_rng(self.seed)
        with recording(capture, (SIDE, SIDE), stream) as record:
            for frame in frames:
                shown = render(frame, SIDE)
                for _ in range(PICTURES_PER_FRAME):
                    check()
                    record(self.distortion.apply(shown, random))
        for picture in pictures_in(capture):
            check()
            receiver.scan(picture)
        return len(frames) * PICTURES_PER_FRAME / PICTURES_PER_SECOND
