"""Prints the UUIDs of the visible CUDA devices, in the order of their indexes. Exits with an error without a driver.

It runs as a script, because a process that has initialized CUDA cannot use it in a fork.
"""

import ctypes
from uuid import UUID

NO_DEVICE = 100


def check(code: int) -> None:
    if code:
        raise SystemExit(f"CUDA error {code}")


def main() -> None:
    driver = ctypes.CDLL("libcuda.so.1")
    if (code := driver.cuInit(0)) == NO_DEVICE:
        return
    check(code)
    count, device, uuid = ctypes.c_int(), ctypes.c_int(), ctypes.create_string_buffer(16)
    check(driver.cuDeviceGetCount(ctypes.byref(count)))
    # Only the second version, from CUDA 11.4, tells the MIG instances of a card apart.
    get_uuid = getattr(driver, "cuDeviceGetUuid_v2", None) or driver.cuDeviceGetUuid
    for index in range(count.value):
        check(driver.cuDeviceGet(ctypes.byref(device), index))
        check(get_uuid(uuid, device))
        print(f"GPU-{UUID(bytes=uuid.raw)}")


if __name__ == "__main__":
    main()
