"""What the bus reports about hardware: budgets, open pulses and operator stops.

Callers may unpack `Budget` and `StopStatus` into four values, so their other fields are attributes only.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

SpentAndLimit = tuple[float, float | None]
PulseFields = tuple[str, int, str | None, int | None, str]
BudgetFields = tuple[SpentAndLimit, SpentAndLimit, SpentAndLimit, int, list[PulseFields], str]
StopFields = tuple[list[str], list[str], float, str | None, bool, list[PulseFields], list[str]]


class Allowance(NamedTuple):
    """One unit of a budget."""

    spent: float
    """Includes the worst case of a pulse in progress."""
    limit: float | None
    """`None`: unlimited."""


class OpenPulse(NamedTuple):
    """A pulse without evidence that the hardware is off."""

    topic: str
    id: int
    """For `acknowledge_pulses`. 0 if the pulse is still in progress."""
    worker: str | None
    """The gateway that fired it. `None` for the pulses that a restore may have lost."""
    offset: int | None
    """The offset of its job."""
    reason: str


class _BudgetTuple(NamedTuple):
    runs: Allowance
    joules: Allowance
    seconds: Allowance
    unreported_pulses: int
    """Pulses that count with their worst case, because their actual cost is unknown."""


class Budget(_BudgetTuple):
    """The budget and the open pulses of an exclusive queue."""

    open_pulses: Sequence[OpenPulse] = ()
    """Oldest first."""
    silence_error: str | None = None
    """Why a silence hook has failed. No job starts until the open pulses are closed."""

    def __repr__(self) -> str:
        return _with_attributes(super().__repr__(), self)


class _StopTuple(NamedTuple):
    confirmed: list[str]
    """The operator instances that have confirmed the stop. A standby does so even if the hardware is on."""
    unconfirmed: list[str]
    """The instances whose hardware may be on, or the stop's name if they are unknown. Empty only if `silent`."""
    seconds: float
    """The time until the last confirmation."""
    not_stored: str | None
    """Why the stop may not outlast a restart of the bus. `None` if it is committed."""


class StopStatus(_StopTuple):
    """The response to `stop_operator`. Only an emergency stop lists gateways and can be `silent`."""

    silent: bool = False
    """Whether the hardware is off: the stop is committed, and the logs show that every pulse has ended."""
    open_pulses: Sequence[OpenPulse] = ()
    unchecked: Sequence[str] = ()
    """What could not be checked, and why."""

    def __repr__(self) -> str:
        return _with_attributes(super().__repr__(), self)


def _with_attributes(tuple_repr: str, value: object) -> str:
    return tuple_repr.removesuffix(")") + "".join(f", {name}={item!r}" for name, item in vars(value).items()) + ")"


def budget_of(fields: BudgetFields) -> Budget:
    runs, joules, seconds, unreported_pulses, pulses, silence_error = fields
    budget = Budget(Allowance(*runs), Allowance(*joules), Allowance(*seconds), unreported_pulses)
    budget.open_pulses, budget.silence_error = [OpenPulse(*pulse) for pulse in pulses], silence_error or None
    return budget


def stop_status_of(operator_type: str, now: bool, fields: StopFields) -> StopStatus:
    confirmed, unconfirmed, seconds, not_stored, silent, pulses, unchecked = fields
    if now and not silent:
        unconfirmed = [instance for instance in unconfirmed if instance] or [operator_type]
    status = StopStatus(confirmed, unconfirmed, seconds, not_stored)
    status.silent, status.open_pulses, status.unchecked = silent, [OpenPulse(*pulse) for pulse in pulses], unchecked
    return status
