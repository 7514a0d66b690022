"""Circuits, which derive topics from topics. See docs/guides/python-replays.md."""

from __future__ import annotations

import builtins
import json
import os
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Literal

from .admin.operations import Admin
from .errors import Invalid
from .runtime.effects import has_effects

if TYPE_CHECKING:
    from .bus.sync import BusClient


class Circuits:
    """Manages the circuits of a client's tenant.

    Methods return what `arqon circuit` prints with `--json`. `control` is the address of the nodes' control plane, if
    it is not their port plus 5 or if the client is connected to a Shield.
    """

    def __init__(self, bus: BusClient, *, control: str | None = None) -> None:
        self._admin = Admin(bus._connection, control)

    def apply(
        self,
        manifest: Mapping[str, Any] | str | os.PathLike[str],
        *,
        dry_run: bool = False,
        refire: bool = False,
        confirm: bool = False,
    ) -> builtins.list[dict[str, Any]]:
        """Creates or updates circuits, and returns the changes to each. If one is invalid, none is applied.

        `manifest` is a dict, YAML text or a path. A string is a path if it is one line that ends in `.yaml`, `.yml`
        or `.json`. `dry_run` only validates. `refire` lets edges send past events to an exclusive queue, although
        their jobs may have fired. `confirm` accepts that an edge drops its backlog or repeats events.
        """
        file, text = None, ""
        if isinstance(manifest, Mapping):
            try:
                text = json.dumps(dict(manifest), ensure_ascii=False, allow_nan=False, indent=2)
            except (TypeError, ValueError) as problem:
                raise Invalid(f"manifest: {problem}", "INVALID", field="manifest") from None
        elif isinstance(manifest, str) and ("\n" in manifest or not manifest.endswith((".yaml", ".yml", ".json"))):
            text = manifest
        else:
            file = os.path.abspath(manifest)
        if not dry_run and not has_effects():
            plans = self.apply(manifest, dry_run=True)
            if all(plan["revision_before"] is not None and not plan["changes"] for plan in plans):
                return plans
        flags: dict[str, Any] = {"dry_run": bool(dry_run), "refire": bool(refire), "confirm": bool(confirm)}
        return list(self._admin.run("apply_circuits", file=file, text=text, **flags))

    def list(self) -> builtins.list[dict[str, Any]]:
        """Returns each circuit's name (`circuit`), `revision`, `edges` and `paused` edges."""
        return list(self._admin.run("list_circuits")["circuits"])

    def describe(self, name: str) -> dict[str, Any]:
        """Returns a circuit with the `state`, `lag` and `problems` of each of its `edges`."""
        return dict(self._admin.run("describe_circuit", name=name))

    def pause(self, name: str, edge: str | None = None) -> dict[str, Any]:
        """Pauses a circuit or one edge. Events that arrive meanwhile are processed after `resume`."""
        return dict(self._admin.run("pause_circuit", name=name, edge=edge or ""))

    def resume(
        self,
        name: str,
        edge: str | None = None,
        *,
        start: Literal["cursor", "earliest", "latest"] = "cursor",
        refire: bool = False,
    ) -> dict[str, Any]:
        """Resumes a circuit or one edge. Paused edges continue at their offset, and stopped edges at `start`."""
        return dict(self._admin.run("resume_circuit", name=name, edge=edge or "", start=start, refire=bool(refire)))

    def delete(self, name: str) -> None:
        """Deletes a circuit with its revisions and offsets. Its topics and their events are kept."""
        self._admin.run("delete_circuit", name=name)
