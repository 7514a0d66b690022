"""Runs administrative operations against the cluster of a client."""

from __future__ import annotations

import json
import os
from collections.abc import Callable
from pathlib import Path
from typing import Any

from .. import _core
from ..errors import Invalid
from ..runtime.connection import Connection, logger, target_of
from ..runtime.effects import require_effects

TICK_SECONDS = 0.25
READS = {"list_circuits", "describe_circuit", "replay_status", "diff", "canary", "live_workers", "list_topics"}
"""The operations that a replayed job may run."""


class Admin:
    """Runs operations with a client's servers, token and CA certificate."""

    def __init__(self, connection: Connection, control: str | None) -> None:
        self._connection, self._control = connection, control

    def run(
        self,
        operation: str,
        *,
        tick: Callable[[], None] = lambda: None,
        scorer: Callable[[str], float | str | None] | None = None,
        **arguments: object,
    ) -> Any:
        """Returns the result, and logs warnings. `tick` is called meanwhile, and any exception ends the operation."""
        if operation not in READS and not arguments.get("dry_run"):
            require_effects("change circuits or replays")
        if wrong := [value for value in arguments.values() if isinstance(value, str) and "\0" in value]:
            raise Invalid(f"names and options must be text without NUL characters, not {wrong[0]!r}", "INVALID")
        request = json.dumps({operation: arguments}, default=_integer)
        call = _core.AdminCall(self._connection.core, self._target(), request)
        while True:
            try:
                if (result := call.wait(TICK_SECONDS)) is not None:
                    return json.loads(result)
            finally:
                for warning in call.take_warnings():
                    logger.warning("%s", warning)
            if scorer is not None:
                call.score(scorer)
            tick()

    def _target(self) -> dict[str, object]:
        if self._connection.target is None:
            raise Invalid("the client's servers are unknown: create it with connect()", "INVALID", field="bus")
        (servers, token), ca, control = self._connection.target, self._connection.ca, self._control
        if control is None and servers == target_of(None, "")[0]:
            # The variable belongs to the cluster that the environment names.
            control = os.environ.get("ARQON_CONTROL") or None
        if not isinstance(token, str):
            token = token() if callable(token) else _read("token", token).decode(errors="replace")
        if ca is not None and not isinstance(ca, bytes):
            ca = _read("ca", ca)
        return {"servers": servers, "control": control, "token": token, "ca": ca}


def _read(field: str, file: str | os.PathLike[str]) -> bytes:
    try:
        return Path(file).read_bytes()
    except OSError as problem:
        raise Invalid(f"{field}: {problem}", "INVALID", field=field) from None


def _integer(value: Any) -> int:
    """Converts an integer of another library, such as NumPy."""
    if not hasattr(value, "__index__"):
        raise Invalid(f"names and options must be text or numbers, not {value!r}", "INVALID")
    return int(value)
