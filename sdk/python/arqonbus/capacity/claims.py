"""Decides which calls may run, from the claims of all processes in the order of their arrival."""

from __future__ import annotations

import math
import re
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from collections.abc import Set as AbstractSet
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

Resource = tuple[str, str]
"""`gpu` and a physical device, or another amount and its scope."""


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
    """One that waits may have several, separated by commas."""
    uses: dict[str, int]
    limits: dict[str, int]
    """What is offered of each of `uses`."""
    short_seconds: float
    """If the task's calls are short: how long one is expected to take at most. Otherwise 0."""
    is_tentative: bool = False
    """Its queue may be empty, so it reserves nothing."""
    seen_at: float = math.inf
    """While it waits: when its process last looked at it."""
    granted_at: float | None = None
    devices: list[int] = field(default_factory=list)
    """Indexes of `gpus`, and so of CUDA in its process."""
    lacks: list[str] = field(default_factory=list)
    is_next: bool = False
    """It waits only for calls that are about to end."""
    awaits: str = ""
    """The queue of a job for which the running call has long been waiting."""
    is_cached: bool = False
    """Its call has ended, but its process may still have the memory."""
    arrived_at: float = 0.0
    gpus: list[str] = field(default_factory=list)
    """As in its worker's `Capacity`. The pool sets this, `scope` and `arrived_at`."""
    scope: str = ""

    @property
    def topics(self) -> list[str]:
        return self.topic.split(",")

    @property
    def slot(self) -> str | None:
        return next((name for name in self.uses if name.startswith(f"{CONCURRENCY}/")), None)

    def is_frozen(self, now: float) -> bool:
        return self.granted_at is None and self.seen_at + FROZEN_SECONDS < now

    def resources(self, *names: str) -> set[Resource]:
        """What it competes for with these amounts, or with all that it uses."""
        names = names or tuple(self.uses)
        devices = {(GPU, device) for device in self.gpus} if GPU in names else set()
        return devices | {(name, self.scope) for name in names if name != GPU}

    def shortages(self, held: Sequence[Claim], reserved: AbstractSet[Resource] = frozenset()) -> list[str]:
        return [name for name in self.uses if not self._fits(name, held, reserved)]

    def _fits(self, name: str, held: Sequence[Claim], reserved: AbstractSet[Resource]) -> bool:
        if name == GPU:
            return len(self.free_devices(held, reserved)) * UNIT >= self.uses[GPU]
        used = sum(other.uses.get(name, 0) for other in held if other.scope == self.scope)
        return (name, self.scope) not in reserved and self.uses[name] + used <= self.limits[name]

    def free_devices(self, held: Iterable[Claim], reserved: AbstractSet[Resource]) -> list[int]:
        """As many as it needs, if there are. The least used come first."""
        loads = _loads(held)
        free = [
            index
            for index, device in enumerate(self.gpus)
            if loads[device] + min(self.uses[GPU], UNIT) <= UNIT and (GPU, device) not in reserved
        ]
        return sorted(sorted(free, key=lambda index: loads[self.gpus[index]])[: math.ceil(self.uses[GPU] / UNIT)])

    def collides(self, held: Sequence[Claim]) -> bool:
        """Whether the granted claims, which include this one, overbook something that it uses."""
        loads = _loads(held)
        others = [other for other in held if other is not self]
        return any(loads[self.gpus[index]] > UNIT for index in self.devices) or not all(
            self._fits(name, others, frozenset()) for name in self.uses if name != GPU
        )


def _loads(held: Iterable[Claim]) -> Counter[str]:
    """How much of each physical device is in use."""
    loads: Counter[str] = Counter()
    for claim in held:
        for index in claim.devices:
            loads[claim.gpus[index]] += min(claim.uses[GPU], UNIT)
    return loads


def assign(claims: Sequence[Claim], now: float) -> None:
    """Grants what fits. A claim that waits reserves what it needs, so that later and smaller ones cannot starve it."""
    held = [claim for claim in claims if claim.granted_at is not None]
    waiting = [claim for claim in claims if claim.granted_at is None and not claim.is_frozen(now)]
    reserved: set[Resource] = set()
    kept_slots: set[str] = set()
    for claim in sorted(waiting, key=lambda claim: (claim.arrived_at, claim.member)):
        claim.lacks = sorted(claim.shortages(held, reserved))
        if not claim.lacks:
            claim.granted_at = now
            claim.devices = claim.free_devices(held, reserved) if GPU in claim.uses else []
            held.append(claim)
            continue
        if claim.is_tentative:
            continue
        lasting = [other for other in held if other.granted_at is None or other.granted_at + other.short_seconds <= now]
        claim.is_next = not claim.shortages(lasting, reserved)
        slot = claim.slot
        slots = set() if slot is None else claim.resources(slot)
        if slot in claim.lacks:
            # Until its worker has a slot, other workers may use the rest.
            reserved |= slots
            continue
        reserved |= claim.resources() - slots
        if slot is not None and slot not in kept_slots:
            # One waiting call of each worker keeps a slot, or it might never find both free at once.
            kept_slots.add(slot)
            held.append(replace(claim, uses={slot: UNIT}))
