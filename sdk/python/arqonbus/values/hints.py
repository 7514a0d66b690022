"""Takes type annotations apart."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable, Iterator
from types import UnionType
from typing import Annotated, Any, NotRequired, Required, TypeVar, Union, get_args, get_origin, get_type_hints


def origin_of(kind: Any) -> Any:
    return get_origin(kind) or kind


def is_subclass(kind: Any, base: Any) -> bool:
    return isinstance(origin := origin_of(kind), type) and issubclass(origin, base)


def is_any(kind: Any) -> bool:
    return kind is Any or kind is object or isinstance(kind, TypeVar)


def is_typed_dict(kind: Any) -> bool:
    return hasattr(origin_of(kind), "__required_keys__")


def aliased(kind: Any) -> Any:
    """The target of a `NewType` or a `type` statement, or `None`."""
    origin = origin_of(kind)
    target = getattr(origin, "__supertype__", None) or getattr(origin, "__value__", None)
    return _substituted(target, dict(zip(getattr(origin, "__type_params__", ()), get_args(kind))))


def unaliased(kind: Any) -> Any:
    while (target := aliased(kind)) is not None:
        kind = target
    return kind


def union_members(kind: Any) -> list[Any]:
    """Also those of nested and aliased unions. Any other type is its only member."""
    if origin_of(union := unaliased(kind)) not in (Union, UnionType):
        return [kind]
    return [member for part in get_args(union) for member in union_members(part)]


def alternatives(kinds: Iterable[Any]) -> Iterator[Any]:
    """The members of unions, without aliases and metadata."""
    for kind in kinds:
        origin = origin_of(kind)
        if origin in (Union, UnionType):
            yield from alternatives(get_args(kind))
        elif origin in (Annotated, Required, NotRequired):
            yield from alternatives(get_args(kind)[:1])
        elif getattr(origin, "__pydantic_root_model__", False):
            yield from alternatives([origin.model_fields["root"].annotation])
        elif (target := aliased(kind)) is not None:
            yield from alternatives([target])
        else:
            yield kind


def fields_of(kind: Any) -> dict[str, Any] | None:
    """The field types of a dataclass, TypedDict or model, or `None`. A model's fields also appear under their aliases."""
    origin = origin_of(kind)
    if hasattr(origin, "__pydantic_fields__"):
        fields = origin.__pydantic_fields__.items()
        return {key: field.annotation for name, field in fields for key in (name, field.alias or name)}
    if not is_typed_dict(origin) and not dataclasses.is_dataclass(origin):
        return None
    bound = dict(zip(getattr(origin, "__parameters__", ()), get_args(kind)))
    declared = get_type_hints(origin, include_extras=True)
    return {name: _substituted(_without_read_only(hint), bound) for name, hint in declared.items()}


def _without_read_only(hint: Any) -> Any:
    """`ReadOnly` means nothing at run time. Before Python 3.13, it comes from `typing_extensions`."""
    origin, arguments = get_origin(hint), get_args(hint)
    if getattr(origin, "_name", None) == "ReadOnly":
        return _without_read_only(arguments[0])
    if origin is Annotated:
        return Annotated[(_without_read_only(arguments[0]), *arguments[1:])]
    return origin[_without_read_only(arguments[0])] if origin in (Required, NotRequired) else hint


def _substituted(hint: Any, bound: dict[Any, Any]) -> Any:
    if isinstance(hint, TypeVar):
        return bound.get(hint, hint)
    parameters = getattr(hint, "__parameters__", ()) if bound and get_origin(hint) else ()
    return hint[tuple(bound.get(parameter, parameter) for parameter in parameters)] if parameters else hint
