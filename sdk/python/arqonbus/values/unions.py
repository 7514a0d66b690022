"""Chooses among the members of a union that share a JSON form, so that a value is read as it was sent.

pydantic prefers the closest match, and takes a plain validator's as exact. Left alone, it reads the enum of
`Mode | str` as text, and "20261224" of `str | date` as a date.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from datetime import date, datetime, time
from enum import Enum
from functools import partial
from types import NoneType, UnionType
from typing import Annotated, Any, Literal, Union, get_args
from uuid import UUID

from . import hints


def disambiguated(members: Sequence[Any]) -> tuple[Any, ...]:
    """The members of a union, with validators where another member would take their values, or they another's."""
    if sum(member is not NoneType for member in members) < 2:
        return tuple(members)
    return tuple(_member(member, members[:index], members[index + 1 :]) for index, member in enumerate(members))


def _member(kind: Any, earlier: Sequence[Any], later: Sequence[Any]) -> Any:
    earlier = list(hints.alternatives(earlier))
    later = list(hints.alternatives(later))
    if hints.is_subclass(kind, Enum):
        # The metadata keeps this union from being rewritten again.
        return Union[Annotated[kind, "fallback"], _validated(partial(_enum, kind, earlier))]  # noqa: UP007 - known only at run time
    if hints.is_subclass(kind, date | time) and str in earlier:
        return _validated(partial(_as_written, kind.fromisoformat, kind.isoformat))
    if kind is UUID and str in earlier:
        return _validated(partial(_as_written, UUID, str))
    if kind is datetime and date in later:
        return _validated(_datetime)
    if kind is bytes and str in later:
        return _validated(_bytes)
    origin = hints.origin_of(kind)
    arguments = get_args(kind)
    if origin in (Union, UnionType):
        return Union[tuple(_member(it, [*earlier, *arguments[:at]], later) for at, it in enumerate(arguments))]  # noqa: UP007
    if not _is_container(kind):
        return kind
    parts = tuple(_member(it, _rivals(kind, at, earlier), _rivals(kind, at, later)) for at, it in enumerate(arguments))
    return kind if parts == arguments else origin[parts]


def _is_container(kind: Any) -> bool:
    return hints.is_subclass(kind, Iterable) and kind.__module__ in ("builtins", "collections.abc", "typing")


def _rivals(container: Any, index: int, others: Sequence[Any]) -> list[Any]:
    """The type arguments at `index` of the other containers with the same JSON form."""
    is_object = hints.is_subclass(container, Mapping)
    alike = [it for it in others if _is_container(it) and hints.is_subclass(it, Mapping) == is_object]
    return [argument for it in alike for argument in get_args(it)[index : index + 1]]


def _validated(validator: Callable[[Any], Any]) -> Any:
    from pydantic import PlainValidator

    return Annotated[Any, PlainValidator(validator)]


def _enum(kind: type[Enum], earlier: Sequence[Any], value: Any) -> Enum:
    """An enum's exact value, unless an earlier member takes it."""
    is_taken = any(
        it is type(value) or hints.is_any(it) or (hints.origin_of(it) is Literal and value in get_args(it))
        for it in earlier
    )
    if not is_taken and type(value) in (str, int, float, bool):
        member = kind(value)
        if type(member.value) is type(value) and member.value == value:
            return member
    raise ValueError(f"expected {kind.__name__}")


def _as_written(parse: Callable[[str], Any], write: Callable[[Any], str], value: Any) -> Any:
    """Parses a text only if it has the form that the SDK writes."""
    if isinstance(value, str) and write(parsed := parse(value)) == value:
        return parsed
    raise ValueError("expected a text")


def _datetime(value: Any) -> datetime:
    """A datetime that was not written as a date."""
    with suppress(TypeError, ValueError):
        if (parsed := datetime.fromisoformat(value)).date().isoformat() != value:
            return parsed
    raise ValueError("expected datetime")


def _bytes(value: Any) -> bytes:
    """Bytes are always sent with a tag."""
    if isinstance(value, bytes):
        return value
    raise ValueError("expected bytes")
