"""A pool's files under races, a full disk, frozen processes and other users. No bus is involved."""

import errno
import fcntl
import os
import subprocess
import sys
import tempfile
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from arqonbus import Invalid
from arqonbus.capacity import cuda
from arqonbus.capacity.capacity import Capacity
from arqonbus.capacity.claims import UNIT, Claim
from arqonbus.capacity.pool import Pool

from .releasing import TIMEOUT, wait_until


class Process:
    def __init__(self, directory, gpus=("a",), scope=""):
        self.limits = {"gpu": len(gpus) * UNIT, "vram": UNIT}
        self.pool = Pool(directory)
        self.name, self.descriptor = self.pool.join(Capacity(self.limits, str(directory), list(gpus), scope))

    def claim(self, amount="gpu", topic="a.jobs"):
        with self.pool.claims(self.name) as claims:
            claims.append(Claim(self.name, self.name, topic, {amount: UNIT}, self.limits, 0.0))
        return self._devices(claims)

    def look(self):
        with self.pool.claims(self.name) as claims:
            pass
        return self._devices(claims)

    def release(self):
        with self.pool.claims(self.name) as claims:
            claims.clear()

    def _devices(self, claims):
        """`None` while its claim waits."""
        return next((it.devices for it in claims if it.member == self.name and it.granted_at is not None), None)


def test_racing_members_never_hold_the_same_device(tmp_path):
    cards = {"a": threading.Lock(), "b": threading.Lock()}

    def work(gpus):
        process = Process(tmp_path, gpus)
        for _ in range(100):
            devices = process.claim()
            while devices is None:
                devices = process.look()
            assert cards[gpus[devices[0]]].acquire(blocking=False)
            process.look()
            cards[gpus[devices[0]]].release()
            process.release()
        os.close(process.descriptor)

    with ThreadPoolExecutor() as threads:
        list(threads.map(work, ["ab", "ba", "a", "b"], timeout=TIMEOUT))


def test_a_member_that_freezes_before_its_write_neither_stalls_nor_overbooks(tmp_path, monkeypatch):
    frozen, other, write = Process(tmp_path), Process(tmp_path), os.pwrite

    def freeze(*arguments):
        monkeypatch.undo()
        assert other.claim() == [0]
        return write(*arguments)

    monkeypatch.setattr(os, "pwrite", freeze)
    assert frozen.claim() is None
    assert other.look() == [0]
    other.release()
    assert frozen.look() == [0]


def test_other_amounts_are_shared_within_a_scope(tmp_path):
    processes = [Process(tmp_path, scope=scope) for scope in "aab"]
    assert [process.claim("vram") for process in processes] == [[], None, []]


def test_a_look_that_changes_nothing_writes_nothing(tmp_path, monkeypatch):
    process = Process(tmp_path)
    process.claim()
    monkeypatch.delattr(os, "pwrite")
    assert process.look() == [0]


@pytest.mark.parametrize("topic", ["a.jobs", "a" * 10_000], ids=["overwriting", "growing"])
def test_a_pool_recovers_from_a_short_write(tmp_path, monkeypatch, topic):
    first, second, write = Process(tmp_path), Process(tmp_path), os.pwrite

    def fail(*_):
        raise OSError(errno.ENOSPC, "No space left on device")

    def write_part(descriptor, data, offset):
        monkeypatch.setattr(os, "pwrite", fail)
        return write(descriptor, data[:20], offset)

    monkeypatch.setattr(os, "pwrite", write_part)
    assert first.claim(topic=topic) is None
    monkeypatch.undo()
    assert first.look() == [0]
    assert second.claim() is None
    first.release()
    assert second.look() == [0]


def test_the_cache_is_kept_between_calls_and_released_for_others_or_when_idle(tmp_path, monkeypatch):
    released = []
    monkeypatch.setattr(cuda, "may_have_cache", lambda: True)
    monkeypatch.setattr(cuda, "release_cache", lambda: released.append(True) or True)
    first, second = Process(tmp_path), Process(tmp_path)
    with monkeypatch.context() as patch:
        patch.setattr("arqonbus.capacity.pool.CACHE_SECONDS", 2 * TIMEOUT)
        for _ in range(3):
            assert first.claim() == [0]
            first.release()
        assert (second.claim(), released) == (None, [])
        first.look()
        assert (second.look(), released) == ([0], [True])
    second.release()
    wait_until(lambda: len(released) == 2)


def test_links_and_stray_files_are_ignored(tmp_path):
    (victim := tmp_path / "victim").write_text("intact")
    first, second = Process(tmp_path / "pool"), Process(tmp_path / "pool")
    (tmp_path / "pool/link.claims").symlink_to(victim)
    (tmp_path / "pool/folder.claims").mkdir()
    os.mkfifo(tmp_path / "pool/fifo.claims")
    second.pool.fifo(second.name).unlink()
    second.pool.fifo(second.name).symlink_to(victim)
    assert (first.claim(), second.claim()) == ([0], None)
    first.release()
    assert (second.look(), victim.read_text()) == ([0], "intact")


def test_a_pool_with_a_worker_of_0_6_0_is_refused(tmp_path):
    with (tmp_path / "old.member").open("w") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        with pytest.raises(Invalid, match="stop that one first"):
            Process(tmp_path)
    assert Process(tmp_path).claim() == [0]


AS_USER = """
import os, sys
from pathlib import Path
from arqonbus.capacity.capacity import Capacity
from arqonbus.capacity.claims import UNIT, Claim
from arqonbus.capacity.pool import Pool
os.setgid(int(sys.argv[2])); os.setuid(int(sys.argv[2])); os.umask(0o022)
pool, limits = Pool(Path(sys.argv[1])), {"gpu": UNIT}
name, _ = pool.join(Capacity(limits, "", ["a"]))
new = [Claim(name, name, "a.jobs", limits, limits, 0.0)]
for _ in sys.stdin:
    with pool.claims(name) as claims:
        claims += new
    new = []
    print(any(it.member == name and it.granted_at for it in claims), flush=True)
"""


@pytest.mark.skipif(os.geteuid() != 0, reason="switches users")
def test_two_users_share_a_pool_with_umask_022():
    def start(user):
        command = [sys.executable, "-c", AS_USER, f"{shared}/pool", user]
        return subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    def is_granted(process):
        print(file=process.stdin, flush=True)
        return {"True\n": True, "False\n": False}[process.stdout.readline()]

    with tempfile.TemporaryDirectory(dir="/tmp") as shared:
        Path(shared).chmod(0o1777)
        with start("60001") as first:
            assert is_granted(first)
            with start("60002") as second:
                assert not is_granted(second)
                first.kill()
                first.wait()
                assert is_granted(second)
