"""Restores dataclasses, datetimes and other typed values from JSON."""

from __future__ import annotations

import dataclasses
import reprlib
import sys
from collections import abc
from datetime import date, time
from enum import Enum
from functools import lru_cache
from types import NoneType, UnionType
from typing import Any, Literal, TypeVar, Union, get_args, get_origin, get_type_hints, is_typeddict

from .errors import Invalid

LISTS = (list, abc.Sequence, abc.MutableSequence, abc.Collection, abc.Iterable)
DICTS = (dict, abc.Mapping, abc.MutableMapping)


def is_instance(value: object) -> bool:
    """Whether the value is a dataclass object, as opposed to the class."""
    return hasattr(type(value), "__dataclass_fields__")


def fields_of(value: Any) -> dict[str, Any]:
    """The fields of a dataclass object. Unlike `dataclasses.asdict`, it copies none of them."""
    return {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}


def restore(kind: Any, value: Any, path: str = "payload") -> Any:
    """Converts parsed JSON to the type `kind`. Raises `Invalid`, whose `field` is the path of the mismatch."""
    if kind in (str, int, bool, NoneType):
        return _expect(kind, value, path, kind)
    if kind is float:
        return float(_expect(kind, value, path, float, int))
    if kind is Any or kind is object or isinstance(kind, TypeVar):
        return value
    if (alias := getattr(kind, "__supertype__", None) or getattr(kind, "__value__", None)) is not None:
        return restore(alias, value, path)
    origin, arguments = get_origin(kind) or kind, get_args(kind)
    if origin in (Union, UnionType):
        return _union(kind, value, path)
    if origin is Literal:
        if any(type(value) is type(allowed) and value == allowed for allowed in arguments):
            return value
        raise _mismatch(kind, value, path)
    if dataclasses.is_dataclass(origin):
        return _dataclass(origin, _expect(origin, value, path, dict), path)
    if origin is tuple and arguments and arguments[-1] is not ...:
        if len(_expect(kind, value, path, list)) != len(arguments):
            raise _mismatch(kind, value, path)
        return tuple(restore(part, value[index], f"{path}[{index}]") for index, part in enumerate(arguments))
    if origin is tuple or origin in LISTS:
        element, given = arguments[0] if arguments else Any, _expect(kind, value, path, list)
        items = [restore(element, item, f"{path}[{index}]") for index, item in enumerate(given)]
        return tuple(items) if origin is tuple else items
    if origin in DICTS or is_typeddict(origin):
        key, element = arguments if len(arguments) == 2 else (str, Any)
        pairs = _expect(kind, value, path, dict).items()
        return {_key(key, name, path): restore(element, item, f"{path}.{name}") for name, item in pairs}
    return _scalar_or_array(origin, arguments, value, path)


def _scalar_or_array(kind: Any, arguments: tuple[Any, ...], value: Any, path: str) -> Any:
    try:
        if isinstance(kind, type) and issubclass(kind, date | time):
            return kind.fromisoformat(value)
        if isinstance(kind, type) and issubclass(kind, Enum):
            return kind(value)
        if (numpy := sys.modules.get("numpy")) is not None and kind is numpy.ndarray:
            # `NDArray[float32]` is `ndarray[shape, dtype[float32]]`.
            dtype = next(iter(get_args(arguments[-1])), None) if arguments else None
            is_concrete = dtype in numpy.sctypeDict.values()
            return numpy.array(_expect(kind, value, path, list), dtype if is_concrete else None)
    except (TypeError, ValueError, OverflowError):
        raise _mismatch(kind, value, path) from None
    raise Invalid(f"{path} has the type {_name(kind)}, which cannot be read from JSON", "INVALID", field=path)


def _union(kind: Any, value: Any, path: str) -> Any:
    """Returns the first alternative that fits."""
    if value is None and NoneType in get_args(kind):
        return None
    alternatives = [alternative for alternative in get_args(kind) if alternative is not NoneType]
    if len(alternatives) == 1:
        return restore(alternatives[0], value, path)
    for alternative in alternatives:
        try:
            return restore(alternative, value, path)
        except Invalid:
            continue
    raise _mismatch(kind, value, path)


def _dataclass(kind: Any, value: dict[str, Any], path: str) -> Any:
    """Ignores unknown fields, so that a submitter can add one before the workers know it."""
    arguments = {}
    for name, field_kind, is_required in _fields(kind):
        if name in value:
            arguments[name] = restore(field_kind, value[name], f"{path}.{name}")
        elif is_required:
            raise Invalid(f"{path}.{name} is missing, and {_name(kind)} requires it", "INVALID", field=f"{path}.{name}")
    return kind(**arguments)


@lru_cache(maxsize=256)
def _fields(kind: Any) -> list[tuple[str, Any, bool]]:
    """The name and type of each constructor argument, and whether it is required."""
    try:
        hints = get_type_hints(kind)
    except NameError as problem:
        message = f"cannot resolve the field types of {_name(kind)}: {problem}; define them at module level"
        raise Invalid(message, "INVALID", field="kind") from None
    return [
        (field.name, hints[field.name], field.default is field.default_factory is dataclasses.MISSING)
        for field in dataclasses.fields(kind)
        if field.init
    ]


def _key(kind: Any, name: str, path: str) -> Any:
    """JSON writes integer keys as text."""
    is_integer = kind is int and name.removeprefix("-").isdecimal()
    return restore(kind, int(name) if is_integer else name, f"{path}.{name}")


def _expect(kind: Any, value: Any, path: str, *json_types: type) -> Any:
    if type(value) not in json_types:
        raise _mismatch(kind, value, path)
    return value


def _mismatch(kind: Any, value: Any, path: str) -> Invalid:
    return Invalid(f"{path} is {reprlib.repr(value)}, expected {_name(kind)}", "INVALID", field=path)


def _name(kind: Any) -> str:
    return kind.__name__ if isinstance(kind, type) else str(kind).replace("typing.", "")
