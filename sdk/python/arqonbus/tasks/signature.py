"""A task's arguments and result as JSON. A value that would not arrive as it was sent is refused."""

from __future__ import annotations

import inspect
import json
import math
from collections.abc import (
    AsyncGenerator,
    AsyncIterable,
    AsyncIterator,
    Callable,
    Generator,
    Iterable,
    Iterator,
    Mapping,
    Sequence,
)
from contextlib import suppress
from datetime import date
from functools import partial
from hashlib import sha256
from inspect import Parameter
from typing import Any, NoReturn, Union, cast, get_args, get_type_hints

from .. import _core
from ..errors import Invalid
from ..runtime.locks import cached_property
from ..values import arrays, codec, packing, tables
from ..values.equality import check_equal
from ..values.event import new_event
from ..values.hints import is_subclass, origin_of, unaliased, union_members
from ..values.tags import TaggedPayload
from ..values.typed import ObjectReader, Reader, object_type
from .calls import Call

Arguments = dict[str, Any]
"""By parameter name. `*args` is one list, and `**kwargs` are spread."""

SORTED_JSON = json.JSONEncoder(ensure_ascii=False, separators=(",", ":"), sort_keys=True)
CAPITAL_N, CAPITAL_I = b"NI"
ITERATOR_TYPES = (Iterator, Generator, AsyncIterator, AsyncGenerator)
GENERATOR_TYPES = (*ITERATOR_TYPES, Iterable, AsyncIterable)


