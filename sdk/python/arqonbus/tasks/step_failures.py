"""The exception of a step as JSON, so that a replay can raise it again."""

from __future__ import annotations

import json
import sys
from contextlib import suppress
from functools import reduce
from typing import Any

from .._core import Event, NewEvent
from ..errors import Invalid
from ..values import codec

TEXT_SIZE_MAX = 16 << 10


def encode(problem: Exception) -> NewEvent:
    """Keeps its class, its arguments, and those of its attributes that are plain data."""
    kind = type(problem)
    try:
        message = str(problem)[:TEXT_SIZE_MAX].encode(errors="backslashreplace").decode()
    except Exception:  # noqa: BLE001 - `__str__` is user code
        message = ""
    filename = getattr(problem, "filename", None)
    attributes = vars(problem) | ({"filename": filename} if filename else {})
    failure = {
        "error": f"{kind.__name__}: {message}",
        "class": [kind.__module__, kind.__qualname__],
        "args": list(problem.args) if _is_plain(list(problem.args)) else [message],
        "attributes": {name: value for name, value in attributes.items() if _is_plain(value)},
    }
    return NewEvent(codec.dumps(failure, form="exact"))


def _is_plain(value: object) -> bool:
    with suppress(Invalid, TypeError, ValueError):
        payload = codec.dumps(value, form="exact")
        return len(payload) <= TEXT_SIZE_MAX and (codec.loads(payload) == value) is True
    return False


def decode(stored: Event) -> Exception | None:
    """`None` if this process lacks its class. It imports nothing, and runs no constructor of the application."""
    with suppress(LookupError, AttributeError, TypeError, json.JSONDecodeError):
        failure = codec.loads(stored.payload)
        module, name = failure["class"]
        kind: Any = reduce(getattr, name.split("."), sys.modules[module])
        if issubclass(kind, Exception):
            base = next(it for it in kind.__mro__ if it.__module__ == "builtins")
            problem: Exception = base.__new__(kind, *failure["args"])
            base.__init__(problem, *failure["args"])
            for attribute, value in failure["attributes"].items():
                object.__setattr__(problem, attribute, value)
            return problem
    return None
