"""JSON Schemas of annotated types, for the JSON that `codec.py` writes. Importing this module imports pydantic.

pydantic's own schemas describe pydantic's JSON. They would refuse tagged values, naive times and fields by name.
"""

from __future__ import annotations

import importlib
import re
from collections.abc import Mapping
from datetime import date, datetime, time
from enum import Flag
from typing import Any, get_args

from pydantic.json_schema import CoreRef, GenerateJsonSchema
from pydantic_core import SchemaValidator, core_schema

from . import hints, typed
from .arrays import class_of

Schema = dict[str, Any]

# The formats of JSON Schema require a time zone, and validators need not check them.
DATE = "[0-9]{4}-?([0-9]{2}-?[0-9]{2}|W[0-9]{2}(-?[0-9])?)"
TIME = "[0-9]{2}[0-9:.,+Zz-]*"
TIME_PATTERNS = {datetime: f"^{DATE}(.{TIME})?$", date: f"^{DATE}$", time: f"^T?{TIME}$"}
UUID_PATTERN = "^(urn:uuid:|[{])?([0-9a-fA-F]{4}-?){8}[}]?$"
UNPORTABLE_PATTERN = re.compile(r"\\[wWdDsSbBAZzpPN0-9]|\(\?[^:]")
"""Classes that mean ASCII in JSON Schema and Unicode in Python, flags, look-around and back-references."""
BASE64_PATTERN = "^[A-Za-z0-9+/]*={0,2}$"
CHECKED_DIMENSION_COUNT = 3
"""The elements of arrays with more dimensions are left to the worker."""


def json_schema(kind: Any) -> Schema:
    """A schema of draft 2020-12 that the broker accepts: it has no remote or recursive references."""
    schema = Generator(by_alias=False).generate(typed.adapter_of(kind, "pydantic").core_schema)
    _cut_cycles(schema, {f"#/$defs/{name}": it for name, it in schema.get("$defs", {}).items()}, ())
    return {"$schema": Generator.schema_dialect, **schema}


def _cut_cycles(part: Any, unvisited: dict[str, Schema], enclosing: tuple[str, ...]) -> None:
    """Where a type occurs inside itself, any value is accepted."""
    if isinstance(part, list):
        for item in part:
            _cut_cycles(item, unvisited, enclosing)
    elif isinstance(part, dict):
        if (reference := part.get("$ref")) in enclosing:
            del part["$ref"]
        elif isinstance(reference, str):
            _cut_cycles(unvisited.pop(reference, None), unvisited, (*enclosing, reference))
        _cut_cycles([it for keyword, it in part.items() if keyword != "$defs"], unvisited, enclosing)


def _object(properties: Schema) -> Schema:
    return {"type": "object", "properties": properties, "required": list(properties)}


def _tagged(properties: Schema) -> Schema:
    return _object(properties) | {"additionalProperties": False}


def _tagged_array(data: Schema) -> Schema:
    shape = {"type": "array", "items": {"type": "integer", "minimum": 0}}
    return _tagged({"$array": {"type": "string"}, "shape": shape, "data": data})


def _tagged_bytes() -> Schema:
    return _tagged({"$bytes": {"type": "string", "pattern": BASE64_PATTERN}})


def _arrow(library: str) -> Schema:
    return _object({"$arrow": {"const": library}, "data": _tagged_bytes()})


def _column() -> Schema:
    return _object({"name": {}, "dtype": {"type": "string"}, "data": {"type": "array"}})


def _has_custom_form(schema: Mapping[str, Any]) -> bool:
    """Whether the user's code writes the value or reads it first, and does not declare its input type."""
    if "json_schema_input_schema" in schema:
        return False
    functions = []
    if schema["type"] in ("function-before", "function-wrap"):
        functions.append(schema["function"]["function"])
    if "function" in (serializer := schema.get("serialization", {})):
        functions.append(serializer["function"])
    modules = (getattr(getattr(it, "func", it), "__module__", None) or "" for it in functions)
    return any(not module.startswith("pydantic") for module in modules)


