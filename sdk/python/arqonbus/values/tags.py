"""Tells a tagged value, such as `{"$bytes": "AP8="}`, from a user's object of the same shape, by its annotation."""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, get_args

from . import codec, hints, packing


class TaggedPayload:
    """A parsed payload. A tag is restored unless the annotation asks for an object there, and not for the tagged type."""

    def __init__(self, payload: packing.Content, kind: Any, parts: Sequence[Any] = ()) -> None:
        """For `parts`, see `codec.loads`."""
        self._fields: dict[int, tuple[Any, dict[str, Any] | None]] = {}
        self.text, self._parts = (payload, parts) if parts and isinstance(payload, bytes) else packing.split(payload)
        self._parse(kind)
        if self._parts and (self._has_own_tags or not self.tag_count):
            # The user's object must have a list or a text where the part is.
            self.text, self._parts = packing.json_of(packing.join(self.text, self._parts)), ()
            self._parse(kind)

    def _parse(self, kind: Any) -> None:
        # By the id of the restored value, which is kept so that its id is not reused.
        self._restored: dict[int, tuple[Any, dict[str, Any]]] = {}
        self._has_own_tags = False
        self.tag_count = 0
        """The restored values in `value`. If there is none, `text` is plain JSON."""
        self.value = self._resolve(json.loads(self.text, object_hook=self._restore), [kind])

    def _restore(self, members: dict[str, Any]) -> Any:
        value = codec.untagged(members, self._parts)
        if value is not members and packing.MARKER not in members:
            self._restored[id(value)] = value, members
            self.tag_count += 1
        return value

    def _resolve(self, value: Any, expected: Iterable[Any]) -> Any:
        kinds = list(hints.alternatives(expected))
        if not kinds or any(map(hints.is_any, kinds)):
            return value
        if id(value) in self._restored:
            _, members = self._restored[id(value)]
            is_expected = any(hints.origin_of(kind) is type(value) for kind in kinds)
            if is_expected or not any(self._takes_object(kind, members) for kind in kinds):
                return value
            value = dict(members)
            self.tag_count -= 1
            self._has_own_tags = True
        if isinstance(value, dict | list):
            for key, part in value.items() if isinstance(value, dict) else enumerate(value):
                if isinstance(part, dict | list) or id(part) in self._restored:
                    value[key] = self._resolve(part, self._kinds_at(kinds, key))
        return value

    def _takes_object(self, kind: Any, members: dict[str, Any]) -> bool:
        return hints.is_subclass(kind, Mapping) or not members.keys().isdisjoint(self._fields_of(kind) or ())

    def _kinds_at(self, kinds: list[Any], key: str | int) -> Iterator[Any]:
        """The annotations of a field or an element."""
        for kind in kinds:
            arguments = get_args(kind)
            if isinstance(key, str):
                if (fields := self._fields_of(kind)) is not None:
                    yield from [fields[key]] if key in fields else []
                elif hints.is_subclass(kind, Mapping):
                    yield arguments[-1] if arguments else Any
            elif hints.origin_of(kind) is tuple and arguments and ... not in arguments:
                yield from arguments[key : key + 1]
            elif hints.is_subclass(kind, Iterable) and not hints.is_subclass(kind, Mapping | str | bytes):
                yield arguments[0] if arguments else Any

    def _fields_of(self, kind: Any) -> dict[str, Any] | None:
        if id(kind) not in self._fields:
            try:
                self._fields[id(kind)] = kind, hints.fields_of(kind)
            except NameError:
                # Inside a model, pydantic also resolves local names, which are unknown here.
                self._fields[id(kind)] = kind, None
        return self._fields[id(kind)][1]
