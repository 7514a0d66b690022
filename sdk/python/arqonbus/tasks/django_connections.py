"""Treats Django's connections in a call as Django does in a request, so that a broken one is not used again."""

from __future__ import annotations

import os
import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import suppress
from importlib import import_module


def is_set_up() -> bool:
    conf = sys.modules.get("django.conf")
    return conf is not None and (conf.settings.configured or "DJANGO_SETTINGS_MODULE" in os.environ)


def around_call(_job: object) -> Iterator[None]:
    """A thread keeps its connections for `CONN_MAX_AGE`."""
    _close("close_if_unusable_or_obsolete")
    try:
        yield
    finally:
        _close("close_if_unusable_or_obsolete")
        import_module("django.core.cache").close_caches()


async def around_async_call(_job: object) -> AsyncIterator[None]:
    """As under ASGI, `sync_to_async` gets a thread for this call, or it would close the connection of another."""
    sync = import_module("asgiref.sync")

    def close_all() -> None:
        _close("close")
        import_module("django.core.cache").close_caches()

    async with sync.ThreadSensitiveContext():
        try:
            yield
        finally:
            await sync.sync_to_async(close_all)()


def _close(method: str) -> None:
    db = import_module("django.db")
    for connection in db.connections.all(initialized_only=True):
        # Django drops the connection anyway, and a job that has done its work must not fail.
        with suppress(db.Error):
            getattr(connection, method)()
