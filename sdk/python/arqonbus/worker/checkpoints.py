"""The state that a long job keeps between its attempts: a value that an untyped result could be."""

from __future__ import annotations

from typing import Any

from .._core import NewEvent
from ..errors import Invalid
from ..values import arrays, codec
from ..values.equality import check_equal
from ..values.event import new_event


def encode(value: Any) -> NewEvent:
    if isinstance(value, bytes) or arrays.is_raw(value):
        return new_event(value)
    payload = codec.dumps(value, form="exact", root="checkpoint")
    try:
        check_equal(value, codec.loads(payload), "checkpoint")
    except Invalid as problem:
        change = str(problem).rpartition("; ")[0]
        raise Invalid(f"{change}; use dicts, lists, arrays or bytes", "INVALID", field=problem.field) from None
    return NewEvent(payload)
