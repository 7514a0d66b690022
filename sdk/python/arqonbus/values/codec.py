"""Python values as JSON. `typed.py` restores their types.

What JSON has no usual form for is written as an object with a tag, which `loads` recognises:

    {"$float": "NaN"}                                      also "Infinity" and "-Infinity"
    {"$bytes": "AP8="}                                     in Base64
    {"$array": "float32", "shape": [2], "data": [1, 2]}
    {"$series": ...}, {"$dataframe": ...}, {"$arrow": ...}    see tables.py
    {"$dict": [["$bytes", "AP8="]]}                        a dict that would be taken for one of these
"""

from __future__ import annotations

import base64
import dataclasses
import importlib
import json
import math
import re
import sys
from _json import encode_basestring, make_encoder
from collections.abc import Iterator, Mapping, Sequence
from collections.abc import Set as AbstractSet
from contextlib import suppress
from contextvars import ContextVar
from datetime import date, time
from enum import Enum
from functools import lru_cache, partial
from typing import TYPE_CHECKING, Any, Literal, NamedTuple, NewType, get_args, get_origin, get_type_hints

from ..errors import Invalid
from . import arrays, packing, tables
from .arrays import class_of

if TYPE_CHECKING:
    from .._core import Event

Form = Literal["plain", "exact", "sparse", "escaped"]
"""`plain` writes arrays as lists. `sparse` is `exact` without the fields of models that were never set. `escaped` is
`exact` with `$dict`."""

CONTENT_HEADER = "arqonbus-content"
"""Marks a result as `text` or `bytes`."""
JSON_TYPES = frozenset({dict, list, str, int, float, bool, type(None)})
"""A value of exactly one of these types needs none of the slower tests for arrays, tables and records."""
TAGS = ("$float", "$bytes", "$array", "$series", "$dataframe", "$arrow", "$dict")
TAG = re.compile(rb'"\$(float|bytes|array|series|dataframe|arrow|dict)"')
DOLLAR = ord("$")
"""Searching for one byte is several times faster than for a text."""

_parts: ContextVar[list[Any] | None] = ContextVar("arqonbus_parts", default=None)
"""Those of the `dumps` that is running, if it collects them."""


def is_record(value: object) -> bool:
    """Whether the value is an instance of a dataclass or a pydantic model."""
    return hasattr(type(value), "__dataclass_fields__") or hasattr(type(value), "__pydantic_fields__")


def _is_model(value: object) -> bool:
    return isinstance(value, class_of("pydantic.main", "BaseModel"))


def _unset(value: Any) -> dict[Any, Any]:
    """The `exclude` argument for unset fields. `exclude_unset` would also drop generated ids and the tags of unions."""
    if isinstance(value, list | tuple | dict):
        parts = value.items() if isinstance(value, dict) else enumerate(value)
        return {key: inner for key, part in parts if (inner := _unset(part))}
    if type(value) in JSON_TYPES or not _is_model(value) or value.__pydantic_root_model__:
        return {}
    excluded = _unset(vars(value))
    fields, given = type(value).__pydantic_fields__, value.model_fields_set
    for name in fields.keys() - given:
        field = fields[name]
        default = field.default_factory() if field.default_factory in (list, dict, set) else field.default
        is_tag = get_origin(field.annotation) is Literal and len(get_args(field.annotation)) == 1
        if not is_tag and (getattr(value, name, None) == default) is True:
            excluded[name] = True
    return excluded


def fields_of(record: Any) -> dict[str, Any]:
    """The fields of a dataclass or model. Unlike `dataclasses.asdict`, it copies none of them."""
    if dataclasses.is_dataclass(record):
        return {
            name: getattr(record, name)
            for name in _field_names(record if isinstance(record, type) else record.__class__)
        }
    return {name: getattr(record, name) for name in type(record).model_fields} | (record.model_extra or {})


@lru_cache(maxsize=1_024)
def _field_names(dataclass: Any) -> tuple[str, ...]:
    return tuple(field.name for field in dataclasses.fields(dataclass))


