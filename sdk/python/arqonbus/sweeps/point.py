"""One point of a sweep, and its row in the table."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, TypeVar, overload

from .. import _core
from ..errors import BusError
from ..values import codec

T = TypeVar("T")


@dataclass
class SweepPoint:
    """One parameter set and the outcome of its job."""

    number: int
    """The index of the parameter set, starting at 0."""
    parameters: Mapping[str, Any]
    """For a dataclass or model, its fields."""
    result: _core.Event | None
    """The result event, even if the job failed."""
    error: BusError | None
    """`JobFailed`, `NoResult`, or `Invalid` if the parameters could not be submitted."""

    @property
    def operator_version(self) -> str | None:
        """The version of the operator that produced the result."""
        return None if self.result is None else self.result.operator_version

    @overload
    def json(self, /, *, raw: bool = False) -> Any: ...
    @overload
    def json(self, kind: type[T], /, *, raw: bool = False) -> T: ...

    def json(self, kind: Any = None, /, *, raw: bool = False) -> Any:
        """Returns the result parsed as JSON, or into the type `kind`. Raises the job's error if it failed."""
        if self.error is not None:
            raise self.error
        return None if self.result is None else self.result.json(kind, raw=raw)

    def row(self, read: Callable[[_core.Event], Any] = codec.value_of) -> dict[str, Any]:
        """Returns the parameters, the result's fields and `error` as one dict. `read` decodes the result.

        A result field with the same name as a parameter gets the prefix `result_`.
        """
        fields: dict[str, Any] = {"error": None if self.error is None else str(self.error)}
        if self.result is not None and self.error is None:
            result = read(self.result)
            result = codec.fields_of(result) if codec.is_record(result) else result
            members = result if isinstance(result, dict) else {"result": result}
            if members.get("error") is not None:
                # It is a value here, such as the error of a fit. The column `error` says whether the job failed.
                members["result_error"] = members.pop("error")
            fields = members | fields
        if len(row := {**self.parameters, **fields}) == len(self.parameters) + len(fields):
            return row
        names = {name: f"result_{name}" if name in self.parameters else name for name in fields}
        return {**self.parameters, **{names[name]: value for name, value in fields.items()}}
