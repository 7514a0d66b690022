"""`--self-test`: a short sweep at 0 V, and the silence hook."""

import time
from collections.abc import Generator
from typing import Any

from arqonbus import DeviceUnavailable, Invalid
from arqonbus.daemon import Check

from .source_meter import SourceMeter, unguarded
from .sweep import Sweep

LIMIT_AMPS = 1e-4
CONNECTION_REMEDY = (
    "check the power, the cable, the driver, and the settings resource, baud_rate, read_termination and "
    "write_termination"
)


def check_meter(meter: SourceMeter, settings: dict[str, Any]) -> Generator[Check]:
    try:
        serial, is_on = meter.serial(unguarded), meter.is_on(unguarded)
    except DeviceUnavailable as problem:
        yield Check("connection", False, str(problem), CONNECTION_REMEDY)
        return
    yield Check("connection", True, f"{settings['resource']} has the serial number {serial}")
    yield Check("idle", not is_on, f"the output is {'on' if is_on else 'off'}", "stop its user, and switch it off")
    if is_on:
        return
    try:
        checks = _check_sweep(meter, settings)
    finally:
        silence = _check_silence(meter)
    yield from (*checks, silence)


def _check_sweep(meter: SourceMeter, settings: dict[str, Any]) -> list[Check]:
    limit = min(LIMIT_AMPS, settings["amps_max"])
    sweep = Sweep({"start_volts": 0, "stop_volts": 0, "points": 3, "limit_amps": limit, "settle_seconds": 0}, settings)
    try:
        meter.configure(unguarded, limit)
        result = sweep.run(meter, unguarded, time.sleep)
    except Invalid as problem:
        return [Check("setup", False, str(problem), "select the instrument's 2400 mode, or adapt source_meter.py")]
    except DeviceUnavailable as problem:
        return [Check("reading", False, str(problem), "check the cable, or raise settings.timeout_seconds")]
    if "error" in result:
        return [Check("reading", False, result["error"])]
    reading = f"{max(result['amps'], key=abs):g} A at 0 V, the limit is {limit:g} A"
    seconds, allowed = sweep.slowest_reading_seconds, settings["reading_seconds"]
    speed = f"a reading takes {seconds:.3f} s, the limit is {allowed:g} s"
    return [
        Check("reading", "limited_points" not in result, reading, "disconnect any other source from the output"),
        Check("speed", seconds <= allowed, speed, "raise settings.reading_seconds"),
    ]


def _check_silence(meter: SourceMeter) -> Check:
    meter.close()
    try:
        meter.silence()
    except DeviceUnavailable as problem:
        return Check("silence", False, str(problem), "switch the output off by hand")
    return Check("silence", True, "the output is off, as read back over a new connection")
