"""Reads JSON into annotated types with pydantic, which is imported on first use."""

from __future__ import annotations

import dataclasses
import importlib
import json
import reprlib
from collections import abc
from contextlib import suppress
from copy import copy
from datetime import date, time
from functools import lru_cache, partial
from types import UnionType
from typing import Annotated, Any, Literal, NewType, NotRequired, Required, Union, get_args, get_origin

from ..errors import Invalid
from . import codec, hints, packing, unions
from .arrays import class_of
from .tags import TaggedPayload

CONFIG: Any = {"strict": True, "arbitrary_types_allowed": True}
JSON_MODE_ERRORS = ("json_invalid", "needs_python_object", "dataclass_exact_type", "is_instance_of", "tuple_type")
"""The value may still be valid. After a before-validator, pydantic no longer knows that it came from JSON."""

Rules = Literal["default", "pydantic"]
"""`pydantic` leaves unions alone."""


def decode(payload: packing.Content, kind: Any, raw: bool = False) -> Any:
    """Implements `Event.json`."""
    if kind is None:
        return json.loads(packing.json_of(payload)) if raw else codec.loads(payload)
    # `Literal[1] | str` equals `str | Literal[1]`, but the order decides.
    return _cached_reader(kind, repr(kind), "default").read(payload, raw=raw)


@lru_cache(maxsize=256)
def _cached_reader(kind: Any, _: str, rules: Rules) -> Reader:
    return Reader(kind, "payload", rules)


class Reader:
    """Validates values of one type. It raises `Invalid`, whose `field` is the path of the mismatch below `root`."""

    def __init__(self, kind: Any, root: str, rules: Rules = "default") -> None:
        self._kind = kind
        self._root = root
        adapter = adapter_of(kind, rules)
        self._schema, self._validator = adapter.core_schema, adapter.validator
        self._parsed_validators: dict[bool, Any] = {}

    def read(self, payload: packing.Content, parts: abc.Sequence[Any] = (), *, raw: bool = False) -> Any:
        """Reads JSON in pydantic's strict mode, in which a text is no number. A model keeps its own mode.

        For `parts`, see `codec.loads`.
        """
        if raw:
            payload = packing.json_of(payload)
        elif not isinstance(payload, bytes) or codec.has_tags(payload):
            if (tagged := TaggedPayload(payload, self._kind, parts)).tag_count:
                return self.read_parsed(tagged.value)
            payload = tagged.text
        try:
            return self._validator.validate_json(payload, by_name=True)
        except ValueError as problem:
            errors = _errors(problem)
        # Python's parser also accepts a byte order mark, UTF-16 and deeper nesting.
        value = json.loads(payload)
        if errors[0]["type"] in JSON_MODE_ERRORS:
            return self.read_parsed(value)
        raise self._invalid(errors[0], value)

    def read_parsed(self, value: Any, *, is_strict: bool = True) -> Any:
        """As `read`, for JSON whose tags are restored. Without `is_strict`, only what is declared strict is."""
        if is_strict not in self._parsed_validators:
            from .core_schemas import parsed_validator

            self._parsed_validators[is_strict] = parsed_validator(self._schema, is_strict)
        try:
            return self._parsed_validators[is_strict].validate_python(value, by_name=True)
        except ValueError as problem:
            raise self._invalid(_errors(problem)[0], value) from None

    def convert(self, value: Any) -> Any:
        """Converts a value that has lost its type, such as a table's cell, in lax mode."""
        try:
            return self._validator.validate_python(value, strict=False, by_name=True)
        except ValueError as problem:
            raise self._invalid(_errors(problem)[0], value) from None

    def _invalid(self, error: dict[str, Any], value: Any) -> Invalid:
        path, is_missing = self._root, error["type"] == "missing"
        # The location also has the names of a union's members, which are no part of the value.
        for part in error["loc"]:
            with suppress(LookupError, TypeError):
                value, path = value[part], path + (f"[{part}]" if isinstance(part, int) else f".{part}")
        path = (f"{path}.{error['loc'][-1]}" if is_missing else path).removeprefix(".")
        reason = error["msg"].replace("Input should be", "expected").removeprefix("Value error, ")
        problem = "missing" if is_missing else f"{reprlib.repr(error['input'])}, {reason[:1].lower()}{reason[1:]}"
        return Invalid(f"{path} is {problem}", "INVALID", field=path)


