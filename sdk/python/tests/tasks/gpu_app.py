"""Tasks on simulated devices, which fail when they are overbooked. The tests run it in worker processes."""

import asyncio
import ctypes
import fcntl
import os
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from types import SimpleNamespace

from arqonbus import App, current_job

app = App(os.environ["APP"], version=os.environ.get("VERSION", "1"), namespace=True, replay_safe=True)
HOME = Path(os.environ["DEVICES"])
CARDS = [int(entry.removeprefix("GPU-")) for entry in os.environ.get("CUDA_VISIBLE_DEVICES", "0,1,2,3").split(",")]


def try_lock(stack, name):
    file = stack.enter_context((HOME / name).open("w"))
    try:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


class Cuda:
    """A stand-in for `torch.cuda`. Its cache fills the card, and after an assert every operation fails."""

    def __init__(self):
        self.cache = None
        self.is_broken = False

    def is_initialized(self):
        return True

    def synchronize(self, device=None):
        if self.is_broken:
            raise RuntimeError("CUDA error: device-side assert triggered")

    def empty_cache(self):
        self.synchronize()
        if self.cache is not None:
            self.cache.close()
        self.cache = None

    def look_up(self, index):
        if self.cache is None:
            cache = ExitStack()
            assert try_lock(cache, "memory"), "out of memory"
            self.cache = cache
        self.is_broken |= index < 0
        self.synchronize()
        return os.getpid()


cuda = Cuda()
if "TORCH" in os.environ:
    sys.modules["torch"] = SimpleNamespace(cuda=cuda, Tensor=type("Tensor", (), {}))
if "WARM_UP" in os.environ:
    cuda.look_up(0)


@contextmanager
def booked(half_count):
    """Locks halves of the call's devices."""
    with ExitStack() as stack:
        for device in current_job().devices:
            halves = (try_lock(stack, f"{CARDS[device]}.{half}") for half in range(2))
            assert all(any(halves) for _ in range(half_count)), "out of memory"
        yield


def compute(half_count, seconds):
    with booked(half_count):
        started = time.monotonic()
        time.sleep(seconds)
        return [started, time.monotonic(), *current_job().devices]


@app.task(uses={"gpu": 1})
def embed(seconds: float) -> list[float]:
    return compute(2, seconds)


@app.task(uses={"gpu": 1}, batch_size=3)
def rank(seconds: list[float]) -> list[list[float]]:
    return [compute(2, seconds[0])] * len(seconds)


@app.task(uses={"gpu": 0.5})
def tag(seconds: float) -> list[float]:
    return compute(1, seconds)


@app.task(uses={"gpu": 1})
def hold(name: str) -> int:
    """Runs until the file `name` is deleted."""
    with booked(2):
        (HOME / name).write_text(str(os.getpid()))
        while (HOME / name).exists():
            time.sleep(0.01)
    return os.getpid()


@app.task
def plain(seconds: float) -> list[float]:
    return compute(0, seconds)


@app.task
def parent() -> list[float]:
    return plain.submit(0.0).result()


@app.task(uses={"gpu": 2}, needs=["large"])
def train(seconds: float) -> list[float]:
    return compute(2, seconds)


@app.task(uses={"gpu": 1}, timeout=0.5, retries=0)
async def offload(name: str) -> int:
    return await asyncio.to_thread(hold, name)


@app.task(uses={"gpu": 1})
def delegate(name: str) -> None:
    """Its subprocess has the device, and ignores SIGTERM."""
    script = f"trap '' TERM; echo {os.getpid()} >{name}; sleep 600"
    subprocess.run(["flock", f"{current_job().devices[0]}.0", "sh", "-c", script], cwd=HOME, check=False)


@app.task(uses={"gpu": 1})
def grandparent() -> list[float]:
    with ThreadPoolExecutor() as pool:
        return pool.submit(lambda: relay.submit().result()).result()


@app.task
def relay() -> list[float]:
    return embed.submit(0.0).result()


@app.task(uses={"gpu": 1}, retries=0)
def look_up(index: int) -> int:
    return cuda.look_up(index)


@app.task(uses={"gpu": 1}, retries=0, batch_size=4)
def look_up_many(index: list[int]) -> list[int]:
    return [cuda.look_up(one) for one in index]


@app.task(uses={"gpu": 1}, retries=0)
def launch(error: int) -> int:
    """Uses the driver without PyTorch. Only the errors from 700 are unrecoverable."""
    sticky = ctypes.c_int.in_dll(ctypes.CDLL("libcuda.so.1"), "sticky_error")
    if error >= 700:
        sticky.value = error
    if error or sticky.value:
        raise RuntimeError(f"CUDA error {error or sticky.value}")
    return os.getpid()
