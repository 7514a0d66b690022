"""What a worker offers."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Self
from uuid import uuid4

from ..errors import Invalid
from ..runtime.platform import require_unix
from . import cuda
from .claims import CONCURRENCY, GPU, UNIT, amounts_of
from .directory import MACHINE_POOL, directory_of


@dataclass(frozen=True)
class Capacity:
    """The limits of one worker, in all its processes."""

    limits: dict[str, int]
    """Its offers and its slots."""
    directory: str
    gpus: list[str]
    """The physical identity of each GPU that it offers."""
    scope: str = ""
    """In its pool, it shares the offers other than GPUs with the workers that have the same scope."""

    @classmethod
    @contextmanager
    def open(cls, concurrency: int | None, offers: Mapping[str, float], pool: str | None) -> Iterator[Self]:
        """Without a `pool`, a worker with GPUs is in that of the machine, and any other has one of its own."""
        require_unix("a worker that shares capacity")
        limits = amounts_of(offers, "offers")
        if pool is not None and not limits:
            raise Invalid("pool: workers share what they offer, and this one offers nothing", "INVALID", field="pool")
        if concurrency is not None:
            if type(concurrency) is not int or concurrency < 1:
                raise Invalid(f"concurrency is {concurrency!r}, it must be 1 or more", "INVALID", field="concurrency")
            limits[f"{CONCURRENCY}/{uuid4().hex[:16]}"] = concurrency * UNIT
        gpus = _first_gpus(limits[GPU] // UNIT) if GPU in limits else []
        if pool is not None:
            yield cls(limits, str(directory_of(pool)), gpus)
        elif gpus:
            # An offer such as `vram_gb` describes these cards, and says nothing about a worker with others.
            yield cls(limits, str(MACHINE_POOL), gpus, ",".join(sorted(gpus)))
        else:
            with tempfile.TemporaryDirectory(prefix="arqonbus-pool-") as directory:
                yield cls(limits, directory, gpus)

    @property
    def offers(self) -> dict[str, int]:
        return {name: amount for name, amount in self.limits.items() if "/" not in name}

    @property
    def concurrency(self) -> int | None:
        return next((amount // UNIT for name, amount in self.limits.items() if "/" in name), None)


def _first_gpus(count: int) -> list[str]:
    if (visible := cuda.visible_devices()) is None:
        return [str(index) for index in range(count)]
    if len(visible) < count:
        listed = os.environ.get("CUDA_VISIBLE_DEVICES")
        advice = (
            "offer fewer" if listed is None else f"offer fewer, or change CUDA_VISIBLE_DEVICES, which is {listed!r}"
        )
        message = f"offers: gpu is {count}, but CUDA shows this worker {len(visible)}; {advice}"
        raise Invalid(message, "INVALID", field="offers")
    return visible[:count]
