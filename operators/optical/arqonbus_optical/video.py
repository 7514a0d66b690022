"""Reading and writing video, through OpenCV."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import cv2
import numpy as np

from .frames import Picture

PICTURES_PER_SECOND = 10

Sink = Callable[[Picture], None]


def read_picture(capture: cv2.VideoCapture) -> Picture | None:
    """The next picture, or `None` if the source has ended, is unplugged, or could not be opened."""
    is_read, picture = capture.read()
    if not is_read:
        return None
    return np.asarray(cv2.cvtColor(picture, cv2.COLOR_BGR2GRAY) if picture.ndim == 3 else picture, np.uint8)


def pictures_in(file: Path) -> Iterator[Picture]:
    capture = cv2.VideoCapture(str(file))
    try:
        while (picture := read_picture(capture)) is not None:
            yield picture
    finally:
        capture.release()


@contextmanager
def recording(file: Path, shape: tuple[int, ...], stream: Sink | None) -> Iterator[Sink]:
    """Writes grey pictures of `shape` (rows, columns) as Motion JPEG, and to `stream`. `file` ends in .avi."""
    codec = cv2.VideoWriter.fourcc(*"MJPG")
    writer = cv2.VideoWriter(str(file), codec, PICTURES_PER_SECOND, (shape[1], shape[0]), isColor=False)

    def record(picture: Picture) -> None:
        writer.write(picture)
        if stream is not None:
            stream(picture)

    try:
        if not writer.isOpened():
            raise OSError(f"OpenCV cannot write the video {file}")
        yield record
    finally:
        writer.release()
