"""The exception of a step as JSON, so that a replay can raise it again."""

from __future__ import annotations

import json
import sys
from contextlib import suppress
from functools import reduce
from types import SimpleNamespace
from typing import Any, cast

from .._core import Event, NewEvent
from ..errors import Invalid
from ..values import codec
from ..values.arrays import class_of

TEXT_SIZE_MAX = 16 << 10
DEPTH_MAX = 3
"""Of causes and exception groups."""
MEMBER_COUNT_MAX = 16

Failure = dict[str, Any]


def encode(problem: Exception) -> NewEvent:
    return NewEvent(codec.dumps(_describe(problem, DEPTH_MAX), form="exact"))


def _describe(problem: BaseException, depth: int) -> Failure:
    """Keeps its class, its arguments, its cause, and those of its attributes that are plain data."""
    kind = type(problem)
    try:
        message = str(problem)[:TEXT_SIZE_MAX].encode(errors="backslashreplace").decode()
    except Exception:  # noqa: BLE001 - `__str__` is user code
        message = ""
    filename = getattr(problem, "filename", None)
    attributes = vars(problem) | ({"filename": filename} if filename else {})
    plain = {name: value for name, value in attributes.items() if _is_plain(value)}
    failure: Failure = {
        "error": f"{kind.__name__}: {message}",
        "class": [kind.__module__, kind.__qualname__],
        "args": list(problem.args) if _is_plain(list(problem.args)) else [message],
        "attributes": plain,
        "objects": {name: _numbers_of(value) for name, value in attributes.items() if name not in plain},
    }
    if depth and problem.__cause__:
        failure["cause"] = _describe(problem.__cause__, depth - 1)
    if depth and isinstance(problem, ExceptionGroup):
        failure["args"] = [problem.message]
        failure["members"] = [_describe(member, depth - 1) for member in problem.exceptions[:MEMBER_COUNT_MAX]]
    if isinstance(problem, class_of("pydantic_core", "ValidationError")):
        invalid: Any = problem
        failure["args"] = [invalid.title]
        failure["errors"] = json.loads(invalid.json(include_input=False, include_context=False))[:MEMBER_COUNT_MAX]
    return failure


def _is_plain(value: object) -> bool:
    with suppress(Invalid, TypeError, ValueError):
        payload = codec.dumps(value, form="exact")
        return len(payload) <= TEXT_SIZE_MAX and (codec.loads(payload) == value) is True
    return False


def _numbers_of(value: object) -> dict[str, int | bool]:
    """Such as the status of a response. The texts of a request or a response may hold credentials."""
    attributes = getattr(value, "__dict__", {}).items()
    return {name: it for name, it in attributes if type(it) in (int, bool) and not name.startswith("_")}


def decode(stored: Event) -> Exception | None:
    """`None` if this process lacks its class. It imports nothing, and runs no constructor of the application."""
    with suppress(json.JSONDecodeError):
        return _rebuild(codec.loads(stored.payload))
    return None


def _rebuild(failure: Failure) -> Exception | None:
    with suppress(LookupError, AttributeError, TypeError, ValueError):
        module, name = failure["class"]
        kind: Any = reduce(getattr, name.split("."), sys.modules[module])
        if not issubclass(kind, Exception):
            return None
        problem = _instance(kind, failure)
        objects = {name: SimpleNamespace(**numbers) for name, numbers in failure.get("objects", {}).items() if numbers}
        for attribute, value in (objects | failure["attributes"]).items():
            object.__setattr__(problem, attribute, value)
        if "cause" in failure:
            problem.__cause__ = _rebuild(failure["cause"])
        return problem
    return None


def _instance(kind: Any, failure: Failure) -> Exception:
    arguments = failure["args"]
    if "errors" in failure and issubclass(kind, class_of("pydantic_core", "ValidationError")):
        custom = class_of("pydantic_core", "PydanticCustomError")
        lines = [{"type": custom(it["type"], it["msg"]), "loc": tuple(it["loc"])} for it in failure["errors"]]
        problem = kind.from_exception_data(*arguments, lines)
    else:
        if "members" in failure:
            arguments = [*arguments, list(map(_rebuild, failure["members"]))]
        base = next(it for it in kind.__mro__ if it.__module__ == "builtins")
        problem = base.__new__(kind, *arguments)
        base.__init__(problem, *arguments)
    return cast(Exception, problem)
