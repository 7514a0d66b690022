"""Messages as numbered QR codes.

The message, followed by the first 16 bytes of its SHA-256, is cut into chunks. Each code holds one frame:

    | transmission: u32 | index: u16 | count: u16 | chunk |      (big-endian)

The transmission id keeps a receiver from counting codes of an earlier job that are still in view or buffered.
"""

import hashlib
import struct

import numpy as np
import zxingcpp
from numpy.typing import NDArray

Picture = NDArray[np.uint8]
"""Rows of grey pixels."""

HEADER = struct.Struct(">IHH")
CHECKSUM_SIZE = 16
QR_CODE = zxingcpp.BarcodeFormat.QRCode


def _checksum(message: bytes) -> bytes:
    return hashlib.sha256(message).digest()[:CHECKSUM_SIZE]


def split(message: bytes, transmission: int, chunk_size: int) -> list[bytes]:
    """Returns the frames of `message`."""
    whole = message + _checksum(message)
    chunks = [whole[start : start + chunk_size] for start in range(0, len(whole), chunk_size)]
    return [HEADER.pack(transmission, index, len(chunks)) + chunk for index, chunk in enumerate(chunks)]


def render(frame: bytes, side: int) -> Picture:
    """Draws a frame as a QR code on a white square of `side` pixels, with a whole number of pixels per module."""
    modules = np.array(zxingcpp.create_barcode(frame, QR_CODE, ec_level="M").to_image(), dtype=np.uint8)
    scale = side // len(modules)
    code = modules.repeat(scale, axis=0).repeat(scale, axis=1)
    margin = side - len(code)
    return np.pad(code, (margin // 2, margin - margin // 2), constant_values=255)


class Receiver:
    """Collects the frames of one transmission, in any order."""

    def __init__(self, transmission: int, count: int) -> None:
        self._transmission, self._count = transmission, count
        self.frames: dict[int, bytes] = {}
        self.picture_count = 0

    def scan(self, picture: Picture) -> None:
        """Adds the frames that are legible in `picture`."""
        self.picture_count += 1
        for code in zxingcpp.read_barcodes(picture, zxingcpp.BarcodeFormats(QR_CODE), try_invert=False):
            frame = code.bytes
            if len(frame) > HEADER.size:
                transmission, index, count = HEADER.unpack_from(frame)
                if (transmission, count) == (self._transmission, self._count) and index < count:
                    self.frames[index] = frame

    def message(self) -> bytes | None:
        """The message, or `None` if a frame is missing or the checksum is wrong."""
        if len(self.frames) < self._count:
            return None
        whole = b"".join(self.frames[index][HEADER.size :] for index in range(self._count))
        message, checksum = whole[:-CHECKSUM_SIZE], whole[-CHECKSUM_SIZE:]
        return message if checksum == _checksum(message) else None

    def bit_error_rate(self, sent: list[bytes]) -> float:
        """The share of wrong bits after QR error correction. All bits of a missing frame count as wrong."""
        wrong = 0
        for index, frame in enumerate(sent):
            received = self.frames.get(index, b"")
            if len(received) == len(frame):
                wrong += (int.from_bytes(frame) ^ int.from_bytes(received)).bit_count()
            else:
                wrong += 8 * len(frame)
        return wrong / (8 * sum(map(len, sent)))
