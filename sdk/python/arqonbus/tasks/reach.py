"""The project's functions and constants that a function reaches, and their digest.

The digest errs towards a change, which only makes a replay run a step. It is the same in every process that has the same
code and constants, whatever the comments, line numbers and file names. Of a library it covers the names, and the
project's statements that have built its objects.
"""

from __future__ import annotations

import dis
import functools
import importlib
import importlib.util
import re
import sys
import sysconfig
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from hashlib import sha256
from pathlib import PurePath
from types import (
    BuiltinMethodType,
    CodeType,
    FunctionType,
    GenericAlias,
    MappingProxyType,
    MemberDescriptorType,
    MethodType,
    ModuleType,
)
from typing import Any, get_args, get_type_hints
from uuid import UUID

from ..values import codec
from ..values.arrays import class_of
from .definitions import definition_of

SCALARS = (type(None), int, float, complex, str, bytes, range, date, time, timedelta, Decimal, UUID, PurePath)
"""Their `repr` is their value."""
JUMPS = frozenset(dis.hasjrel + dis.hasjabs)
STANDARD_LIBRARY = sysconfig.get_path("stdlib")


def digest_of(function: Callable[..., Any]) -> str:
    digest = sha256()
    for text, _ in Reach(function):
        digest.update(text if isinstance(text, bytes) else f"{text}\n".encode(errors="backslashreplace"))
    return digest.hexdigest()[:16]


class Reach:
    """Yields each value that `root` reaches, after a text that describes it. It does not enter instances of `opaque`."""

    def __init__(self, root: Callable[..., Any], opaque: tuple[type, ...] = ()) -> None:
        self._root, self._opaque = root, opaque
        self._package = str(getattr(root, "__module__", "")).partition(".")[0]
        # By id: the names that an object has in the project's modules.
        self._globals: dict[int, list[tuple[str, dict[str, Any]]]] = {}
        for name, module in sorted(sys.modules.copy().items()):
            if type(module) is ModuleType and self._is_own(name):
                for key, value in vars(module).copy().items():
                    self._globals.setdefault(id(value), []).append((key, vars(module)))

    def __iter__(self) -> Iterator[tuple[str | bytes, object]]:
        pending: deque[object] = deque([self._root, *_annotated_types(self._root)])
        # It holds the values, so that no other gets their id.
        seen: dict[int, tuple[int, object]] = {}
        while pending:
            value = pending.popleft()
            kind = type(value)
            if issubclass(kind, SCALARS) and not issubclass(kind, Enum):
                yield repr(value), value
            elif id(value) in seen:
                yield f"#{seen[id(value)][0]}", value
            else:
                # Equal tuples may or may not be one object.
                if kind is not tuple:
                    seen[id(value)] = len(seen), value
                text, parts = ("", []) if issubclass(kind, self._opaque) else self._describe(value)
                yield text, value
                for source, used in self._definitions(value):
                    yield source, None
                    parts += used
                pending.append(len(parts))
                pending.extend(parts)

    def _definitions(self, value: object) -> Iterator[tuple[str, list[Any]]]:
        """An `App` is left out, since its version always changes."""
        if not issubclass(type(value), (FunctionType, ModuleType)) and not type(value).__module__.startswith(
            "arqonbus."
        ):
            for name, namespace in self._globals.get(id(value), []):
                # `()` is one object, whatever its name.
                if (definition := definition_of(name, namespace))[0] and (type(value) is not tuple or value):
                    yield definition

    def _is_own(self, module: str | None) -> bool:
        """Whether a module is in the package of the root, or is not installed."""
        if str(module).partition(".")[0] == "arqonbus":
            return False
        if str(module).partition(".")[0] == self._package:
            return True
        loaded = sys.modules.get(str(module))
        path = vars(loaded).get("__file__") if type(loaded) is ModuleType else None
        return isinstance(path, str) and not _is_installed(path)

    def _describe(self, value: Any) -> tuple[str | bytes, list[Any]]:
        # `isinstance` would wake a lazy proxy.
        kind = type(value)
        if issubclass(kind, (dict, MappingProxyType)):
            return "dict", [part for item in value.items() for part in item]
        if issubclass(kind, (list, tuple, deque)):
            return "list", list(value)
        if issubclass(kind, (set, frozenset)):
            return "set", sorted(value, key=lambda item: getattr(item, "__qualname__", None) or repr(item))
        # A function without a module is generated, as from a template.
        if kind is FunctionType and (
            "__name__" not in value.__globals__ or self._is_own(value.__globals__["__name__"])
        ):
            return self._describe_function(value)
        if issubclass(kind, type) and self._is_own(value.__module__):
            return "class", [value.__doc__, *value.__bases__, *_members(value), *_annotated_types(value)]
        if issubclass(kind, (type, ModuleType)):
            return value.__name__, []
        if kind is MethodType:
            return "method", [value.__func__, value.__self__]
        if kind is BuiltinMethodType:
            return value.__name__, [value.__self__]
        if kind is functools.partial:
            return "partial", [value.func, value.args, value.keywords]
        if kind is re.Pattern:
            return "pattern", [value.pattern, value.flags]
        if issubclass(kind, Enum):
            return value.name, [kind, value.value]
        if issubclass(kind, class_of("numpy", "ndarray")) or issubclass(kind, class_of("numpy", "generic")):
            return (b"", [value.tolist()]) if value.dtype.hasobject else (value.tobytes(), [value.shape])
        return self._describe_instance(value)

    def _describe_instance(self, value: Any) -> tuple[str, list[Any]]:
        kind = type(value)
        attributes: Mapping[str, Any] = {}
        with suppress(AttributeError):
            attributes = object.__getattribute__(value, "__dict__")
        if codec.is_record(value):
            with suppress(AttributeError):
                return "record", [kind, codec.fields_of(value)]
        if self._is_own(kind.__module__):
            return "instance", [kind, dict(attributes), _slots(value)]
        if "__wrapped__" in attributes:
            return "wrapper", [attributes["__wrapped__"], attributes.get("registry")]
        if kind is FunctionType:
            return value.__qualname__, []
        # A library's object may hold a query or a template, but also the state of a connection.
        public = {name: it for name, it in attributes.items() if name.islower() and name[0] != "_"}
        texts = {name: it for name, it in public.items() if type(it) in (str, FunctionType)}
        return kind.__qualname__, [] if kind.__module__.startswith("arqonbus.") else [texts]

    def _describe_function(self, function: FunctionType) -> tuple[str, list[Any]]:
        cells = {}
        for name, cell in zip(function.__code__.co_freevars, function.__closure__ or ()):
            with suppress(ValueError):
                cells[name] = cell.cell_contents
        instructions = list(_instructions(function.__code__))
        # A text may be the name of an attribute, as in `getattr`.
        attributes = sorted({it.argval for it in instructions if type(it.argval) is str and it.argval.isidentifier()})
        lines = []
        parts: list[Any] = [function.__defaults__, function.__kwdefaults__, function.__doc__, vars(function)]
        for index, (instruction, after) in enumerate(zip(instructions, [*instructions[1:], None])):
            name, operand = instruction.opname, instruction.argval
            if instruction.opcode in dis.hasconst:
                lines.append(name)
                parts.append(None if type(operand) is CodeType else operand)
                continue
            lines.append(f"{name} {instruction.arg if instruction.opcode in JUMPS else operand}")
            scope = cells if name == "LOAD_DEREF" else function.__globals__ if name == "LOAD_GLOBAL" else {}
            if name == "IMPORT_NAME":
                # Two instructions earlier, the level of a relative import is loaded.
                parts += self._imported("." * instructions[index - 2].argval + operand, function, attributes)
            elif scope and operand in scope:
                value = scope[operand]
                parts += [value, *self._attributes(value, attributes), *_setting(value, after)]
        if "import_module" in attributes:
            names = [it.argval for it in instructions if it.opcode in dis.hasconst and type(it.argval) is str]
            parts += [part for name in names for part in self._imported(name, function, attributes)]
        if "__subclasses__" in attributes:
            parts += [type.__subclasses__(part) for part in parts if issubclass(type(part), type)]
        return ";".join(lines), parts

    def _attributes(self, module: object, names: list[str]) -> list[Any]:
        """Those that a function may read of one of the project's modules, or of its submodules."""
        found, modules = [], [module]
        for current in modules:
            if type(current) is ModuleType and self._is_own(current.__name__):
                values = [vars(current)[name] for name in names if name in vars(current)]
                found += [it for it in values if type(it) is not ModuleType]
                modules += [it for it in values if type(it) is ModuleType and it not in modules]
        return found

    def _imported(self, name: str, function: FunctionType, attributes: list[str]) -> list[Any]:
        """What a function reads of a module that it imports itself."""
        with suppress(Exception):
            name = importlib.util.resolve_name(name, function.__globals__.get("__package__"))
            top = name.partition(".")[0]
            spec = importlib.util.find_spec(top)
            paths = [*(spec.submodule_search_locations or [str(spec.origin)])] if spec else []
            if top != "arqonbus" and (top == self._package or not any(map(_is_installed, paths))):
                return self._attributes(__import__(name, fromlist=attributes), attributes)
        return []