class Serializer(NamedTuple):
    """Writes the records of one class, with the serializers that they declare for JSON."""

    to_python: Any
    is_always_needed: bool
    """Otherwise only an untyped field can hold a record that needs it."""


@lru_cache(maxsize=1_024)
def _serializer(kind: Any) -> Serializer | None:
    is_model = not dataclasses.is_dataclass(kind)
    if "pydantic" not in sys.modules or not (is_model or _declares_serializers(kind)):
        return None
    from pydantic import TypeAdapter

    from . import core_schemas

    wrapped: Any = partial(NewType, "Value")(kind)
    adapter = TypeAdapter(kind) if is_model else TypeAdapter(wrapped, config={"arbitrary_types_allowed": True})
    schema = dict(adapter.core_schema)
    nodes = list(core_schemas.nodes(schema))
    declared = filter(None, map(core_schemas.own_serializer, nodes))
    is_needed = not is_model or any(map(core_schemas.depends_on_mode, declared))
    if not is_needed and not any(map(core_schemas.is_untyped, nodes)):
        return None
    to_json = partial(_plain, form="exact", root="payload", path="")
    return Serializer(core_schemas.json_serializer(schema, _with_serializers_applied, to_json).to_python, is_needed)


def _declares_serializers(dataclass: Any) -> bool:
    """Most dataclasses have nothing to do with pydantic, which may be unable to build their schemas."""
    members = (member for base in dataclass.__mro__ for member in vars(base).values())
    declarations = [it for it in members if type(it).__module__.startswith("pydantic._internal._decorators")]
    with suppress(NameError, TypeError, AttributeError, SyntaxError):
        declarations.append(get_type_hints(dataclass, include_extras=True))
    return re.search(r"(Plain|Wrap|Field|Model)Serializer", repr(declarations)) is not None


def has_json_serializers(value: Any) -> bool:
    """Whether the value holds a record with serializers that `model_dump` or `fields_of` would skip."""
    if isinstance(value, list | tuple | dict):
        return any(map(has_json_serializers, value.values() if isinstance(value, dict) else value))
    if type(value) in JSON_TYPES or not is_record(value):
        return False
    if (serializer := _serializer(value.__class__)) is not None and serializer.is_always_needed:
        return True
    if _is_model(value) and serializer is None:
        return False
    return has_json_serializers(vars(value) if _is_model(value) else fields_of(value))


def _with_serializers_applied(value: Any) -> Any:
    return _plain(value, "exact", "payload", "") if has_json_serializers(value) else value


def _dumped(record: Any, exclude: Any = None) -> Any:
    options = {"round_trip": True, "warnings": False, "exclude": exclude}
    if (serializer := _serializer(record.__class__)) is None or not has_json_serializers(record):
        return record.model_dump(**options)
    if _is_model(record) and type(record).model_dump.__module__ != "pydantic.main":
        # The override may leave fields out.
        return record.model_dump(mode="json", **options)
    # The user's serializers may look at what the default one has written.
    scope = _parts.set(None)
    try:
        return serializer.to_python(record, **options)
    finally:
        _parts.reset(scope)


def dumps(value: object, *, form: Form = "plain", root: str = "payload", parts: list[Any] | None = None) -> bytes:
    """Encodes a value. Raises `Invalid` with the path of the part that cannot be encoded.

    With `parts`, it adds the value's arrays and bytes to those, and the text is for `packing.join`.
    """
    scope = _parts.set(parts)
    try:
        try:
            if form != "escaped":
                return _to_json(value, form)
        except (TypeError, ValueError):
            # The encoder has no hook for NaN or for keys.
            pass
        return _to_json(_plain(value, form, root, ""), form)
    except RecursionError:
        raise Invalid(
            f"{root} is not valid JSON: it is circular, or nested too deeply", "INVALID", field=root
        ) from None
    finally:
        _parts.reset(scope)


def exact_json(value: object, root: str = "payload") -> bytes:
    """The same as `dumps` in the `exact` form, and faster for arrays."""
    parts: list[Any] = []
    return packing.json_of(packing.join(dumps(value, form="exact", root=root, parts=parts), parts))


