"""Streams a capture's pictures from a thread of its own, so that a slow bus cannot delay the camera."""

import logging
import threading
from collections import deque
from typing import Self

import cv2
from arqonbus import BusClient, BusError, NotFound

from .frames import Picture

SCHEMA = "arqonbus.nvm.picture.v1"
BACKLOG_MAX = 16
"""Beyond this many waiting pictures the oldest is dropped, and readers see a gap."""
CHUNK_SIZE_MAX = 1 << 20
END_TIMEOUT = 2.0
"""Seconds for which a result waits for its stream, which then ends in the background."""

logger = logging.getLogger("optical")


class PictureStream:
    """One JPEG per chunk. An exception in the `with` block aborts the stream; a broken stream only logs a warning."""

    def __init__(self, bus: BusClient, topic: str, name: str) -> None:
        self._backlog: deque[tuple[int, Picture]] = deque(maxlen=BACKLOG_MAX)
        self._changed = threading.Condition()
        self._count, self._has_ended, self._error = 0, False, ""
        self._sender = threading.Thread(target=self._send, args=(bus, topic, name), name="optical-stream", daemon=True)

    def __enter__(self) -> Self:
        return self

    def __call__(self, picture: Picture) -> None:
        """Never waits for the bus. The first picture begins the stream, so a job that does not fire has none."""
        if self._count == 0:
            self._sender.start()
        with self._changed:
            self._backlog.append((self._count, picture))
            self._count += 1
            self._changed.notify()

    def __exit__(self, kind: object, error: BaseException | None, at: object) -> None:
        with self._changed:
            self._has_ended, self._error = True, "" if error is None else f"{type(error).__name__}: {error}"
            self._changed.notify()
        if self._sender.is_alive():
            self._sender.join(END_TIMEOUT)

    def _next(self) -> tuple[int, Picture] | None:
        with self._changed:
            self._changed.wait_for(lambda: self._backlog or self._has_ended)
            return self._backlog.popleft() if self._backlog else None

    def _send(self, bus: BusClient, topic: str, name: str) -> None:
        try:
            with bus.begin_stream(topic, name, schema=SCHEMA, headers={"content-type": "image/jpeg"}) as writer:
                for number, picture in iter(self._next, None):
                    writer.skip_to(number)
                    writer.write(_jpeg(picture))
                if self._error:
                    writer.abort(self._error)
        except BusError as problem:
            level = logging.DEBUG if isinstance(problem, NotFound) else logging.WARNING
            logger.log(level, "cannot stream the capture to %s: %s", topic, problem)


def _jpeg(picture: Picture) -> bytes:
    """Halves the resolution until the picture fits in a chunk."""
    encoded: bytes = cv2.imencode(".jpg", picture, [cv2.IMWRITE_JPEG_QUALITY, 80])[1].tobytes()
    return encoded if len(encoded) <= CHUNK_SIZE_MAX else _jpeg(picture[::2, ::2])
