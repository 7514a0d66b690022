"""What a worker needs to know about CUDA. It uses PyTorch only if the application has imported it."""

from __future__ import annotations

import ctypes
import itertools
import os
import re
import subprocess
import sys
import threading
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from ..errors import Unavailable

PROBE_TIMEOUT = 120.0
"""Seconds. Without persistence mode, the driver takes several for each card."""
STICKY_ERRORS = frozenset({214, 226, 700, 702, 710, *range(714, 720), 721, 810, 911})
"""The values of `CUresult` after which every CUDA call of the process fails."""

_broken = threading.Lock()
"""Taken for good by the first call that finds CUDA broken."""


def visible_devices() -> list[str] | None:
    """The physical identity of each device, by its index in this process. `None` if nothing says which devices exist.

    The driver knows best: it applies `CUDA_VISIBLE_DEVICES` and `CUDA_DEVICE_ORDER`, and its UUIDs are the same in every
    container. Without one, the entries of the variable serve as identities.
    """
    command = [sys.executable, "-I", "-S", str(Path(__file__).with_name("cuda_probe.py"))]
    try:
        probe = subprocess.run(command, capture_output=True, text=True, timeout=PROBE_TIMEOUT, check=False)
    except subprocess.TimeoutExpired:
        message = f"the CUDA driver has not listed its devices within {PROBE_TIMEOUT:g} s"
        raise Unavailable(message, "UNAVAILABLE", retryable=True) from None
    if probe.returncode == 0:
        return re.findall(r"^GPU-\S+$", probe.stdout, re.MULTILINE)
    if (listed := os.environ.get("CUDA_VISIBLE_DEVICES")) is None:
        return None
    # As in CUDA, an invalid entry ends the list, and a repeated one empties it.
    entries = (entry.strip() for entry in listed.split(","))
    valid = itertools.takewhile(re.compile(r"[0-9]+|(GPU|MIG)-.+").fullmatch, entries)
    devices = [str(int(entry)) if entry.isdigit() else entry for entry in valid]
    return devices if len(set(devices)) == len(devices) else []


def _torch_cuda() -> Any:
    """`torch.cuda`, if this process has used it. Another thread may be importing it."""
    with suppress(KeyError, AttributeError):
        if (module := sys.modules["torch"].cuda).is_initialized():
            return module
    return None


def may_have_cache() -> bool:
    """PyTorch keeps the memory of freed tensors, which other processes then lack."""
    return _torch_cuda() is not None


def release_cache() -> bool:
    """Returns false if the memory stays in use until this process has exited."""
    if _broken.locked():
        return False
    # If CUDA is broken, the next call fails too, and `check` finds out.
    with suppress(RuntimeError):
        if module := _torch_cuda():
            module.empty_cache()
    return True


class Broken(Unavailable):
    """CUDA has had an error from which the process cannot recover."""

    is_first = False
    """Whether no other call has failed of it before. The failures of later calls are not their own."""


def check(devices: Sequence[int]) -> Broken | None:
    """Call it in the thread of a call that has failed, with that call's devices."""
    if not (_broken.locked() or _is_broken(devices)):
        return None
    broken = Broken("CUDA has had an unrecoverable error; the process must be restarted", "UNAVAILABLE", retryable=True)
    broken.is_first = _broken.acquire(blocking=False)
    return broken


def _is_broken(devices: Sequence[int]) -> bool:
    if (module := _torch_cuda()) is not None:
        # An error that CUDA recovers from is reported only once.
        probed: Sequence[int | None] = devices or (None,)
        return any(_fails(module, device) and _fails(module, device) for device in probed)
    # Other frameworks, such as CuPy, JAX or ONNX Runtime, leave their context current in the thread.
    try:
        driver = ctypes.CDLL("libcuda.so.1", os.RTLD_NOLOAD)
    except (OSError, AttributeError):
        return False
    return driver.cuCtxSynchronize() in STICKY_ERRORS


def _fails(module: Any, device: int | None) -> bool:
    try:
        module.synchronize(device)
    except RuntimeError as problem:
        # Other causes are a full device, or a graph capture in another thread.
        return not re.search("out of memory|captur|invalid device", str(problem))
    return False