class ObjectReader(Reader):
    """Reads an `object_type`, and passes its unknown keys through as they were parsed."""

    def __init__(self, kind: Any) -> None:
        from pydantic_core import SchemaValidator

        from .core_schemas import keeping_unknown_keys

        super().__init__(kind, "")
        self._schema = keeping_unknown_keys(self._schema)
        self._validator = SchemaValidator(self._schema, {"strict": CONFIG["strict"]})


def _errors(problem: Any) -> list[dict[str, Any]]:
    return list(problem.errors(include_url=False))


def adapter_of(kind: Any, rules: Rules) -> Any:
    """The pydantic `TypeAdapter` that reads a type."""
    from pydantic import PydanticUserError, TypeAdapter

    try:
        # `TypeAdapter` takes no configuration for a bare dataclass.
        wrapped: Any = partial(NewType, "Value")(_supported(kind, (), rules))
        adapter = TypeAdapter[Any](wrapped, config=CONFIG)
        adapter.rebuild()
    except (NameError, PydanticUserError) as problem:
        message = f"cannot use the type {kind}: {str(problem).splitlines()[0]}; define its parts at module level"
        raise Invalid(message, "INVALID", field="kind") from None
    return adapter


def object_type(name: str, fields: dict[str, Any], required: abc.Container[str], **config: Any) -> Any:
    """A TypedDict with these fields and this pydantic configuration."""
    marked = {field: (Required if field in required else NotRequired)[kind] for field, kind in fields.items()}
    kind = importlib.import_module("typing_extensions").TypedDict(name, marked)
    kind.__pydantic_config__ = CONFIG | config
    return kind


def _supported(kind: Any, enclosing: tuple[Any, ...], rules: Rules) -> Any:
    """Adds validators for the parts of a type that pydantic does not know, at any depth outside its own models."""
    from pydantic import JsonValue, PlainValidator

    if kind is JsonValue:
        return kind
    origin, arguments = get_origin(kind) or kind, get_args(kind)
    if origin in enclosing:
        return Annotated[Any, PlainValidator(lambda value: _cached_reader(kind, "", rules).read_parsed(value))]
    if (target := hints.aliased(kind)) is not None:
        return _supported(target, (*enclosing, origin), rules)
    if origin is Literal or hasattr(origin, "__pydantic_fields__") or hasattr(origin, "__get_pydantic_core_schema__"):
        return kind
    if (constructor := _constructor(origin, arguments)) is not None:
        return Annotated[Any, PlainValidator(partial(construct, kind, constructor))]
    if (declared := hints.fields_of(kind)) is not None:
        fields = {name: _supported(hint, (*enclosing, origin), rules) for name, hint in declared.items()}
        if hints.is_typed_dict(kind):
            return _typed_dict(origin, declared, fields)
        changed = [name for name in fields if fields[name] != declared[name]]
        return _dataclass(origin, fields, changed) if changed else kind
    if origin is Annotated:
        inner = _supported(arguments[0], enclosing, rules)
        return Annotated[(inner, *arguments[1:])]
    is_union = origin in (Union, UnionType)
    members = unions.disambiguated(arguments) if is_union and rules == "default" else arguments
    parts = tuple(_supported(member, enclosing, rules) for member in members)
    if origin in (Required, NotRequired):
        return parts[0]
    if origin in (abc.Collection, abc.Iterable):
        return list.__class_getitem__(parts or Any)
    return kind if parts == arguments else (Union if is_union else origin)[parts]