def _plain(value: Any, form: Form, root: str, path: str) -> Any:
    """Converts a value and all its parts to JSON's types."""
    if value is None or isinstance(value, int) or (isinstance(value, float) and math.isfinite(value)):
        return value
    if isinstance(value, list | tuple):
        return [_plain(part, form, root, f"{path}[{index}]") for index, part in enumerate(value)]
    try:
        if isinstance(value, float):
            return {"$float": json.dumps(value)}
        if isinstance(value, str):
            return value.encode().decode()
        if not isinstance(value, dict):
            # A model has no validator that turns a list back into an array.
            inner: Form = "exact" if form == "plain" and _is_model(value) else form
            simplified = _simplified(inner, value)
            is_tagged = isinstance(simplified, dict) and not (is_record(value) or isinstance(value, Mapping))
            return _plain(simplified, "exact" if is_tagged and form == "escaped" else inner, root, path)
        keys = [_plain(key, form, root, path) for key in value]
        if any(isinstance(key, list | dict) for key in keys) or len(set(keys)) < len(keys):
            raise TypeError("its keys cannot be written as distinct texts")
        members = {key: _plain(part, form, root, f"{path}.{key}") for key, part in zip(keys, value.values())}
        return {"$dict": list(members.items())} if form == "escaped" and members.keys() & TAGS else members
    except Invalid:
        raise
    except (TypeError, ValueError) as problem:
        path = path.removeprefix(".")
        message = f"{root} is not valid JSON{path and ' at '}{path}" if root else f"{path} cannot be sent as JSON"
        raise Invalid(f"{message}: {problem}", "INVALID", field=root or path) from None


def _simplified(form: Form, value: Any) -> Any:
    """Converts the outermost level of a value whose type JSON lacks."""
    if tables.is_missing(value):
        return None
    if isinstance(value, packing.Elements):
        return (packing.is_part(value.array) and _as_part(value.array)) or arrays.to_list(value.array)
    if _is_model(value):
        if form == "plain":
            return _plain(value, form, "payload", "")
        return _dumped(value, _unset(value) if form == "sparse" else None)
    if is_record(value):
        return _dumped(value) if _serializer(value.__class__) else fields_of(value)
    if isinstance(value, date | time):
        return value.isoformat()
    if isinstance(value, Enum):
        return value.value
    if isinstance(value, Mapping):
        return dict(value)
    if isinstance(value, range):
        return list(value)
    if isinstance(value, AbstractSet):
        # Job ids and replay comparisons need the same text in every process.
        return sorted(value, key=partial(_set_order, form))
    if isinstance(value, bytes | bytearray):
        return {"$bytes": (len(value) >= packing.SIZE_MIN and _as_part(value)) or base64.b64encode(value).decode()}
    if tables.is_table(value):
        return _table(value, form != "plain")
    if form != "plain" and arrays.is_array(value):
        array = arrays.from_tensor(value)
        if array.dtype.names or hasattr(array, "mask"):
            raise TypeError("the array is structured or masked; pass a DataFrame or plain arrays")
        if isinstance(array, class_of("numpy", "matrix")):
            raise TypeError("a matrix would arrive as an array, whose `*` differs; pass numpy.asarray(...)")
        if array.dtype.char in "gG":
            raise TypeError(f"{array.dtype} has no exact form in JSON; convert it to float64")
        if hasattr(array.dtype, "na_object"):
            raise TypeError("the array is of a StringDType with missing values; pass a list or a Series")
        # numpy cannot parse the name of `StringDType`, only its code.
        dtype = "T" if array.dtype.kind == "T" else str(array.dtype)
        return {"$array": dtype, "shape": array.shape, "data": _simplified(form, packing.Elements(array))}
    if callable(getattr(value, "tolist", None)):
        return arrays.to_list(value)
    # pydantic would use up an iterator, and write asterisks for a secret.
    if not isinstance(value, Iterator | type) and not hasattr(value, "get_secret_value"):
        with suppress(ValueError):
            return importlib.import_module("pydantic_core").to_jsonable_python(value)
    raise TypeError(f"{type(value).__name__} is not JSON serializable")


