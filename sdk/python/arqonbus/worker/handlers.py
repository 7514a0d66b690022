"""The handlers that an operator has subscribed to one topic, by schema."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from typing import Any, NamedTuple

from ..errors import Invalid
from ..runtime.connection import logger

ANY_SCHEMA = ""
"""The key of a handler without `schema=`."""
WORKER_OPTIONS = ("group", "lease", "replays", "labels", "silence", "batch_size", "linger")
"""A topic's handlers share one worker, so they must agree on these."""


class Subscribed(NamedTuple):
    """The arguments of one `subscribe`."""

    handler: Callable[[Any, Any], Any]
    options: Mapping[str, Any]


def schemas_of(options: Mapping[str, Any]) -> list[str]:
    """The names in the option `schema`, or else `ANY_SCHEMA`."""
    given = options.get("schema") or ANY_SCHEMA
    if isinstance(given, str):
        return [given]
    if isinstance(given, Collection) and all(isinstance(name, str) and name for name in given):
        return list(given)
    message = f"schema is {given!r}, it must be a name such as 'example.job.v1', or a list of names"
    raise Invalid(message, "INVALID", field="schema")


class TopicHandlers:
    """Records the calls of `subscribe` for one topic."""

    def __init__(self, topic: str) -> None:
        self._topic = topic
        self.by_schema: dict[str, Subscribed] = {}
        self.worker_options: dict[str, Any] = {}

    def add(self, new: Subscribed) -> None:
        """Warns of each handler that `new` replaces. That is no error, because a notebook runs its cells again."""
        schemas = schemas_of(new.options)
        worker_options = {name: new.options[name] for name in WORKER_OPTIONS if name in new.options}
        conflicts = [name for name in WORKER_OPTIONS if worker_options.get(name) != self.worker_options.get(name)]
        for schema, old in list(self.by_schema.items()):
            if schema in schemas and old != new:
                self._warn_replaced(schema, "give each its own schema=")
            elif schema not in schemas and conflicts:
                self._warn_replaced(schema, f"pass the same {' and '.join(conflicts)}, since they share one worker")
                del self.by_schema[schema]
        self.by_schema |= dict.fromkeys(schemas, new)
        self.worker_options = worker_options

    def _warn_replaced(self, schema: str, remedy: str) -> None:
        jobs = f"{self._topic} for {schema}" if schema else self._topic
        logger.warning("subscribe: this replaces the earlier handler of %s; to keep both, %s", jobs, remedy)
