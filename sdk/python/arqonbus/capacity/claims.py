"""Decides which calls may run, from the claims of all processes in the order of their arrival."""

from __future__ import annotations

import math
import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace

from ..errors import Invalid

UNIT = 1_000_000
"""Amounts are integers, in millionths."""
GPU = "gpu"
"""The amount that consists of devices. A fraction must fit on one of them."""
DEVICE_COUNT_MAX = 1_024
CONCURRENCY = "concurrency"
"""A worker's slots are the amount `concurrency/WORKER`."""
FROZEN_SECONDS = 2.0
"""A process that has not looked at its waiting claim for this long is passed over."""


def amounts_of(given: Mapping[str, float], option: str) -> dict[str, int]:
    """Checks what a task uses or a worker offers."""
    if not isinstance(given, Mapping):
        raise Invalid(f"{option} is {given!r}; expected amounts such as {{'gpu': 1}}", "INVALID", field=option)
    for name, amount in given.items():
        if not (isinstance(name, str) and re.fullmatch(r"[a-z][a-z0-9_]{0,39}", name)) or name == CONCURRENCY:
            problem = f"{name!r} is no name for an amount; use up to 40 of a-z, 0-9 and _, other than {CONCURRENCY}"
        elif isinstance(amount, bool) or not (isinstance(amount, int | float) and 1 / UNIT <= amount < 1e15):
            problem = f"{name} is {amount!r}, it must be a number from 0.000001"
        elif name == GPU and (amount > DEVICE_COUNT_MAX or (amount % 1 and (amount > 1 or option != "uses"))):
            part = ", or for a call a part of one" if option == "uses" else ""
            problem = f"{name} is {amount!r}; it must be a whole number of devices up to {DEVICE_COUNT_MAX}{part}"
        else:
            continue
        raise Invalid(f"{option}: {problem}", "INVALID", field=option)
    # Rounding down lets three thirds fit.
    return {name: math.floor(amount * UNIT + 1e-3) for name, amount in given.items()}


def shown(amounts: Mapping[str, int]) -> str:
    return ", ".join(f"{name}={amount / UNIT:g}" for name, amount in amounts.items())


@dataclass
class Claim:
    """The room for one call, which it waits for or has."""

    id: str
    member: str
    topic: str
    uses: dict[str, int]
    limits: dict[str, int]
    """What is offered of each of `uses`."""
    short_seconds: float
    """If the task's calls are short: how long one is expected to take at most. Otherwise 0."""
    is_tentative: bool = False
    """Its queue may be empty, so it reserves nothing."""
    seen_at: float = math.inf
    """When its process last looked at it. Infinite once that has seen it granted."""
    granted_at: float | None = None
    devices: list[int] = field(default_factory=list)
    lacks: list[str] = field(default_factory=list)
    is_next: bool = False
    """It waits only for calls that are about to end."""
    awaits: str = ""
    """The queue of a job for which the running call has long been waiting."""

    @property
    def slot(self) -> str | None:
        return next((name for name in self.uses if name.startswith(f"{CONCURRENCY}/")), None)

    def shortages(self, held: Sequence[Claim]) -> list[str]:
        return [name for name in self.uses if not self._fits(name, held)]

    def _fits(self, name: str, held: Sequence[Claim]) -> bool:
        if name == GPU:
            return len(self.free_devices(held)) * UNIT >= self.uses[GPU]
        return self.uses[name] + sum(other.uses.get(name, 0) for other in held) <= self.limits[name]

    def free_devices(self, held: Iterable[Claim]) -> list[int]:
        """As many as it needs, if there are. The least used come first."""
        loads = dict.fromkeys(range(self.limits[GPU] // UNIT), 0)
        for other in held:
            for device in other.devices:
                loads[device] += min(other.uses[GPU], UNIT)
        free = [device for device, load in loads.items() if load + min(self.uses[GPU], UNIT) <= UNIT]
        return sorted(sorted(free, key=loads.__getitem__)[: math.ceil(self.uses[GPU] / UNIT)])


def assign(claims: Sequence[Claim], now: float) -> None:
    """Grants what fits. A claim that waits reserves what it needs, so that later and smaller ones cannot starve it."""
    for claim in claims:
        if claim.seen_at + FROZEN_SECONDS < now:
            claim.granted_at, claim.is_next = None, False
    claims = [claim for claim in claims if claim.seen_at + FROZEN_SECONDS >= now]
    held = [claim for claim in claims if claim.granted_at is not None]
    reserved: set[str] = set()
    kept_slots: set[str] = set()
    for claim in [claim for claim in claims if claim.granted_at is None]:
        is_first = reserved.isdisjoint(claim.uses)
        claim.lacks = sorted({*claim.shortages(held), *reserved.intersection(claim.uses)})
        if not claim.lacks:
            claim.granted_at = now
            claim.devices = claim.free_devices(held) if GPU in claim.uses else []
            held.append(claim)
            continue
        if claim.is_tentative:
            continue
        lasting = [other for other in held if other.granted_at is None or other.granted_at + other.short_seconds <= now]
        claim.is_next = is_first and not claim.shortages(lasting)
        if (slot := claim.slot) is not None and slot in claim.lacks:
            # Until its worker has a slot, other workers may use the rest.
            reserved.add(slot)
            continue
        reserved.update(claim.uses.keys() - {slot})
        if slot is not None and slot not in kept_slots:
            # One waiting call of each worker keeps a slot, or it might never find both free at once.
            kept_slots.add(slot)
            held.append(replace(claim, uses={slot: UNIT}))
