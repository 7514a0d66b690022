"""Compares a value with what its JSON is read as."""

from __future__ import annotations

import reprlib
from collections.abc import Mapping
from contextlib import suppress
from datetime import datetime
from typing import Any

from ..errors import Invalid
from . import arrays, codec, tables


def check_equal(sent: Any, received: Any, path: str, is_masked: bool = False) -> None:
    """Raises `Invalid` for the first part that differs.

    Plain JSON may stand for the annotated type, such as a text for a `Path` or a dict for a model. Lists, tuples and
    arrays may stand for each other. A serializer may mask a secret, so the error omits values that have one.
    """
    if (type(sent) in codec.JSON_TYPES and type(received) in codec.JSON_TYPES) or (
        type(sent) is type(received) and codec.is_record(sent)
    ):
        try:
            if sent == received:
                return
        except (ValueError, TypeError, RuntimeError):
            pass
    elif arrays.is_array(sent) or arrays.is_array(received):
        if arrays.is_same(sent, received):
            return
        sent, received = (arrays.to_list(it) if arrays.is_array(it) else it for it in (sent, received))
    if isinstance(sent, range):
        sent = list(sent)
    # A comparison of arrays inside them raises.
    with suppress(ValueError, TypeError, RuntimeError):
        if tables.is_equal(sent, received) if tables.is_table(sent) else sent == received:
            return
    if (type(sent) is str and not isinstance(received, int | float)) or (
        type(sent) is dict and codec.is_record(received)
    ):
        return
    # By name, because a notebook may have defined the class again.
    is_same_type = type(sent).__qualname__ == type(received).__qualname__
    is_masked = is_masked or (codec.is_record(sent) and codec.has_json_serializers(sent))
    if codec.is_record(sent) and is_same_type:
        sent, received = _state_of(sent), _state_of(received)
    is_sequence = isinstance(sent, list | tuple) and (is_same_type or not hasattr(sent, "_fields"))
    if isinstance(sent, Mapping) and isinstance(received, Mapping) and sent.keys() == received.keys():
        for name, part in sent.items():
            check_equal(part, received[name], f"{path}.{name}".removeprefix("."), is_masked)
    elif is_sequence and isinstance(received, list | tuple) and len(sent) == len(received):
        for index, part in enumerate(sent):
            check_equal(part, received[index], f"{path}[{index}]", is_masked)
    elif not _is_same_scalar(sent, received):
        if is_masked:
            advice = "annotate its exact type, and let its serializer write what is read back as the same value"
            raise Invalid(f"{path} would arrive as {reprlib.repr(received)}; {advice}", "INVALID", field=path)
        change = f"{reprlib.repr(sent)} ({type(sent).__name__}) would arrive as {reprlib.repr(received)}"
        advice = (
            "a validator must accept its own output unchanged"
            if is_same_type
            else "annotate its exact type, or convert it"
        )
        raise Invalid(f"{path}: {change}; {advice}", "INVALID", field=path)


def _state_of(record: Any) -> dict[str, Any]:
    """The fields, and those private attributes of a model that are data rather than resources."""
    private = getattr(record, "__pydantic_private__", None) or {}
    return codec.fields_of(record) | {name: it for name, it in private.items() if isinstance(it, str | int | float)}


def _is_same_scalar(sent: Any, received: Any) -> bool:
    """NaN differs from itself, as does a time in a repeated hour. Missing values of numpy and pandas arrive as `None`."""
    if isinstance(sent, datetime) and isinstance(received, datetime):
        return sent.isoformat() == received.isoformat()
    sent, received = (
        it.item() if isinstance(it, arrays.class_of("numpy", "generic")) else it for it in (sent, received)
    )
    return tables.is_blank(sent) and tables.is_blank(received)
