"""A voltage sweep: its worst case and its measurement."""

import logging
import time
from collections.abc import Callable
from typing import Any

from arqonbus import Invalid

from .source_meter import BadReading, Guard, SourceMeter

SETUP_SECONDS_MIN = 2.0
SWEEP_SECONDS_MAX = 1_800
LIMITED_SHARE = 0.99
"""A reading of this share of the current limit is flagged, since an instrument may regulate slightly below it."""

logger = logging.getLogger("instrument")


class Sweep:
    """One job, checked against the limits of this bench."""

    def __init__(self, job: dict[str, Any], settings: dict[str, Any]) -> None:
        for field, key in (("start_volts", "volts_max"), ("stop_volts", "volts_max"), ("limit_amps", "amps_max")):
            if abs(job[field]) > settings[key]:
                raise Invalid(f"{field}: is {job[field]}, the limit is {settings[key]} (settings.{key})")
        start, stop, points = job["start_volts"], job["stop_volts"], job["points"]
        self.volts = [round(start + (stop - start) * index / (points - 1), 6) for index in range(points)]
        self.limit_amps: float = job["limit_amps"]
        self.settle_seconds: float = job["settle_seconds"]
        self._reading_seconds, timeout = settings["reading_seconds"], settings["timeout_seconds"]
        self.seconds_max = max(SETUP_SECONDS_MIN, timeout) + points * (self.settle_seconds + self._reading_seconds)
        if self.seconds_max > SWEEP_SECONDS_MAX:
            raise Invalid(f"points: the sweep may take {self.seconds_max:g} s, the limit is {SWEEP_SECONDS_MAX} s")
        # When the time is up, switching off may have to wait for one command.
        self.joules_max = max(abs(start), abs(stop)) * self.limit_amps * (self.seconds_max + timeout)
        self.slowest_reading_seconds = 0.0

    def run(self, meter: SourceMeter, guard: Guard, wait: Callable[[float], None]) -> dict[str, Any]:
        """Returns the readings or an `error`, with the output off. After an exception it may be on."""
        meter.switch_on(guard)
        try:
            result = self._measure(meter, guard, wait)
        finally:
            if (slowest := self.slowest_reading_seconds) > self._reading_seconds:
                logger.warning("a reading took %.2f s; raise settings.reading_seconds if sweeps time out", slowest)
        meter.switch_off(guard)
        return result

    def _measure(self, meter: SourceMeter, guard: Guard, wait: Callable[[float], None]) -> dict[str, Any]:
        amps, joules = [], 0.0
        for volts in self.volts:
            started = time.monotonic()
            try:
                meter.set_volts(guard, volts)
                wait(self.settle_seconds)
                amps.append(meter.read_amps(guard))
            except BadReading as problem:
                return {"error": f"at {volts:g} V, {problem}"}
            seconds = time.monotonic() - started
            joules += abs(volts) * min(abs(amps[-1]), self.limit_amps) * seconds
            self.slowest_reading_seconds = max(self.slowest_reading_seconds, seconds - self.settle_seconds)
        if not meter.is_on(guard):
            return {"error": "the output went off during the sweep; check the interlock, and other users of the device"}
        limited = [index for index, value in enumerate(amps) if abs(value) >= LIMITED_SHARE * self.limit_amps]
        return {"volts": self.volts, "amps": amps, "joules": joules} | ({"limited_points": limited} if limited else {})
