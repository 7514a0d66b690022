"""Gives pydantic's Python mode the rules of its JSON mode, by rewriting core schemas. Importing this imports pydantic.

The JSON mode cannot carry arrays or arbitrary bytes. The Python mode skips the serializers that are declared for JSON,
and if it is strict, it takes no text for a date and no list for a tuple.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

from pydantic_core import SchemaSerializer, SchemaValidator, core_schema

Node = dict[str, Any]
Change = Callable[[Node], Any]

PARTS = ("schema", "choices", "steps", "fields", "definitions")
"""With those that end in `_schema`, the keys under which a node has others."""
SCALARS = ("bool", "int", "float", "str")
PARSED = ("date", "time", "datetime", "timedelta", "enum")
ANY_MODE = {"json": "always", "json-unless-none": "unless-none"}


class StandIn(type):
    """Takes the place of a class in a schema. For the class itself, pydantic would reuse what it has built already."""

    original: Any

    def __instancecheck__(cls, instance: object) -> bool:
        return isinstance(instance, cls.original)

    def __getattr__(cls, name: str) -> Any:
        return getattr(cls.original, name)


def _mapped(part: Any, change: Change) -> Any:
    if isinstance(part, list | tuple):
        return type(part)(_mapped(item, change) for item in part)
    if not isinstance(part, dict):
        return part
    # The parameters of a named tuple have no type, and a model may have a field with that name.
    is_node = isinstance(part.get("type", part.get("name")), str)
    return change(part) if is_node else {key: _mapped(item, change) for key, item in part.items()}


def _with_parts(node: Node, change: Change) -> Node:
    return {key: _mapped(it, change) if key in PARTS or key.endswith("_schema") else it for key, it in node.items()}


def _rebuilt(node: Node, change: Change) -> Node:
    node = _with_parts(node, change)
    if node.get("type") in ("model", "dataclass") and hasattr(kind := node["cls"], "__pydantic_complete__"):
        create = kind if node.get("custom_init") else partial(kind.__new__, kind)
        namespace = {"original": kind, "__new__": lambda _, /, **fields: create(**fields)}
        node["cls"] = StandIn(kind.__name__, (), namespace)
    return node


def nodes(schema: Node) -> Iterator[Node]:
    parts: list[Node] = []
    _with_parts(schema, parts.append)
    yield schema
    for part in parts:
        yield from nodes(part)


# Reading


def keeping_unknown_keys(schema: Node) -> Node:
    """For the schema of a TypedDict. The configuration `extra="allow"` would also apply to the records in it."""
    if schema["type"] == "typed-dict":
        return schema | {"extra_behavior": "allow"}
    return schema | {"schema": keeping_unknown_keys(schema["schema"])}


def parsed_validator(schema: Node, is_strict: bool) -> SchemaValidator:
    """Validates parsed JSON. A model, or a field that declares its mode, does not depend on `is_strict`."""
    return SchemaValidator(_for_parsed(schema, is_strict, follows_config=is_strict))


def _for_parsed(node: Node, is_strict: bool, follows_config: bool) -> Any:
    kind = node.get("type")
    # Other records inherit the SDK's strict configuration.
    follows_config |= hasattr(node.get("cls"), "__pydantic_complete__")
    if follows_config and "config" in node:
        is_strict = node["config"].get("strict", False)
    change = partial(_for_parsed, is_strict=is_strict, follows_config=follows_config)
    if kind == "definitions":
        # A lax model may share them.
        shared = [change(it, is_strict=False) for it in node["definitions"]]
        return node | {"schema": change(node["schema"]), "definitions": shared}
    is_strict = node.get("strict", is_strict)
    new: Node = _rebuilt(node, change) | {"strict": is_strict and kind in SCALARS}
    if "keys_schema" in node:
        new["keys_schema"] = _lax(node["keys_schema"])
    if kind not in PARSED and not (is_strict and kind in ("bool", "int")):
        return new
    first = partial(_check_as_json, SchemaValidator(new | {"strict": is_strict})) if kind in PARSED else _element
    return core_schema.no_info_before_validator_function(first, new, ref=new.pop("ref", None))


def _lax(node: Node) -> Node:
    """For keys, which are texts whatever their type."""
    return _with_parts(node, _lax) | {"strict": False}


def _check_as_json(validator: SchemaValidator, value: Any) -> Any:
    if type(value) in (bool, int, float, str):
        validator.validate_json(json.dumps(value))
    return value


def _element(value: Any) -> Any:
    """An array may stand for a list, and then has numpy's scalars."""
    return value.item() if getattr(value, "ndim", None) == 0 else value


# Writing


def own_serializer(node: Node) -> Node | None:
    """The node's serializer, if the user has declared it."""
    serializer: Node = node.get("serialization", {})
    function = serializer.get("function")
    module = getattr(getattr(function, "func", function), "__module__", None) or ""
    return serializer if function is not None and module.partition(".")[0] != "pydantic" else None


def depends_on_mode(serializer: Node) -> bool:
    return serializer.get("when_used") in ANY_MODE or bool(serializer.get("info_arg"))


def is_untyped(node: Node) -> bool:
    """Whether a value is written by its own class, as for `Any` and `SerializeAsAny`."""
    written = node.get("serialization", node)
    # pydantic 2.11 uses a function for it.
    return written.get("type") == "any" or "SerializeAsAny" in getattr(written.get("function"), "__qualname__", "")


class JsonInfo:
    """The `info` argument of a serializer."""

    mode = "json"

    def __init__(self, info: Any) -> None:
        self._info = info

    def mode_is_json(self) -> bool:
        return True

    def __getattr__(self, name: str) -> Any:
        return getattr(self._info, name)


def json_serializer(schema: Node, prepare: Callable[[Any], Any], to_json: Callable[[Any], Any]) -> SchemaSerializer:
    """Runs the user's serializers as for JSON. Values without a declared type first pass through `prepare`."""

    def change(node: Node) -> Node:
        node = _rebuilt(node, change)
        if serializer := own_serializer(node):
            when = serializer.get("when_used", "always")
            call = partial(_serialize, serializer, prepare, to_json)
            node["serialization"] = _with_parts(serializer, change) | {
                "function": lambda *arguments: call(list(arguments)),
                "when_used": ANY_MODE.get(when, when),
            }
        elif is_untyped(node):
            node["serialization"] = untyped
        elif "serialization" in node:
            node["serialization"] = _with_parts(node["serialization"], change)
        return node

    untyped = core_schema.plain_serializer_function_ser_schema(prepare)
    configs = (node["config"] for node in nodes(schema) if "config" in node)
    return SchemaSerializer(change(schema), next(configs, None))


def _serialize(
    serializer: Node, prepare: Callable[[Any], Any], to_json: Callable[[Any], Any], arguments: list[Any]
) -> Any:
    info = [JsonInfo(arguments.pop())] if serializer.get("info_arg") else []
    if serializer["type"] == "function-wrap" and serializer.get("when_used") in ANY_MODE:
        handler = arguments.pop()
        arguments.append(lambda *given: to_json(handler(*given)))
    return prepare(serializer["function"](*arguments, *info))
