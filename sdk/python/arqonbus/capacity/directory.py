"""The directory of a pool. Other users may write to it, so no link in it is followed and no existing file is trusted."""

from __future__ import annotations

import errno
import os
import re
import stat
import sys
from contextlib import suppress
from pathlib import Path

from ..errors import Invalid

if sys.platform != "win32":
    import fcntl

MACHINE_POOL = Path("/tmp/arqonbus-gpus")
"""The pool of all workers that offer GPUs and name none. It ignores `TMPDIR`, which two workers may set differently."""


def directory_of(pool: str) -> Path:
    """A path stands for itself, and a name for a directory of this user."""
    if "/" in pool:
        return Path(pool).absolute()
    if not re.fullmatch(r"\w[\w.-]*", pool, re.ASCII):
        raise Invalid(f"pool is {pool!r}; expected a name, or the path of a directory", "INVALID", field="pool")
    own = Path(f"/tmp/arqonbus-{os.getuid()}")
    own.mkdir(0o700, exist_ok=True)
    if own.lstat().st_uid != os.getuid() or not stat.S_ISDIR(own.lstat().st_mode):
        raise Invalid(f"pool: {own} is not a directory of this user; pass a path", "INVALID", field="pool")
    return own / pool


class Directory:
    def __init__(self, path: Path) -> None:
        """A new one gets its parent's permissions instead of the umask: users who could have created it can use it."""
        if path.is_symlink() and path.lstat().st_uid in (0, os.getuid()):
            path = path.resolve()
        is_new = False
        with suppress(FileExistsError):
            path.mkdir(parents=True)
            is_new = True
        self._descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
        if is_new:
            os.fchmod(self._descriptor, stat.S_IMODE(path.parent.stat().st_mode) | stat.S_IRWXU)
        # systemd does not clean up a locked directory.
        with suppress(BlockingIOError):
            fcntl.flock(self._descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB)

    def __del__(self) -> None:
        if hasattr(self, "_descriptor"):
            os.close(self._descriptor)

    def names(self, suffix: str) -> list[str]:
        return [name.removesuffix(suffix) for name in os.listdir(self._descriptor) if name.endswith(suffix)]

    def open(self, name: str, flags: int, kind: int = stat.S_IFREG) -> int:
        """Raises `PermissionError` for a link, another kind of file, or another user's file with `O_RDWR`."""
        try:
            descriptor = os.open(name, flags | os.O_NOFOLLOW | os.O_NONBLOCK, 0o600, dir_fd=self._descriptor)
        except OSError as problem:
            if problem.errno not in (errno.ELOOP, errno.ENXIO):
                raise
        else:
            found = os.fstat(descriptor)
            is_own = found.st_uid == os.geteuid() and found.st_nlink == 1
            if stat.S_IFMT(found.st_mode) == kind and (is_own or not flags & os.O_RDWR):
                return descriptor
            os.close(descriptor)
        raise PermissionError(f"{name} is not a file of the pool")

    def create_file(self, name: str) -> int:
        """Everyone with access to the directory may read it."""
        descriptor = self.open(name, os.O_RDWR | os.O_CREAT | os.O_EXCL)
        os.fchmod(descriptor, 0o644)
        return descriptor

    def create_fifo(self, name: str) -> None:
        """Everyone with access to the directory may write to it."""
        os.mkfifo(name, 0o600, dir_fd=self._descriptor)
        with open(self.open(name, os.O_RDWR, stat.S_IFIFO), "rb", 0) as fifo:
            os.fchmod(fifo.fileno(), 0o622)

    def rename(self, old: str, new: str) -> None:
        os.rename(old, new, src_dir_fd=self._descriptor, dst_dir_fd=self._descriptor)

    def remove(self, *names: str) -> None:
        """Leaves those that only another user may remove."""
        for name in names:
            with suppress(OSError):
                os.unlink(name, dir_fd=self._descriptor)
