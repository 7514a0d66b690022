"""Circuits (declarative pipelines). See docs/guides/python-replays.md."""

from __future__ import annotations

import builtins
import json
import os
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Literal

from ._cli import Cli
from .errors import Invalid

if TYPE_CHECKING:
    from .client import BusClient


class Circuits:
    """Manages the circuits of a client's tenant. Needs the `arqon` binary.

    Methods return what `arqon circuit` prints with `--json`. `control` is the address of the nodes' control plane, if
    it is not their port plus 5 or if the client is connected to a Shield.
    """

    def __init__(self, bus: BusClient, *, control: str | None = None) -> None:
        self._cli = Cli(bus._connection, control)

    def apply(
        self, manifest: Mapping[str, Any] | str | os.PathLike[str], *, dry_run: bool = False
    ) -> builtins.list[dict[str, Any]]:
        """Creates or updates circuits, and returns the changes to each. If one is invalid, none is applied.

        `manifest` is a dict, YAML text or a path. A string is a path if it is one line that ends in `.yaml`, `.yml`
        or `.json`. `dry_run` only validates.
        """
        file, text = "-", ""
        if isinstance(manifest, Mapping):
            try:
                text = json.dumps(dict(manifest), ensure_ascii=False, allow_nan=False, indent=2)
            except (TypeError, ValueError) as problem:
                raise Invalid(f"manifest: {problem}", "INVALID", field="manifest") from None
        elif isinstance(manifest, str) and ("\n" in manifest or not manifest.endswith((".yaml", ".yml", ".json"))):
            text = manifest
        else:
            file = os.path.abspath(manifest)
        options = {"file": file, "dry-run": bool(dry_run), "json": True}
        with self._cli.run("circuit apply", [], options, input=text.encode()) as output:
            return list(output.documents)

    def list(self) -> builtins.list[dict[str, Any]]:
        """Returns each circuit's name (`circuit`), `revision`, `edges` and `paused` edges."""
        return list(self._cli.one("circuit list")["circuits"])

    def describe(self, name: str) -> dict[str, Any]:
        """Returns a circuit with the `state`, `lag` and `problems` of each of its `edges` (steps)."""
        return self._cli.one("circuit describe", name)

    def pause(self, name: str, edge: str | None = None) -> dict[str, Any]:
        """Pauses a circuit or one edge. Events that arrive meanwhile are processed after `resume`."""
        return self._cli.one("circuit pause", name, *([] if edge is None else [edge]))

    def resume(
        self, name: str, edge: str | None = None, *, start: Literal["cursor", "earliest", "latest"] = "cursor"
    ) -> dict[str, Any]:
        """Resumes a circuit or one edge. Paused edges continue at their offset, and stopped edges at `start`."""
        return self._cli.one("circuit resume", name, *([] if edge is None else [edge]), options={"from": start})

    def delete(self, name: str) -> None:
        """Deletes a circuit with its revisions and offsets. Its topics and their events are kept."""
        self._cli.one("circuit delete", name, options={"yes": True})
