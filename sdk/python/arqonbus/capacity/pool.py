"""The claims of a machine's processes, in a directory. File locks free those of a process that has died.

`lock` guards the claims, and names the one of `claims.0` and `claims.1` that is complete. Each process is a member, with a
locked file `NAME.member` that lists its offers, and a FIFO `NAME.wake`.
"""

from __future__ import annotations

import json
import math
import os
import re
import stat
import sys
import threading
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from uuid import uuid4

from ..errors import Invalid
from .claims import Claim, assign, shown

if sys.platform != "win32":
    import fcntl


def directory_of(pool: str) -> Path:
    """A path stands for itself. A name ignores `TMPDIR`, which two workers may set differently."""
    if "/" in pool:
        return Path(pool).absolute()
    if not re.fullmatch(r"\w[\w.-]*", pool, re.ASCII):
        raise Invalid(f"pool is {pool!r}; expected a name, or the path of a directory", "INVALID", field="pool")
    own = Path(f"/tmp/arqonbus-{os.getuid()}")
    own.mkdir(0o700, exist_ok=True)
    if own.lstat().st_uid != os.getuid() or not stat.S_ISDIR(own.lstat().st_mode):
        raise Invalid(f"pool: {own} is not a directory of this user; pass a path", "INVALID", field="pool")
    return own / pool


class Pool:
    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self._thread_lock = threading.Lock()
        try:
            directory.mkdir(parents=True, exist_ok=True)
            self._descriptors = [self._open(name) for name in ("claims.0", "claims.1", "lock")]
            # systemd does not clean up a locked directory.
            self._descriptors.append(os.open(directory, os.O_RDONLY))
            fcntl.flock(self._descriptors[-1], fcntl.LOCK_SH)
        except OSError as problem:
            raise Invalid(f"pool: cannot use {directory}: {problem}", "INVALID", field="pool") from None

    def _open(self, name: str) -> int:
        return os.open(self.directory / name, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o666)

    def __del__(self) -> None:
        for descriptor in getattr(self, "_descriptors", ()):
            os.close(descriptor)

    @contextmanager
    def claims(self, own_member: str = "", *, checks_members: bool = False) -> Iterator[list[Claim]]:
        """Yields the claims to change. Then grants what fits, and wakes the other members whose claims have advanced."""
        *copies, lock, _ = self._descriptors
        with self._thread_lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            try:
                index = int(os.pread(lock, 1, 0) or b"0")
                # A copy is overwritten in place, so the end of an earlier one may follow the first line.
                text = os.pread(copies[index], os.fstat(copies[index]).st_size, 0).partition(b"\n")[0]
                claims = [Claim(**fields) for fields in json.loads(text or b"[]")]
                before = {claim.id: (claim.granted_at, claim.is_next) for claim in claims}
                if checks_members:
                    members = self._members()
                    claims = [claim for claim in claims if claim.member in members]
                yield claims
                now = time.monotonic()
                unseen = [it for it in claims if it.member == own_member and it.seen_at != math.inf]
                for claim in unseen:
                    claim.seen_at = now
                assign(claims, now)
                for claim in unseen:
                    claim.seen_at = now if claim.granted_at is None else math.inf
                if (changed := json.dumps([vars(claim) for claim in claims]).encode()) != text:
                    os.pwrite(copies[1 - index], changed + b"\n", 0)
                    os.pwrite(lock, b"%d" % (1 - index), 0)
            finally:
                fcntl.flock(lock, fcntl.LOCK_UN)
        advanced = {claim.member for claim in claims if before.get(claim.id) != (claim.granted_at, claim.is_next)}
        for member in advanced - {own_member}:
            # A member that misses this looks again by itself.
            with suppress(OSError), open(os.open(self.fifo(member), os.O_WRONLY | os.O_NONBLOCK), "wb", 0) as fifo:
                fifo.write(b".")

    def fifo(self, member: str) -> Path:
        return self.directory / f"{member}.wake"

    def _members(self) -> dict[str, dict[str, int]]:
        """The offers of those that are alive. Removes the others."""
        members = {}
        for path in self.directory.glob("*.member"):
            with path.open("rb") as file:
                try:
                    fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
                except BlockingIOError:
                    members[path.stem] = json.load(file)
                    continue
            self.fifo(path.stem).unlink(missing_ok=True)
            path.unlink()
        return members

    def join(self, offers: Mapping[str, int]) -> tuple[str, int]:
        """A new member's name, and a descriptor. Its claims last until all copies of that are closed."""
        with self.claims(checks_members=True):
            for known in self._members().values():
                if other := {name: known[name] for name in offers if known.get(name, offers[name]) != offers[name]}:
                    message = (
                        f"offers: another worker of the pool {self.directory} offers {shown(other)}; all must agree"
                    )
                    raise Invalid(message, "INVALID", field="offers")
            name = uuid4().hex[:16]
            descriptor = self._open(f"{name}.member")
            os.write(descriptor, json.dumps(offers).encode())
            fcntl.flock(descriptor, fcntl.LOCK_EX)
            os.mkfifo(self.fifo(name))
        return name, descriptor