class Generator(GenerateJsonSchema):
    """Overrides pydantic's schema for each type that the SDK writes differently."""

    def _defined(self, name: str, schema: Schema) -> Schema:
        """Adds `schema` to `$defs`, and returns a reference to it."""
        key, reference = self.get_cache_defs_ref_schema(CoreRef(name))
        self.definitions[key] = schema
        return reference

    def generate_inner(self, schema: Any) -> Schema:
        if _has_custom_form(schema):
            schema = core_schema.any_schema(ref=schema.get("ref"))
        return super().generate_inner(schema)

    def str_schema(self, schema: Any) -> Schema:
        """Leaves a pattern to the worker if the bus would read it differently."""
        pattern = schema.get("pattern", "")
        is_compiled = isinstance(pattern, re.Pattern)
        has_flags = is_compiled and pattern.flags != re.UNICODE
        if has_flags or UNPORTABLE_PATTERN.search(pattern.pattern if is_compiled else pattern):
            schema = {name: value for name, value in schema.items() if name != "pattern"}
        return super().str_schema(schema)

    def handle_invalid_for_json_schema(self, schema: Any, error_info: str) -> Schema:
        return {}

    def field_title_should_be_set(self, schema: Any) -> bool:
        return False

    def default_schema(self, schema: Any) -> Schema:
        """Omits the default: a registered schema cannot change, and a default can."""
        return self.generate_inner(schema["schema"])

    # Types that `typed.py` reads itself

    def function_plain_schema(self, schema: Any) -> Schema:
        function = schema["function"]["function"]
        if getattr(function, "func", None) is typed.construct:
            return self._class_schema(function.args[0])
        return super().function_plain_schema(schema)

    def is_instance_schema(self, schema: Any) -> Schema:
        return self._class_schema(schema["cls"])

    def _class_schema(self, kind: Any) -> Schema:
        def is_a(module: str, name: str) -> bool:
            return hints.is_subclass(kind, class_of(module, name))

        if is_a("numpy", "ndarray") or is_a("torch", "Tensor"):
            return self._array_schema(typed.dtype_of(get_args(kind)))
        if is_a("numpy", "generic"):
            return self._scalar_schema(kind)
        if is_a("pandas", "Series"):
            return {"anyOf": [_object({"$series": _column(), "index": _column()}), _arrow("pandas")]}
        if is_a("pandas", "DataFrame"):
            columns = {"type": "array", "items": _column()}
            return {"anyOf": [_object({"$dataframe": columns, "index": _column()}), _arrow("pandas")]}
        if is_a("polars", "DataFrame") or is_a("pyarrow", "Table"):
            return _arrow(kind.__module__.partition(".")[0])
        if is_a("pandas", "Timedelta"):
            return {"type": "string"}
        for base, pattern in TIME_PATTERNS.items():
            if hints.is_subclass(kind, base):
                return {"type": "string", "pattern": pattern}
        return {}

    def _scalar_schema(self, kind: Any) -> Schema:
        numpy = importlib.import_module("numpy")
        match numpy.dtype(kind).kind if kind in numpy.sctypeDict.values() else None:
            case "b":
                return {"enum": [False, True, 0, 1]}
            case "i" | "u":
                return {"type": "integer", "minimum": numpy.iinfo(kind).min, "maximum": numpy.iinfo(kind).max}
            case "f":
                return self.float_schema(core_schema.float_schema())
            case "U":
                return {"type": "string"}
        return {}

    def _array_schema(self, dtype: Any) -> Schema:
        elements: Schema = {}
        if dtype is not None and (scalar := self._scalar_schema(dtype)):
            # A mask converts to any dtype without loss, and a row may be an array itself.
            row = {"type": ["array", "boolean", "object"], "required": ["$array"]}
            for _ in range(CHECKED_DIMENSION_COUNT + 1):
                elements = {"anyOf": [scalar, row | {"items": elements}]}
            elements = self._defined(f"Elements_{dtype.__name__}", elements)
        return {"anyOf": [_tagged_array(elements), {"type": "array", "items": elements}]}

    # Scalars

    def float_schema(self, schema: Any) -> Schema:
        number = super().float_schema(schema)
        # pydantic allows for rounding, so that 0.3 is a multiple of 0.1.
        number.pop("multipleOf", None)
        validator = SchemaValidator(schema, {"allow_inf_nan": self._config.allow_inf_nan})
        names = [name for name in ("NaN", "Infinity", "-Infinity") if validator.isinstance_python(float(name))]
        if not names:
            return number
        either = {"anyOf": [number, _tagged({"$float": {"enum": names}})]}
        return self._defined("Float", either) if len(number) == 1 and len(names) == 3 else either

    def bytes_schema(self, schema: Any) -> Schema:
        return {"anyOf": [_tagged_bytes(), {"type": "string"}]}

    def decimal_schema(self, schema: Any) -> Schema:
        return {"type": ["string", "number"]}

    def complex_schema(self, schema: Any) -> Schema:
        return {"type": ["string", "number"]}

    def date_schema(self, schema: Any) -> Schema:
        return self._class_schema(date)

    def time_schema(self, schema: Any) -> Schema:
        return self._class_schema(time)

    def datetime_schema(self, schema: Any) -> Schema:
        return self._class_schema(datetime)

    def timedelta_schema(self, schema: Any) -> Schema:
        return {"type": "string"}

    def uuid_schema(self, schema: Any) -> Schema:
        return {"type": "string", "pattern": UUID_PATTERN}

    def enum_schema(self, schema: Any) -> Schema:
        return {"type": "integer"} if issubclass(schema["cls"], Flag) else super().enum_schema(schema)

    # Containers

    def list_schema(self, schema: Any) -> Schema:
        return self._or_array(super().list_schema(schema))

    def tuple_schema(self, schema: Any) -> Schema:
        return self._or_array(super().tuple_schema(schema))

    def _or_array(self, sequence: Schema) -> Schema:
        """An array may stand for a list or tuple, unless that holds objects."""
        if self._resolved(sequence.get("items", {})).get("type") == "object":
            return sequence
        return {"anyOf": [sequence, _tagged_array(sequence)]}

    def _resolved(self, schema: Schema) -> Schema:
        return (self.get_schema_from_definitions(schema["$ref"]) or {}) if "$ref" in schema else schema

    def dict_schema(self, schema: Any) -> Schema:
        """Keys of any type are written as text."""
        mapping = super().dict_schema({**schema, "keys_schema": core_schema.any_schema()})  # type: ignore[typeddict-item]
        keys = self.generate_inner(schema.get("keys_schema", core_schema.any_schema()))
        match self._resolved(keys).get("type"):
            case "string" if keys != {"type": "string"}:
                mapping["propertyNames"] = keys
            case "integer":
                mapping["propertyNames"] = {"pattern": "^-?[0-9]+$"}
        return mapping

    def tagged_union_schema(self, schema: Any) -> Schema:
        """The members may overlap if a function tells them apart."""
        return {"anyOf": super().tagged_union_schema(schema)["oneOf"]}

    def model_fields_schema(self, schema: Any) -> Schema:
        return _with_aliases(super().model_fields_schema(schema), schema["fields"])

    def typed_dict_schema(self, schema: Any) -> Schema:
        return _with_aliases(super().typed_dict_schema(schema), schema["fields"])

    def dataclass_args_schema(self, schema: Any) -> Schema:
        return _with_aliases(super().dataclass_args_schema(schema), {it["name"]: it for it in schema["fields"]})


def _with_aliases(record: Schema, fields: Mapping[str, Any]) -> Schema:
    """A field is read by its name or by an alias: a key, a path, or a list of paths."""
    properties = record["properties"]
    for name, field in fields.items():
        if (alias := field.get("validation_alias", name)) == name or name not in properties:
            continue
        paths = [[alias]] if isinstance(alias, str) else alias if isinstance(alias[0], list) else [alias]
        for key, *rest in paths:
            properties.setdefault(key, {} if rest else properties[name])
        if name in record.get("required", ()):
            record["required"].remove(name)
            keys = [name, *(path[0] for path in paths)]
            record.setdefault("allOf", []).append({"anyOf": [{"required": [key]} for key in keys]})
    return record