class Signature:
    """The types of one job. A batched function has a list of each."""

    def __init__(self, name: str, function: Callable[..., Any], is_batched: bool) -> None:
        self._name, self._signature, self._is_batched = name, inspect.signature(function), is_batched
        try:
            hints = get_type_hints(function, include_extras=True)
        except NameError as problem:
            message = f"cannot resolve the annotations of {name}: {problem}; import or define it at module level"
            raise Invalid(message, "INVALID", field=name) from None
        if is_batched:
            hints = {field: _element(f"{name}: {field}", hint) for field, hint in hints.items()}
        every = self._signature.parameters.values()
        self._parameters = {it.name: it for it in every if it.kind is not Parameter.VAR_KEYWORD}
        self._keywords = next((it.name for it in every if it.kind is Parameter.VAR_KEYWORD), None)
        self._variadic = next((it.name for it in every if it.kind is Parameter.VAR_POSITIONAL), None)
        self._has_positional = any(it.kind in (it.POSITIONAL_ONLY, it.VAR_POSITIONAL) for it in every)
        self._positional = [it.name for it in every if it.kind in (it.POSITIONAL_ONLY, it.POSITIONAL_OR_KEYWORD)]
        self.names = list(self._parameters)
        self._known = frozenset(self.names)
        self._first = next((name for name in self.names[:1] if name != self._variadic), None)
        if is_batched and (self._keywords or self._variadic or not self.names):
            raise Invalid(f"{name} is batched, so it needs named parameters only", "INVALID", field="batch_size")
        self._required = [
            it.name for it in self._parameters.values() if it.default is it.empty and it.name != self._variadic
        ]
        self.defaults = {it.name: it.default for it in self._parameters.values() if it.default is not it.empty}
        kinds = {field: hints.get(field, Any) for field in self.names}
        self.is_first_untyped = next(iter(kinds.values()), None) in (Any, list, list[Any])
        if self._variadic:
            kinds[self._variadic] = list.__class_getitem__(kinds[self._variadic])
        self._kinds = kinds
        self._arguments = ObjectReader(object_type(name, kinds, ()))
        self._others_kind = dict.__class_getitem__((str, hints.get(self._keywords or "", Any)))
        self._others = Reader(self._others_kind, "")
        returned = unaliased(hints.get("return", Any))
        self.is_generator = is_generator(function) or origin_of(returned) in ITERATOR_TYPES
        is_stream = self.is_generator and origin_of(returned) in GENERATOR_TYPES
        self._item_kind = next(iter(get_args(returned)), Any) if is_stream else Any
        self._result_kind = list.__class_getitem__(self._item_kind) if is_stream else _final(hints.get("return", Any))
        self._result = Reader(self._result_kind, "result")
        self.is_void = hints.get("return") is type(None)

    # Arguments

    def bind(self, positional: Sequence[Any], keywords: Mapping[str, Any]) -> Arguments:
        if len(positional) == 1 and not keywords and self._first:
            return {self._first: positional[0]}
        if not keywords and len(positional) <= len(self._positional):
            return dict(zip(self._positional, positional))
        self._check_known(keywords)
        try:
            arguments = dict(self._signature.bind_partial(*positional, **keywords).arguments)
        except TypeError as problem:
            raise Invalid(f"{self._name}: {problem}", "INVALID", field="arguments") from None
        others: Arguments = arguments.pop(self._keywords or "", {})
        return arguments | others

    def bind_item(self, item: Any) -> Arguments:
        """The arguments for an item of `map`: a dict of them, a tuple of them, or the first one."""
        if self._first and type(item) is not dict and type(item) in codec.JSON_TYPES:
            return {self._first: item}
        if isinstance(item, Mapping):
            is_only = len(self.names) == 1 and not self._keywords
            if list(item) == self.names if is_only else not self.names or item.keys() & self.names:
                return self.bind_row(item)
        elif (
            isinstance(item, tuple)
            and len(self.names) > 1
            and set(fields := getattr(item, "_fields", ())) & set(self.names)
        ):
            # `DataFrame.itertuples` adds the index.
            return self.bind_row({name: cell for name, cell in zip(fields, item) if name != "Index"})
        elif isinstance(item, tuple) and (len(self._required) > 1 or self._variadic):
            return self.bind(item, {})
        return self.bind((item,), {})

    def bind_row(self, row: Mapping[str, Any]) -> Arguments:
        """Converts the cells of a table, whose integers may have become floats or text."""
        arguments = {}
        for name, cell in row.items():
            if name not in self._parameters:
                arguments[name] = cell
            elif tables.is_blank(cell) or (isinstance(cell, str) and not cell):
                arguments |= self._blank(name, cell)
            else:
                arguments |= self._cell(name, cell)
        return arguments

    def _cell(self, name: str, cell: Any) -> Arguments:
        # pandas reads dates as timestamps.
        if isinstance(cell, arrays.class_of("pandas", "Timestamp")) and cell == cell.normalize():
            with suppress(Invalid):
                if type(day := self._arguments.convert({name: cell.date().isoformat()})[name]) is date:
                    return {name: day}
        return self._arguments.convert({name: cell}) if type(cell) in (str, float) else {name: cell}

    def _blank(self, name: str, cell: Any) -> Arguments:
        """The first that the parameter allows: the cell, `None`, NaN, its default or the empty text."""
        is_required = name in self._required
        for value in [None if tables.is_missing(cell) else cell, None, math.nan] + [""] * is_required:
            with suppress(Invalid):
                # `Path("")` is no blank.
                if isinstance(converted := self._arguments.convert({name: value})[name], type(value)):
                    return {name: converted}
        if is_required:
            raise Invalid(f"{name} is blank; give the parameter a default, or allow None", "INVALID", field=name)
        return {}

    def encode(self, arguments: Arguments, joined: str | None = None) -> packing.Content:
        """The payload of a job. The parameter `joined` gets its value later."""
        if arguments.keys() != self._known:
            self._check_known(arguments)
            self.check_complete(arguments if joined is None else arguments | {joined: None})
        # The members of a union may differ only in their unset fields.
        try:
            return self._encode(arguments, "sparse")
        except Invalid:
            pass
        return _escaped_if_needed(partial(self._encode, arguments))

    def encode_exactly(self, arguments: Arguments) -> bytes:
        """Like `encode`, with all fields of models. The text then does not depend on how a value was built."""
        self.check_complete(arguments)
        return packing.json_of(_escaped_if_needed(partial(self._encode, arguments)))

    def _encode(self, arguments: Arguments, form: codec.Form) -> packing.Content:
        parts: list[Any] = []
        text = codec.dumps(arguments, form=form, root="", parts=parts)
        self._check(arguments, text, parts and packing.copies(parts))
        return packing.join(text, parts)

    def _check(self, arguments: Arguments, text: bytes, parts: Sequence[Any]) -> None:
        try:
            received = self._arguments.read(text, parts)
            if self._keywords:
                received = self._with_others(received, text, parts)
        except (TypeError, AttributeError) as problem:
            names = ", ".join(arguments)
            raise Invalid(
                f"{names}: a validator does not accept its own output: {problem}", "INVALID", field=names
            ) from problem
        check_equal(arguments, received, "")

    def read(self, payload: packing.Content) -> Arguments:
        """Parses and validates a job's JSON in one pass. Raises `Invalid`. A join lacks its first argument."""
        try:
            # pydantic accepts these, and JSON has a tag for them.
            if isinstance(payload, bytes) and (
                (CAPITAL_N in payload and b"NaN" in payload) or (CAPITAL_I in payload and b"Infinity" in payload)
            ):
                json.loads(payload, parse_constant=_reject_constant)
            arguments: Arguments = self._arguments.read(payload)
        except Invalid as problem:
            if problem.field:
                raise
            raise Invalid("the job's payload is not a JSON object", "INVALID", field="payload") from None
        except (ValueError, RecursionError) as problem:
            raise Invalid(f"the job's payload is not JSON: {problem}", "INVALID", field="payload") from None
        return arguments if self._known.issuperset(arguments) else self._with_others(arguments, payload)

    def read_values(self, values: Mapping[str, Any]) -> Arguments:
        """Validates arguments that did not come as JSON: an array, or joined results, which may be plain text."""
        return self._with_others(self._arguments.read_parsed(values, is_strict=False), None)

    def _with_others(self, read: Arguments, payload: packing.Content | None, parts: Sequence[Any] = ()) -> Arguments:
        """Validates the fields that no parameter names, as `**kwargs`."""
        arguments = {name: value for name, value in read.items() if name in self._known}
        others = {name: value for name, value in read.items() if name not in self._known}
        if not self._keywords:
            # Any job may have this field.
            others.pop("job_id", None)
            self._check_known(others)
            return arguments
        if others and payload is not None and (not isinstance(payload, bytes) or codec.has_tags(payload)):
            tagged = TaggedPayload(payload, self._others_kind, parts).value
            others = {name: tagged[name] for name in others}
        return arguments | cast(Arguments, self._others.read_parsed(others))

    def canonical(self, payload: packing.Content) -> bytes:
        """The same bytes for all payloads of one call, whatever the order of its dicts and the defaults it spells out."""
        texts = self._texts(payload)
        names = [name for name in self.names if name in texts] + sorted(texts.keys() - self._known)
        return f"{{{','.join(texts[name] for name in names if texts[name] != self._defaults.get(name))}}}".encode()

    def _texts(self, payload: packing.Content) -> dict[str, str]:
        """Each argument as `"name":value`, with sorted keys."""
        arguments = self.read(payload)
        # What a type cannot write without loss, such as a secret, is compared as it was sent.
        with suppress(Invalid):
            payload = self._encode(arguments, "sparse")
        return {
            name: SORTED_JSON.encode({name: value})[1:-1]
            for name, value in json.loads(packing.json_of(payload)).items()
        }

    @cached_property
    def _defaults(self) -> dict[str, str]:
        """The `_texts` of the defaults that a caller could send."""
        texts: dict[str, str] = {}
        for name, parameter in self._parameters.items():
            if parameter.default is not parameter.empty:
                default = self.columns([{}])[name][0] if self._is_batched else parameter.default
                with suppress(Invalid):
                    texts |= self._texts(self._encode({name: default}, "sparse"))
        return texts

    def _check_known(self, arguments: Mapping[str, Any]) -> None:
        if not self._keywords and not self._known.issuperset(arguments):
            name = next(name for name in arguments if name not in self._known)
            message = f"{name} is not a parameter of {self._name}({', '.join(self.names)})"
            raise Invalid(message, "INVALID", field=str(name))

    def check_complete(self, arguments: Arguments) -> None:
        for name in self._required:
            if name not in arguments:
                raise Invalid(f"{name} is missing, and {self._name} requires it", "INVALID", field=name)

    def json_schema(self, is_joined: bool) -> dict[str, Any]:
        """The schema of what `encode` writes."""
        from ..values.json_schema import json_schema

        # `**kwargs` is generated as a field, so that it shares the definitions of the others.
        others = {"**": get_args(self._others_kind)[1]} if self._keywords else {}
        required = set(self._required) - set(self.names[:1] if is_joined else ())
        schema = json_schema(object_type(self._name, self._kinds | others, required))
        schema["additionalProperties"] = schema["properties"].pop("**", False)
        if not self._keywords:
            schema["properties"].setdefault("job_id", {})
        return schema

    def parameter_digests(self) -> list[str]:
        """Of each parameter's name and type, with `!` after a required one. A release compares them between versions."""
        kinds = self._kinds | ({"**": self._others_kind} if self._keywords else {})
        digests = []
        for index, (name, kind) in enumerate(kinds.items()):
            # Only the first position matters, because that parameter gets the results of a join.
            text = SORTED_JSON.encode([name, index == 0, _shape(kind)])
            digests.append(sha256(text.encode()).hexdigest()[:8] + "!" * (name in self._required))
        return digests

    def columns(self, batch: Sequence[Arguments]) -> Arguments:
        """The arguments of a batched function. A default is written for a batch of one, such as `(2,)`."""
        defaults = {name: it.default for name, it in self._parameters.items()}
        defaults |= {name: it[0] for name, it in defaults.items() if isinstance(it, list | tuple) and len(it) == 1}
        return {name: [job.get(name, default) for job in batch] for name, default in defaults.items()}

    def call(self, function: Callable[..., Any], arguments: Arguments) -> Any:
        if not self._has_positional:
            return function(**arguments)
        bound = self._signature.bind_partial()
        bound.arguments.update({name: arguments.pop(name) for name in self.names if name in arguments})
        bound.apply_defaults()
        return function(*bound.args, **bound.kwargs, **arguments)

    # Results

    def encode_result(self, value: Any, *, packs: bool = True) -> _core.NewEvent:
        if type(value) not in codec.JSON_TYPES and arrays.is_raw(value):
            event = new_event(value, outcome="succeeded")
            check_equal(value, self._result.convert(arrays.from_tensor(value)), "result")
            return event
        payload = _encode_value(value, self._result, "result")
        return _core.NewEvent(payload if packs else packing.json_of(payload), outcome="succeeded")

    def encode_answer(self, value: Any) -> bytes:
        return packing.json_of(_encode_value(value, Reader(self._result_kind, "answer"), "answer"))

    def encode_item(self, value: Any) -> bytes:
        return packing.json_of(_encode_value(value, self._item, "item"))

    @cached_property
    def _item(self) -> Reader:
        return Reader(self._item_kind, "item")

    def decode_item(self, payload: bytes) -> Any:
        """Its type is that of the result's elements, since the task may hand over to the generator."""
        return self._result.read(b"[%b]" % payload)[0]

    def result_schema(self) -> dict[str, Any]:
        from ..values.json_schema import json_schema

        return json_schema(self._result_kind)

    def decode_result(self, result: _core.Event) -> Any:
        if result._header(arrays.DTYPE_HEADER) is None and result._header(codec.CONTENT_HEADER) is None:
            try:
                return self._result.read(result._content)
            except (json.JSONDecodeError, UnicodeDecodeError):
                # A worker in another language may answer with plain text.
                pass
        return self._result.read_parsed(codec.value_of(result), is_strict=False)


