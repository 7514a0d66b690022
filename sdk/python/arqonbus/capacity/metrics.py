"""The metrics of a worker's capacity, which its supervisor reads from the pool."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping

from .capacity import Capacity
from .claims import GPU, UNIT, Claim
from .pool import Pool


class PoolMetrics:
    def __init__(self, pool: Pool, capacity: Capacity, members: Collection[str]) -> None:
        """`members` has the worker's current processes."""
        self._pool = pool
        self._capacity = capacity
        self._members = members

    def not_ready(self) -> str:
        return ""

    def text(self) -> str:
        """In the OpenMetrics format. The names of tasks and amounts need no escaping."""
        with self._pool.claims() as claims:
            pass
        limits = self._capacity.limits
        held = [claim for claim in claims if claim.granted_at is not None]
        own = [it for it in claims if it.granted_at is None and not it.is_tentative and it.member in self._members]
        offered = {_label(name): amount / UNIT for name, amount in limits.items()}
        used = {_label(name): sum(self._used(name, claim) for claim in held) / UNIT for name in limits}
        waiting = Counter(
            f'topic="{topic}",{_label(name)}' for claim in own for topic in claim.topics for name in claim.lacks
        )
        return (
            _gauge("offered", "What the worker offers", offered)
            + _gauge("used", "What the calls of all workers of its pool use of that", used)
            + _gauge("waiting", "Processes whose next job of the topic waits for the amount", waiting)
            + "# EOF\n"
        )

    def _used(self, name: str, claim: Claim) -> int:
        """How much the claim takes of this worker's offer."""
        amount = claim.uses.get(name, 0)
        if name == GPU:
            return min(amount, UNIT) * sum(claim.gpus[index] in self._capacity.gpus for index in claim.devices)
        return amount if claim.scope == self._capacity.scope else 0


def _label(amount: str) -> str:
    return f'amount="{amount.partition("/")[0]}"'


def _gauge(name: str, about: str, values: Mapping[str, float]) -> str:
    name = f"arqon_worker_capacity_{name}"
    samples = "".join(f"{name}{{{labels}}} {value}\n" for labels, value in values.items())
    return f"# HELP {name} {about}\n# TYPE {name} gauge\n{samples}"
