"""The jobs and events that one job has submitted or published, as its result's header lists them."""

from __future__ import annotations

import json
import time
from base64 import b64encode
from hashlib import sha256
from typing import Any

from .._core import NewEvent
from ..runtime.locks import new_lock

CALL_COUNT_MAX = 50
ENTRIES_SIZE_MAX = 16 << 10
"""Beyond either limit, the calls to each topic become one entry. Neither depends on whether the job is replayed."""
HEADER_SIZE_MAX = 32 << 10
TOPIC_COUNT_MAX = 50
OWN_HEADERS = frozenset({"arqonbus-parent", "arqonbus-app-version", "arqonbus-calls", "tracestate", "baggage"})
"""They say nothing about the call."""

Position = tuple[int, int]


def _text(value: object) -> str:
    return json.dumps(value, separators=(",", ":"), sort_keys=True)


class CallLog:
    """Its memory is bounded, and any thread may add to it."""

    def __init__(self) -> None:
        self._lock = new_lock()
        self._entries: list[tuple[dict[str, Any], bytes | None]] | None = []
        self._size = 0
        self._sums: dict[str, int] = {}
        """By topic: the sum of the digests of its calls, so that their order does not matter."""
        self._handover: list[dict[str, Any]] = []
        self.is_partial = False
        self.is_unsafe = False
        """Whether the handler has declared `replay_safe=False`."""
        self.problem = ""

    def add(self, topic: str, call: NewEvent, position: Position | None, keeps_payload: bool) -> None:
        payload = call.payload
        entry = _entry(topic, call) | {"sha256": sha256(payload).hexdigest()}
        text = _text(entry)
        with self._lock:
            if topic in self._sums or len(self._sums) < TOPIC_COUNT_MAX:
                self._sums[topic] = (self._sums.get(topic, 0) + int.from_bytes(sha256(text.encode()).digest())) % 2**256
            else:
                self.problem = f"the job makes side calls to more than {TOPIC_COUNT_MAX} topics"
            self._size += len(text)
            if self._entries is None or len(self._entries) == CALL_COUNT_MAX or self._size > ENTRIES_SIZE_MAX:
                self._entries = None
                return
            entry |= {"time_ms": time.time_ns() // 1_000_000} | ({"position": position} if position else {})
            self._entries.append((entry, payload if keeps_payload and len(payload) < HEADER_SIZE_MAX else None))

    def set_handover(self, topic: str, call: NewEvent) -> None:
        """Records the options of the job that the result hands over to."""
        self._handover = [_entry(topic, call) | {"time_ms": time.time_ns() // 1_000_000, "is_handover": True}]

    def header(self, tests_effects: bool) -> str:
        with self._lock:
            summary = [({"topic": topic, "sha256": f"{total:064x}"}, None) for topic, total in self._sums.items()]
            entries = summary if self._entries is None else list(self._entries)
        header: dict[str, Any] = {"calls": [dict(entry) for entry, _ in entries] + self._handover}
        header |= {"is_partial": True} if self.is_partial else {}
        header |= {"tests_effects": True} if tests_effects else {}
        declaration = {"is_unsafe": True} if self.is_unsafe else {}
        header |= declaration
        header |= {"problem": self.problem} if self.problem else {}
        space = HEADER_SIZE_MAX - len(_text(header))
        if space < 0:
            return _text({"problem": "the options of the job's calls are too large to record", **declaration})
        for entry, (_, payload) in zip(header["calls"], entries):
            if payload is not None and len(_text(field := _payload_field(payload))) <= space:
                space -= len(_text(field))
                entry |= field
        return _text(header)


def _entry(topic: str, call: NewEvent) -> dict[str, Any]:
    headers = {name: value for name, value in call.headers.items() if name not in OWN_HEADERS}
    fields = {"key": b64encode(call.key).decode(), "schema": call.schema, "headers": headers}
    return {"topic": topic} | {name: value for name, value in fields.items() if value}


def _payload_field(payload: bytes) -> dict[str, str]:
    try:
        return {"text": payload.decode()}
    except UnicodeDecodeError:
        return {"base64": b64encode(payload).decode()}
