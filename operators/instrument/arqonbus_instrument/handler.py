"""Sweeps the voltage of a source meter and reads the current, through PyVISA."""

from __future__ import annotations

from collections.abc import Generator
from contextlib import closing
from pathlib import Path
from typing import Any

import pyvisa
from arqonbus import BusClient, DeviceUnavailable, Invalid, JobMessage, NewEvent, daemon, new_event
from pyvisa.constants import InterfaceType

from .self_test import check_meter
from .source_meter import SourceMeter, unguarded
from .sweep import Sweep

HERE = Path(__file__).resolve().parent
SIMULATOR_ADDRESS = "GPIB0::24::INSTR"
SIMULATOR_ATTRIBUTES = {"timeout": 2_000, "read_termination": "\n", "write_termination": "\n"}
TERMINATION = {"enum": ["\n", "\r", "\r\n", "\n\r"], "default": "\n"}
SETTINGS = {
    "properties": {
        "resource": {"type": "string", "minLength": 1, "default": "simulator"},
        "library": {"type": "string", "default": ""},
        "baud_rate": {"type": "integer", "minimum": 50, "maximum": 4_000_000},
        "read_termination": TERMINATION,
        "write_termination": TERMINATION,
        # A silence hook has 30 s, in which it may have to wait for a command and for a new connection.
        "timeout_seconds": {"type": "number", "minimum": 0.1, "maximum": 10, "default": 2},
        "reading_seconds": {"type": "number", "exclusiveMinimum": 0, "maximum": 10, "default": 0.25},
        "volts_max": {"type": "number", "exclusiveMinimum": 0, "default": 10},
        "amps_max": {"type": "number", "exclusiveMinimum": 0, "default": 0.1},
    }
}


def _configured_meter(settings: dict[str, Any]) -> SourceMeter:
    """Checks the settings without connecting, since another gateway may be in a sweep."""
    address, timeout = settings["resource"], settings["timeout_seconds"]
    try:
        manager = pyvisa.ResourceManager(settings["library"])
    except (OSError, ValueError) as problem:
        raise Invalid(f"settings.library: {problem}") from None
    try:
        interface = manager.resource_info(address).interface_type
    except (pyvisa.Error, ValueError):
        interface = InterfaceType.unknown
    if interface == InterfaceType.unknown:
        raise Invalid(f'settings.resource: {address!r} is not a VISA address such as "ASRL/dev/ttyUSB0::INSTR"')
    if "baud_rate" in settings and interface != InterfaceType.asrl:
        raise Invalid(f"settings.baud_rate: {address} is not a serial port (ASRL)")
    if (reading := settings["reading_seconds"]) > timeout:
        raise Invalid(f"settings.reading_seconds: is {reading}, the limit is {timeout} (settings.timeout_seconds)")
    attributes = {
        key: settings[key] for key in ("baud_rate", "read_termination", "write_termination") if key in settings
    }
    return SourceMeter(manager, address, attributes | {"timeout": round(timeout * 1_000)})


class Bench:
    """The handler. It opens the instrument for each job, so the instrument may be unplugged in between."""

    def __init__(self, config: daemon.Config) -> None:
        self._settings = config.settings
        manager = pyvisa.ResourceManager(f"{HERE / 'simulator.yaml'}@sim")
        self._simulator = SourceMeter(manager, SIMULATOR_ADDRESS, SIMULATOR_ATTRIBUTES)
        self._is_simulated = self._settings["resource"] == "simulator"
        self._meter = self._simulator if self._is_simulated else _configured_meter(self._settings)
        # A simulator closes only its own pulses: that of another gateway may have used a real instrument.
        self.silence = None if self._is_simulated else self._meter.silence

    def self_test(self) -> Generator[daemon.Check]:
        return check_meter(self._meter, self._settings)

    def __call__(self, bus: BusClient, job: JobMessage) -> dict[str, Any] | NewEvent:
        sweep = Sweep(job.payload, self._settings)
        if not job.has_effects:
            with closing(self._simulator) as meter:
                return {**sweep.run(meter, unguarded, wait=lambda seconds: None), "simulated": True}

        def check_lease() -> None:
            if job.is_lost:
                raise DeviceUnavailable("the job was cancelled or its lease was lost")

        with closing(self._meter) as meter:
            serial = meter.serial(check_lease)
            if meter.is_on(check_lease):
                raise DeviceUnavailable(f"{meter.address} is in use: its output is on")
            hook: dict[str, Any] = {} if self.silence else {"silence": meter.silence}
            with job.fire(joules=sweep.joules_max, seconds=sweep.seconds_max, **hook) as pulse:
                try:
                    meter.configure(pulse.check, sweep.limit_amps)
                except (DeviceUnavailable, Invalid):
                    pulse.abandon()
                    raise
                readings = sweep.run(meter, pulse.check, pulse.wait)
                pulse.used(joules=readings.get("joules"))
        return new_event({"job_id": job.job_id, **readings, "simulated": self._is_simulated}, instrument=serial)


def main() -> None:
    daemon.main(
        "instrument",
        Bench,
        job_schema=HERE / "job.schema.json",
        settings_schema=SETTINGS,
        exclusive=True,
        replay_safe=True,
        description=__doc__,
    )
