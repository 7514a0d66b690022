"""Records which code has set a schedule, so that later code can tell that it has dropped the task."""

from __future__ import annotations

import sys
from collections.abc import Iterable
from hashlib import sha256
from typing import TYPE_CHECKING, Any, TypedDict

if TYPE_CHECKING:
    from .app import App
    from .task import Task

TASK_COUNT_MAX = 40
"""For each list of an origin, since the record of a queue has at most 2 KiB."""


class ScheduleOrigin(TypedDict):
    """An app without a name is known only by its tasks. All names are digests."""

    module: str
    same_module: list[str]
    """The other tasks that the module defines."""
    other_modules: list[str]


def origin_of(task: Task[..., Any, Any]) -> ScheduleOrigin:
    module = task.function.__module__
    others = [it for it in task.app.tasks.values() if it.name != task.name]
    return {
        "module": _digest(str(module)),
        "same_module": _digests(it.name for it in others if it.function.__module__ == module)[:TASK_COUNT_MAX],
        "other_modules": _digests(it.name for it in others if it.function.__module__ != module)[:TASK_COUNT_MAX],
    }


def would_define(app: App, origin: ScheduleOrigin) -> bool:
    """Whether `app` would have the task with this origin, had its code not dropped it.

    A module's name is not enough, since many apps have a `tasks.py`. Nor is a shared task, since workers may import
    different parts of an app.
    """
    own = set(_digests(list(app.tasks)))
    is_imported = origin["module"] in _digests(sys.modules.copy().keys() - {"__main__"})
    return not own.isdisjoint(origin["same_module"]) or (is_imported and not own.isdisjoint(origin["other_modules"]))


def _digest(name: str) -> str:
    return sha256(name.encode()).hexdigest()[:12]


def _digests(names: Iterable[str]) -> list[str]:
    return sorted(map(_digest, names))
