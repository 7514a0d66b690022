"""Artifacts: data too large for an event."""

from __future__ import annotations

import asyncio
import io
import os
from collections.abc import Awaitable, Callable
from hashlib import sha256
from typing import TYPE_CHECKING, Protocol, cast

from .. import _core
from ..errors import Invalid
from ..runtime.waiting import Wait
from ..values.event import encoded

if TYPE_CHECKING:
    from typing_extensions import Buffer

    from ..values.event import Array


class Readable(Protocol):
    """A file that is open for reading bytes."""

    def read(self, size: int, /) -> bytes | None: ...


if TYPE_CHECKING:
    Content = str | os.PathLike[str] | Buffer | Array | Readable
    """A file path, a bytes-like object, or an open file."""
else:
    Content = object

PIECE_SIZE = 1 << 20

Read = Callable[[Readable], Awaitable[bytes | None]]


async def read_blocking(file: Readable) -> bytes | None:
    return file.read(PIECE_SIZE)


async def read_in_thread(file: Readable) -> bytes | None:
    """Reads in a thread to avoid blocking the event loop."""
    return await asyncio.to_thread(file.read, PIECE_SIZE)


async def put(core: _core.Client, jobs_topic: str, content: Content, wait: Wait, read: Read) -> str:
    if isinstance(content, str | os.PathLike):
        return await wait(_core.put_artifact(core, jobs_topic, os.fspath(content)))
    if hasattr(content, "read"):
        file = cast(Readable, content)
    else:
        payload = encoded(cast("Buffer", content))
        known = await wait(_core.find_artifact(core, jobs_topic, sha256(payload).digest()))
        if known is not None:
            return known
        file = io.BytesIO(payload)
    writer = await wait(_core.write_artifact(core, jobs_topic))
    while piece := await read(file):
        if isinstance(piece, str):
            raise Invalid("content: the file is open in text mode; open it with mode 'rb'", "INVALID", field="content")
        await wait(writer.write(piece))
    return await wait(writer.finish())