def _as_part(content: Any) -> dict[str, int] | None:
    if (parts := _parts.get()) is None:
        return None
    parts.append(content)
    return {packing.MARKER: len(parts) - 1}


def _set_order(form: Form, element: Any) -> str:
    """The `repr` of an element that holds a set differs between processes."""
    text = repr(element)
    return dumps(element, form=form).decode() if "frozenset(" in text and not isinstance(element, str) else text


def _table(table: Any, is_tagged: bool) -> Any:
    if not is_tagged and (plain := tables.plain_series(table)) is not None:
        return plain
    for encode in tables.as_columns, tables.as_arrow:
        with suppress(TypeError, ValueError, NotImplementedError, ImportError, OverflowError):
            parts: list[Any] = []
            if tables.is_equal(table, loads(dumps(tagged := encode(table), form="exact", parts=parts), parts)):
                return tagged
    advice = "install pyarrow, and give each column its own name and a single type"
    raise TypeError(f"this {type(table).__name__} would change; {advice}")


_idle_encoders: dict[Form, list[Any]] = {form: [] for form in get_args(Form)}
"""Setting one up costs more than encoding a small value. It keeps state during a call, and after one that fails."""


def _to_json(value: object, form: Form) -> bytes:
    """Compact UTF-8 without NaN, from the encoder behind `json.dumps`."""
    idle = _idle_encoders[form]
    try:
        encoder = idle.pop()
    except IndexError:
        encoder = make_encoder({}, partial(_simplified, form), encode_basestring, None, ":", ",", False, False, False)
    text = "".join(encoder(value, 0))
    idle.append(encoder)
    return text.encode()


def has_tags(payload: bytes) -> bool:
    return DOLLAR in payload and TAG.search(payload) is not None


def loads(payload: packing.Content, parts: Sequence[Any] = ()) -> Any:
    """With `parts`, the payload is the text of a `dumps` that has collected them."""
    if isinstance(payload, bytes) and not has_tags(payload):
        return json.loads(payload)
    if not parts or not isinstance(payload, bytes):
        payload, parts = packing.split(payload)
    return json.loads(payload, object_hook=partial(untagged, parts=parts))


def untagged(members: dict[str, Any], parts: Sequence[Any] = ()) -> Any:
    """The value that a JSON object stands for. One that only resembles a tagged value is returned unchanged."""
    if parts and packing.MARKER in members:
        return parts[members[packing.MARKER]]
    with suppress(TypeError, ValueError, LookupError, OverflowError, SyntaxError, ImportError):
        match members:
            case {"$float": "NaN" | "Infinity" | "-Infinity" as name} if len(members) == 1:
                return float(name)
            case {"$bytes": str(text)} if len(members) == 1:
                return base64.b64decode(text, validate=True)
            case {"$bytes": bytes(content)} if len(members) == 1:
                return content
            case {"$dict": [*pairs]} if len(members) == 1 and (own := dict(pairs)).keys() & TAGS:
                return own
            case {"$array": str(dtype), "shape": shape, "data": data} if len(members) == 3:
                return importlib.import_module("numpy").asarray(data, dtype).reshape(shape)
            case {"$series": _} | {"$dataframe": _} | {"$arrow": _}:
                return tables.untagged(members)
    return members


def value_of(event: Event, *, raw: bool = False) -> Any:
    """An event's payload as an array, parsed JSON, text or bytes, whichever it is."""
    headers = event.headers
    if arrays.DTYPE_HEADER in headers:
        with suppress(Invalid, ImportError):
            return event.array()
    if not raw and not isinstance(packed := event._content, bytes):
        with suppress(ValueError):
            return loads(packed)
    payload = event.payload
    # An edge copies the header even if it replaces the payload.
    content = headers.get(CONTENT_HEADER) if not event.topic.endswith(".jobs") else None
    # Many handlers return JSON that they have encoded themselves.
    if content is None or payload.lstrip()[:1] in (b"{", b"["):
        with suppress(ValueError, RecursionError):
            return json.loads(payload) if raw else loads(payload)
    with suppress(UnicodeDecodeError):
        return payload if content == "bytes" else payload.decode()
    return payload