@functools.cache
def _is_installed(path: str) -> bool:
    return path.startswith(STANDARD_LIBRARY) or not {"site-packages", "dist-packages"}.isdisjoint(PurePath(path).parts)


def _instructions(code: CodeType) -> Iterator[dis.Instruction]:
    """Including those of its lambdas, comprehensions and inner functions."""
    yield from (it for it in dis.get_instructions(code) if it.opname not in ("NOP", "EXTENDED_ARG"))
    for constant in code.co_consts:
        if type(constant) is CodeType:
            yield from _instructions(constant)


def _setting(owner: object, instruction: dis.Instruction | None) -> list[Any]:
    """The constant that an instruction reads of a lazy object, such as Django's `settings.MODEL`."""
    name = instruction.argval if instruction and instruction.opname == "LOAD_ATTR" else ""
    if name.isupper() and type(owner) is not ModuleType:
        with suppress(Exception):
            return [getattr(owner, name)]
    return []


def _annotated_types(owner: object) -> Iterator[object]:
    """The classes of a function's arguments and result, or of a class's fields. Their methods may be called."""
    pending = []
    with suppress(Exception):
        pending = list(get_type_hints(owner).values())
    for hint in pending:
        pending += get_args(hint)
        if type(hint) is not GenericAlias and isinstance(hint, type):
            yield hint


def _slots(value: object) -> dict[str, object]:
    members = (it for kind in type(value).__mro__ for it in vars(kind).values() if type(it) is MemberDescriptorType)
    return {member.__name__: getattr(value, member.__name__, None) for member in members}


def _members(kind: type) -> Iterator[object]:
    """The methods and constants of a class."""
    for name, member in vars(kind).items():
        if type(member) in (staticmethod, classmethod):
            yield name, member.__func__
        elif type(member) is property:
            yield name, member.fget
        elif type(member) is functools.cached_property:
            yield name, member.func
        elif name == "__pydantic_fields__":
            yield {field: (it.default, it.description) for field, it in member.items()}
        elif type(member) is FunctionType or not name.endswith("_"):
            yield name, member
