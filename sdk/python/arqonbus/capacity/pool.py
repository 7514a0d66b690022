"""The claims of a machine's processes, in a directory (ADR 64).

Each process is a member, with its claims in `NAME.claims` and a FIFO `NAME.wake`. No lock guards them. A member grants
only its own claims: it publishes the grant, reads the others again, and withdraws the grant if it collides with theirs.
Of two that take the same capacity at once, at least one sees the other.
"""

from __future__ import annotations

import os
import stat
import sys
import threading
import time
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any
from uuid import uuid4

from ..errors import Invalid, Unavailable
from ..runtime.connection import logger
from . import cuda
from .capacity import Capacity
from .claim_file import ClaimFile
from .claims import FROZEN_SECONDS, GPU, Claim, assign
from .directory import Directory

if sys.platform != "win32":
    import fcntl

CACHE_SECONDS = 1.0
"""How long a process keeps PyTorch's cache after a call, unless another process waits for the device.

A failed write is repeated at the same interval.
"""
UNPUBLISHED = frozenset({"member", "gpus", "scope", "is_next"})
"""The fields of a claim that are the same for the whole file, or that each reader computes."""


class Pool:
    """One process's view of a pool. It acts for one member at most."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        try:
            self._directory = Directory(directory)
        except OSError as problem:
            raise Invalid(self._unusable(problem), "INVALID", field="pool") from None
        self._thread_lock = threading.Lock()
        self._files: dict[str, ClaimFile] = {}
        """By member, opened for reading."""
        self._own_file: ClaimFile | None = None
        self._header: dict[str, Any] = {}
        self._own: list[Claim] = []
        self._cached: list[Claim] = []
        """Claims of calls that have ended, whose memory PyTorch may still hold."""
        self._cached_at = 0.0
        self._is_writable = True
        self._timer: threading.Timer | None = None

    def _unusable(self, problem: OSError) -> str:
        return f"pool: cannot use {self.directory}: {problem}; repair it, or choose another directory with --pool"

    def join(self, capacity: Capacity) -> tuple[str, int]:
        """A new member's name, and a descriptor. Its claims last until all copies of that are closed."""
        if any((file := self._open(f"{it}.member")) and file.is_locked() for it in self._directory.names(".member")):
            message = f"pool: a worker of version 0.6.0 uses {self.directory}, and cannot share it; stop that one first"
            raise Invalid(message, "INVALID", field="pool")
        name = uuid4().hex[:16]
        try:
            file = ClaimFile(descriptor := self._directory.create_file(f"{name}.new"))
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            file.write({"gpus": capacity.gpus, "scope": capacity.scope, "claims": []})
            self._directory.create_fifo(f"{name}.wake")
            self._directory.rename(f"{name}.new", f"{name}.claims")
        except OSError as problem:
            self._directory.remove(f"{name}.new", f"{name}.wake")
            raise Unavailable(self._unusable(problem), "UNAVAILABLE", retryable=True) from None
        return name, os.dup(descriptor)

    def fifo(self, member: str) -> Path:
        return self.directory / f"{member}.wake"

    def open_fifo(self, member: str) -> int:
        """It gets a byte when the member should call `claims`. It is open for writing too, so it never reports an end."""
        descriptor = self._directory.open(f"{member}.wake", os.O_RDWR, stat.S_IFIFO)
        os.set_blocking(descriptor, True)
        return descriptor

    @contextmanager
    def claims(self, own_member: str = "") -> Iterator[list[Claim]]:
        """Yields all claims, of which the caller may add, change and remove its own. Then grants those of them that fit.

        Afterwards, the claims of other members show what those are about to grant.
        """
        with self._thread_lock:
            others, is_complete = self._read(own_member)
            # Copies, so that no thread sees a grant that may yet be withdrawn.
            claims = [replace(claim) for claim in self._own] + [claim for claim in others if not claim.is_cached]
            yield claims
            if not own_member:
                assign(claims + [claim for claim in others if claim.is_cached], time.monotonic())
                return
            self._accept(own_member, [claim for claim in claims if claim.member == own_member])
            others = self._settle(own_member, others, is_complete)
            claims[:] = self._own + [claim for claim in others if not claim.is_cached]
            if (self._cached or not self._is_writable) and self._timer is None:
                self._timer = threading.Timer(CACHE_SECONDS, self._look_again, [own_member])
                self._timer.daemon = True
                self._timer.start()

    def _look_again(self, member: str) -> None:
        with self.claims(member):
            self._timer = None
        self._wake([member])

    def _accept(self, member: str, own: list[Claim]) -> None:
        """Takes over the caller's changes."""
        if self._own_file is None:
            self._own_file = ClaimFile(self._directory.open(f"{member}.claims", os.O_RDWR))
            self._header = self._own_file.read()
        now = time.monotonic()
        for claim in own:
            claim.gpus, claim.scope = self._header["gpus"], self._header["scope"]
            claim.arrived_at = claim.arrived_at or now
            if claim.granted_at is None and not 0 <= now - claim.seen_at < FROZEN_SECONDS / 4:
                claim.seen_at = now
        remaining = {claim.id for claim in own}
        for ended in (claim for claim in self._own if claim.devices and claim.id not in remaining):
            if cuda.may_have_cache():
                uses = {name: amount for name, amount in ended.uses.items() if name != ended.slot}
                self._cached = [it for it in self._cached if (it.devices, it.uses) != (ended.devices, uses)]
                self._cached.append(replace(ended, uses=uses, short_seconds=0.0, awaits="", is_cached=True))
                self._cached_at = now
        self._own = own

    def _settle(self, member: str, others: list[Claim], is_complete: bool) -> list[Claim]:
        """Grants and publishes until the member's claims no longer change. Returns those of the others."""
        has_changed = False
        while True:
            waiting = [claim for claim in others if claim.granted_at is None]
            self._release_cache(waiting)
            candidates = [claim for claim in self._own if claim.granted_at is None]
            assign(self._own + others, time.monotonic())
            taken = [claim for claim in candidates if claim.granted_at is not None]
            if not is_complete:
                _withdraw(taken)
            if not self._publish():
                _withdraw(taken)
                break
            has_changed = True
            others, is_complete = self._read(member)
            held = [claim for claim in self._own + others if claim.granted_at is not None]
            _withdraw([claim for claim in taken if not is_complete or claim.collides(held)])
        if has_changed:
            due = [claim for claim in waiting if claim.granted_at is not None or claim.is_next]
            if any(claim.granted_at is None for claim in self._own):
                due += [claim for claim in others if claim.is_cached]
            self._wake({claim.member for claim in due})
        return others

    def _release_cache(self, waiting: list[Claim]) -> None:
        """Emptying the cache slows the next call, so it is done only for another process, or after a pause."""
        if not self._cached:
            return
        now = time.monotonic()
        wanted = {resource for claim in waiting if not claim.is_frozen(now) for resource in claim.resources()}
        is_wanted = any(not wanted.isdisjoint(claim.resources()) for claim in self._cached)
        is_idle = now >= self._cached_at + CACHE_SECONDS and not any(GPU in claim.uses for claim in self._own)
        if (is_wanted or is_idle) and cuda.release_cache():
            self._cached = []

    def _publish(self) -> bool:
        """Returns whether the file has changed. After an error, the member grants nothing until it can write again."""
        assert self._own_file is not None
        claims = [
            {name: value for name, value in vars(claim).items() if name not in UNPUBLISHED}
            for claim in self._own + self._cached
        ]
        try:
            has_changed = self._own_file.write(self._header | {"claims": claims})
        except OSError as problem:
            if self._is_writable:
                logger.error("calls wait, because the pool %s cannot be written: %s", self.directory, problem)
            self._is_writable = False
            return False
        self._is_writable = True
        return has_changed

    def _read(self, own_member: str) -> tuple[list[Claim], bool]:
        """The claims of the other members that are alive, and whether all could be read. Removes dead members."""
        claims: list[Claim] = []
        files = {}
        try:
            for member in self._directory.names(".claims"):
                if member == own_member or not (file := self._files.get(member) or self._open(f"{member}.claims")):
                    continue
                if not file.is_locked():
                    self._directory.remove(f"{member}.wake", f"{member}.claims")
                    continue
                files[member] = file
                content = file.read()
                shared = {"member": member, "gpus": content["gpus"], "scope": content["scope"]}
                claims += [Claim(**fields, **shared) for fields in content["claims"]]
        except OSError:
            return claims, False
        self._files = files
        return claims, True

    def _open(self, name: str) -> ClaimFile | None:
        """`None` if it is gone, or is no member's file."""
        try:
            return ClaimFile(self._directory.open(name, os.O_RDONLY))
        except (FileNotFoundError, PermissionError):
            return None

    def _wake(self, members: Iterable[str]) -> None:
        for member in members:
            # A member that misses this looks again by itself.
            with (
                suppress(OSError),
                open(self._directory.open(f"{member}.wake", os.O_WRONLY, stat.S_IFIFO), "wb", 0) as fifo,
            ):
                fifo.write(b".")


def _withdraw(claims: Iterable[Claim]) -> None:
    for claim in claims:
        claim.granted_at, claim.devices = None, []
