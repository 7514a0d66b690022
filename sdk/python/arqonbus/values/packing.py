"""Keeps the elements of arrays, and large `bytes`, out of Python's JSON encoder and parser.

Those see a text in which `{MARKER: INDEX}` takes the place of each such *part*. Rust joins text and parts to a payload.
"""

from __future__ import annotations

import importlib
import json
import os
import re
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from hashlib import sha256
from typing import Any

from .. import _core

Content = bytes | _core.Packed
"""A payload. Rust packs one whose JSON would not fit in a record."""

MARKER = f"$part-{os.urandom(12).hex()}"
"""Random, so that no value has it as a key."""
FIRST_PART = f'{{"{MARKER}":0}}'.encode()
SPACED_PART = re.compile(rb'\{"%b": (\d+)\}' % re.escape(MARKER.encode()))
ELEMENT_COUNT_MIN = 32
SIZE_MIN = 1 << 10
"""Of `bytes` that are a part, and of a text that is searched for arrays."""


@dataclass
class Elements:
    """Wraps a numpy array that is written as nested lists."""

    array: Any


def is_part(array: Any) -> bool:
    """Whether Rust can write this numpy array's elements, and that is worth a call."""
    dtype = array.dtype
    return bool(
        array.size >= ELEMENT_COUNT_MIN and dtype.kind in "biuf" and dtype.itemsize <= 8 and dtype.str[0] != ">"
    )


def join(text: bytes, parts: Sequence[Any]) -> Content:
    return _core.pack(text, MARKER, [_described(part) for part in parts]) if parts else text


def _described(part: Any) -> tuple[str, Sequence[int], Any]:
    if isinstance(part, bytes | bytearray):
        return "", [len(part)], part
    numpy = importlib.import_module("numpy")
    return part.dtype.name, part.shape, numpy.ascontiguousarray(part).reshape(-1).view("uint8")


def split(payload: Content) -> tuple[bytes, Sequence[Any]]:
    """The text and the parts of a payload. The arrays are writable."""
    if (isinstance(payload, _core.Packed) or len(payload) >= SIZE_MIN) and (found := _core.unpack(payload, MARKER)):
        with suppress(ImportError):
            return found[0], [_part(*part) for part in found[1]]
    return json_of(payload), ()


def _part(dtype: str, shape: list[int], content: Any) -> Any:
    return importlib.import_module("numpy").frombuffer(content, dtype).reshape(shape) if dtype else content


def copies(parts: Sequence[Any]) -> list[Any]:
    """The parts as `split` would give them, for code that may change them."""
    return [bytes(part) if isinstance(part, bytes | bytearray) else part.copy() for part in parts]


def json_of(payload: Content) -> bytes:
    return payload if isinstance(payload, bytes) else payload.json()


def sorted_digest(payload: Content) -> str:
    """The SHA-256 of what `json.dumps` writes for the parsed payload, with sorted keys."""
    text, parts = split(payload)
    text = json.dumps(json.loads(text), sort_keys=True).encode()
    digest = sha256()
    for position, piece in enumerate(SPACED_PART.split(text) if parts else [text]):
        if position % 2:
            # A part has no text with a comma or a colon.
            piece = json_of(join(FIRST_PART, [parts[int(piece)]])).replace(b",", b", ").replace(b":", b": ")
        digest.update(piece)
    return digest.hexdigest()