def is_generator(function: Callable[..., Any]) -> bool:
    """Whether the function is one, or wraps one."""

    def is_one(function: Callable[..., Any]) -> bool:
        return inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function)

    return is_one(inspect.unwrap(function, stop=is_one))


def _shape(kind: Any) -> Any:
    """The schema of a type without its documentation, or else its name."""
    from ..values.json_schema import json_schema

    def undocumented(part: dict[str, Any]) -> dict[str, Any]:
        return {key: it for key, it in part.items() if key not in ("title", "description") or not isinstance(it, str)}

    try:
        return json.loads(json.dumps(json_schema(kind)), object_hook=undocumented)
    except Exception:  # noqa: BLE001 - a type that has no schema must not stop its worker
        return repr(kind)


def _encode_value(value: Any, reader: Reader, root: str) -> packing.Content:
    def encode(form: codec.Form) -> packing.Content:
        parts: list[Any] = []
        text = codec.dumps(value, form=form, root=root, parts=parts)
        check_equal(value, reader.read(text, parts and packing.copies(parts)), root)
        return packing.join(text, parts)

    return _escaped_if_needed(encode)


def _escaped_if_needed(encode: Callable[[codec.Form], packing.Content]) -> packing.Content:
    """A dict with a key such as `$bytes` keeps its plain form wherever its annotation tells it from a tag."""
    try:
        return encode("exact")
    except Invalid:
        with suppress(Invalid):
            return encode("escaped")
        raise


def _reject_constant(name: str) -> NoReturn:
    raise ValueError(f"{name} is not a valid JSON number")


def _element(field: str, kind: Any) -> Any:
    """The type of one job's part of a batch."""
    kind, is_result = unaliased(kind), field.endswith(" return")
    if origin_of(kind) in (list, Sequence):
        return next(iter(get_args(kind)), Any)
    if is_result or kind is Any:
        return Any
    raise Invalid(f"{field} must be a list, with one item for each job of the batch", "INVALID", field="batch_size")


def _final(kind: Any) -> Any:
    """The type of a result, after any handover. An exception in a batch's results fails its job."""
    members = [it for it in union_members(kind) if not is_subclass(unaliased(it), BaseException)]
    results = tuple(
        next(iter(get_args(unaliased(it))), Any) if origin_of(unaliased(it)) is Call else it for it in members
    )
    return Union[results or Any]  # noqa: UP007 - the members are known only at run time
