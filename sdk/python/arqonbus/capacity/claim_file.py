"""The file in which one process publishes its claims. Only that process writes it, and it is locked while that lives.

The first line is a CRC-32 in 8 hex digits, followed by JSON. The rest is unused space.
"""

from __future__ import annotations

import json
import os
import sys
import zlib
from contextlib import suppress
from typing import Any

if sys.platform != "win32":
    import fcntl

BLOCK_SIZE = 4_096
FILE_SIZE_MAX = 16 << 20
READ_COUNT_MAX = 3
"""A read that overlaps a write has a wrong checksum, and is repeated."""


class ClaimFile:
    def __init__(self, descriptor: int) -> None:
        """Takes over the descriptor."""
        self._descriptor = descriptor
        self._line = b""
        self._content: dict[str, Any] = {}

    def __del__(self) -> None:
        os.close(self._descriptor)

    def is_locked(self) -> bool:
        try:
            fcntl.flock(self._descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
        return False

    def read(self) -> dict[str, Any]:
        """Raises `OSError` if the content is incomplete."""
        for _ in range(READ_COUNT_MAX):
            size = min(os.fstat(self._descriptor).st_size, FILE_SIZE_MAX)
            line = os.pread(self._descriptor, size, 0).partition(b"\n")[0]
            if line and line == self._line:
                return self._content
            with suppress(ValueError):
                if int(line[:8], 16) == zlib.crc32(line[8:]):
                    content: dict[str, Any] = json.loads(line[8:])
                    self._content, self._line = content, line
                    return content
        raise OSError("a worker's claims are incomplete")

    def write(self, content: dict[str, Any]) -> bool:
        """Returns whether the content was new."""
        text = json.dumps(content).encode()
        line = b"%08x%b" % (zlib.crc32(text), text)
        if line == self._line:
            return False
        # It grows first and never shrinks, so a full disk leaves the old content intact, and cannot prevent a release.
        if len(line) >= (size := os.fstat(self._descriptor).st_size):
            self._write_at(size, b"\n" * (len(line) - size + BLOCK_SIZE))
        self._line = b""
        self._write_at(0, line + b"\n")
        self._content, self._line = content, line
        return True

    def _write_at(self, offset: int, data: bytes) -> None:
        while data:
            count = os.pwrite(self._descriptor, data, offset)
            offset, data = offset + count, data[count:]
