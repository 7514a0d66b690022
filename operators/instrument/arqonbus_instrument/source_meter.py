"""A source meter with the SCPI commands of the Keithley 2400. Adapt this file to your instrument."""

from __future__ import annotations

import re
import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import Any

from arqonbus import DeviceUnavailable, Invalid
from pyvisa import ResourceManager
from pyvisa.constants import AccessModes
from pyvisa.resources import MessageBasedResource

OVERFLOW = 9.9e37
"""SCPI's infinity. Its NaN is 9.91e37."""
LATE_ANSWER_COUNT_MAX = 8
# The formats differ from each other, so that a late answer is never taken for that of another query.
IDENTITY = re.compile(r"[^,]*[A-Za-z]{2}[^,]*(,[^,]*){2,}")
OUTPUT_STATE = re.compile(r"\+?[01]")
ERROR = re.compile(r"[+-]?\d+,.*")

Guard = Callable[[], None]
"""Raises if this gateway may no longer use the instrument."""


def unguarded() -> None:
    """The guard for a caller that is known to hold the rig."""


class BadReading(Exception):
    """The instrument works, but the measurement is not valid."""


class SourceMeter:
    """Connects on first use, and again after an I/O error, which is raised as `DeviceUnavailable`.

    Every command is preceded by a call of its `Guard`. VISA's lock is no substitute, since pyvisa-py ignores it.
    """

    def __init__(self, manager: ResourceManager, address: str, attributes: Mapping[str, Any]) -> None:
        """`attributes` are those of a PyVISA resource, and include `timeout`."""
        self._manager, self.address, self._attributes = manager, address, attributes
        # `silence` is called from another thread, and VISA sessions are not thread-safe.
        self._lock = threading.RLock()
        self._session: MessageBasedResource | None = None

    @contextmanager
    def _exchange(self, guard: Guard, step: str) -> Iterator[None]:
        with self._lock:
            # Under the lock, so that no command of an interrupted pulse follows `silence`.
            guard()
            try:
                yield
            # VISA backends raise errors of any type, including plain `Exception`.
            except Exception as problem:
                self.close()
                raise DeviceUnavailable(f"{self.address}: {step}: {problem}") from problem

    def _connect(self, guard: Guard) -> MessageBasedResource:
        with self._exchange(guard, "cannot connect"):
            if self._session is None:
                timeout = self._attributes["timeout"]
                session = self._manager.open_resource(self.address, AccessModes.exclusive_lock, timeout)
                assert isinstance(session, MessageBasedResource), "it does not take SCPI commands"
                self._session = session
                for name, value in self._attributes.items():
                    setattr(session, name, value)
            return self._session

    def _write(self, guard: Guard, command: str) -> MessageBasedResource:
        with self._lock:
            session = self._connect(guard)
            with self._exchange(guard, command):
                session.write(command)
            return session

    def _query(self, guard: Guard, command: str, expected: re.Pattern[str] | None = None) -> str:
        """Skips answers in another format. On a serial line, a late one can arrive even in the next session."""
        with self._lock:
            session, step = self._write(guard, command), command
            for _ in range(1 + LATE_ANSWER_COUNT_MAX):
                with self._exchange(guard, step):
                    answer = session.read_raw().decode(errors="replace").strip()
                if expected is None or expected.fullmatch(answer):
                    return answer
                step = f"{command} was answered with {answer[:60]!r}"
            self.close()
            raise DeviceUnavailable(f"{self.address}: {step}")

    def _error(self, guard: Guard) -> str | None:
        error = self._query(guard, ":SYST:ERR?", ERROR)
        return error if int(error.split(",")[0]) else None

    def close(self) -> None:
        with self._lock, suppress(Exception):
            session, self._session = self._session, None
            if session is not None:
                session.close()

    def serial(self, guard: Guard) -> str:
        """Call this first: it also discards the late answers to earlier queries."""
        return self._query(guard, "*IDN?", IDENTITY).split(",")[2].strip()

    def is_on(self, guard: Guard) -> bool:
        return int(self._query(guard, ":OUTP?", OUTPUT_STATE)) != 0

    def configure(self, guard: Guard, limit_amps: float) -> None:
        """Sources 0 V and measures current, with the output still off. Raises `Invalid` if the instrument refuses."""
        for command in ("*RST", "*CLS", ":SOUR:FUNC VOLT", ':SENS:FUNC "CURR"', ":FORM:ELEM CURR"):
            self._write(guard, command)
        self._write(guard, f":SENS:CURR:PROT {limit_amps:.12f}")
        self._write(guard, f":SOUR:VOLT {0:.6f}")
        if error := self._error(guard):
            raise Invalid(f"limit_amps: the instrument refused its setup for {limit_amps} A: {error}")

    def switch_on(self, guard: Guard) -> None:
        self._write(guard, ":OUTP 1")

    def switch_off(self, guard: Guard) -> None:
        """Returns only if the instrument confirms that its output is off."""
        self._write(guard, ":OUTP 0")
        # Otherwise a late reading of 0 could pass for the output's state.
        self.serial(guard)
        if self.is_on(guard):
            raise DeviceUnavailable(f"{self.address}: the output is still on")

    def silence(self) -> None:
        """Switches off from any thread, over a new connection if the current one fails."""
        with self._lock:
            try:
                with suppress(DeviceUnavailable):
                    if self._session is not None:
                        return self.switch_off(unguarded)
                self.switch_off(unguarded)
            finally:
                # Many instruments accept only one connection, and another gateway may be next.
                self.close()

    def set_volts(self, guard: Guard, volts: float) -> None:
        self._write(guard, f":SOUR:VOLT {volts:.6f}")
        # After a refused value, the next reading would belong to the previous one.
        if error := self._error(guard):
            raise BadReading(f"the instrument reports {error}")

    def read_amps(self, guard: Guard) -> float:
        answer = self._query(guard, ":READ?")
        try:
            amps = float(answer)
        except ValueError:
            raise BadReading(f"the reading {answer[:60]!r} is not a number") from None
        if not abs(amps) < OVERFLOW:
            raise BadReading(f"the reading {answer} is an overflow; check the wiring and the instrument's range")
        return amps