def _dataclass(kind: Any, fields: dict[str, Any], changed: abc.Container[str]) -> Any:
    """Reads a dataclass through a copy with other field types. It has the same constraints, validators and rank in a union."""
    from pydantic import AfterValidator

    declared = kind.__dataclass_fields__
    init_types = {name: hint.type for name, hint in fields.items() if isinstance(hint, dataclasses.InitVar)}
    types = {field.name: fields[field.name] for field in dataclasses.fields(kind) if field.init} | init_types
    given = [
        (name, *_copied_field(field, types[name], name in changed)) for name, field in declared.items() if name in types
    ]
    # A subclass would inherit these, but run the user's `__init_subclass__` and `__post_init__`.
    namespace = {
        name: member
        for base in reversed(kind.__mro__)
        for name, member in vars(base).items()
        if name not in types and (name.startswith("__pydantic_") or not name.startswith("__"))
    }
    other = dataclasses.make_dataclass(kind.__name__, given, namespace=namespace)
    return Annotated[other, AfterValidator(lambda read: kind(**codec.fields_of(read)))]


def _copied_field(field: Any, kind: Any, is_changed: bool) -> tuple[Any, Any]:
    """The type and the field for the copy of a dataclass."""
    from pydantic import Strict
    from pydantic.fields import FieldInfo

    field = copy(field)
    if not is_changed or not isinstance(field.default, FieldInfo):
        return kind, field
    # pydantic would apply the constraints first, and a plain validator replaces what precedes it. It has no strict mode.
    field.default = copy(field.default)
    constraints = [it for it in field.default.metadata if not isinstance(it, Strict)]
    field.default.metadata = []
    return Annotated[(kind, *constraints)] if constraints else kind, field


def _typed_dict(kind: Any, declared: dict[str, Any], fields: dict[str, Any]) -> Any:
    """A copy of a TypedDict that keeps unknown keys. pydantic refuses those of `typing` before Python 3.12."""
    # Python does not see these marks in annotations that are strings.
    optional = {name for name, hint in declared.items() if get_origin(hint) is NotRequired}
    config = getattr(kind, "__pydantic_config__", {"extra": "allow"})
    return object_type(kind.__name__, fields, kind.__required_keys__ - optional, **config)


def _constructor(kind: Any, arguments: tuple[Any, ...]) -> abc.Callable[[Any], Any] | None:
    if not isinstance(kind, type):
        return None
    if issubclass(kind, class_of("numpy", "ndarray")):
        return partial(_array, importlib.import_module("numpy"), dtype_of(arguments))
    if issubclass(kind, class_of("torch", "Tensor")):
        return partial(importlib.import_module("torch").as_tensor)
    pandas_kinds = tuple(class_of("pandas", name) for name in ("Series", "DataFrame", "Timestamp", "Timedelta"))
    if issubclass(kind, (class_of("numpy", "generic"), pandas_kinds)):
        return lambda value: value if isinstance(value, kind) else kind(value)
    # pydantic would read "20261224" as a number of seconds.
    return kind.fromisoformat if issubclass(kind, date | time) else None


def dtype_of(arguments: tuple[Any, ...]) -> Any:
    """The concrete scalar type in an array's type arguments, or `None`."""
    # `NDArray[float32]` is `ndarray[shape, dtype[float32]]`.
    dtype = next(iter(get_args(arguments[-1])), None) if arguments else None
    return dtype if dtype in importlib.import_module("numpy").sctypeDict.values() else None


def _array(numpy: Any, dtype: Any, value: Any) -> Any:
    if not isinstance(value, list | numpy.ndarray):
        raise TypeError
    array = numpy.asarray(value, dtype)
    if array is not value and dtype is not None and array.dtype.kind in "biu" and not numpy.array_equal(array, value):
        raise ValueError
    return array


def construct(kind: Any, constructor: abc.Callable[[Any], Any], value: Any) -> Any:
    with suppress(TypeError, ValueError, OverflowError, RuntimeError):
        if value is not None:
            return constructor(value)
    raise ValueError(f"expected {kind.__name__}" + "".join(f" of {dtype}" for dtype in get_args(kind)[1:]))
