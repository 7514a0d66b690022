"""The daemon against its pyvisa-sim device, which is served on a socket so that tests can watch and unplug it."""

import json
import os
import signal
import socket
import socketserver
import sys
import termios
import threading
import time
from contextlib import suppress
from pathlib import Path

import jsonschema
import pytest
from arqonbus import JobFailed
from pyvisa_sim.parser import get_devices

HERE = Path(__file__).parents[1]
COMMAND = [sys.executable, HERE / "instrument_operator.py"]
SWEEP = {"start_volts": -1, "stop_volts": 2, "points": 4, "limit_amps": 0.01, "settle_seconds": 0}
SLOW_SWEEP = SWEEP | {"settle_seconds": 60}
TIMEOUT = 30


class Meter(socketserver.ThreadingTCPServer):
    """The simulated source meter. It refuses connections until `plug_in`."""

    daemon_threads = True

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Session, bind_and_activate=False)
        self.server_bind()
        self.device = get_devices(HERE / "arqonbus_instrument/simulator.yaml", False)["GPIB0::24::INSTR"]
        self.commands, self.changed, self.thread = [], threading.Condition(), None
        self.hang_up_at, self.ignored, self.connection_count = None, None, 0

    def plug_in(self):
        self.server_activate()
        self.thread = threading.Thread(target=self.serve_forever, args=(0.01,))
        self.thread.start()

    def exchange(self, command):
        with self.changed:
            self.commands.append(command)
            self.changed.notify_all()
            if command == self.ignored:
                return b""
            self.device.write(f"{command}\n".encode())
            return b"".join(iter(lambda: self.device.read()[0], b""))

    def wait_for(self, command, count=1):
        with self.changed:
            assert self.changed.wait_for(lambda: self.commands.count(command) >= count, TIMEOUT), self.commands

    def is_on(self):
        return self.exchange(":OUTP?") == b"1\n"


class Session(socketserver.StreamRequestHandler):
    def handle(self):
        self.server.connection_count += 1
        with suppress(ConnectionError):
            for line in self.rfile:
                if line.decode().strip() == self.server.hang_up_at:
                    return
                self.request.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 1)
                self.wfile.write(self.server.exchange(line.decode().strip()))


@pytest.fixture
def meter():
    with Meter() as meter:
        yield meter
        if meter.thread:
            meter.shutdown()


@pytest.fixture
def jobs(bus, prefix):
    name = bus.create_topic(f"{prefix}.jobs", exclusive=True).name
    bus.configure_queue(name, require_silence=True)
    return name


@pytest.fixture
def config(meter, jobs):
    return f"""
        jobs_topic = "{jobs}"
        calibration = "cal-7"
        lease_ms = "3s"
        [settings]
        resource = "TCPIP::127.0.0.1::{meter.server_address[1]}::SOCKET"
        library = "@py"
        amps_max = 5
    """


@pytest.fixture
def start(daemon, config):
    return lambda: daemon(COMMAND, config)


def wait_until(condition):
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.02)


def validate(kind, document):
    jsonschema.validate(document, json.loads((HERE / f"{kind}.schema.json").read_text()))


def error_of(job):
    with pytest.raises(JobFailed) as failed:
        job.result(TIMEOUT)
    validate("result", failed.value.result.json())
    return str(failed.value)


def test_sweep_bad_jobs_stop_and_replay(bus, arqon, meter, daemon, config, jobs):
    meter.plug_in()
    # No lease, command or sweep may time out here.
    daemon(COMMAND, config.replace('"3s"', '"30s"') + "timeout_seconds = 10")
    assert meter.connection_count == 0
    validate("job", SWEEP)
    result = bus.submit(jobs, SWEEP).result(TIMEOUT)
    measured = result.json()
    validate("result", measured)
    assert (measured["volts"], measured["amps"]) == ([-1, 0, 1, 2], [-0.001, 0, 0.001, 0.002])
    assert (result.instrument, result.calibration, measured["simulated"]) == ("SIM-0001", "cal-7", False)
    assert "limited_points" not in measured
    assert not meter.is_on()

    meter.commands.clear()
    replay = arqon("replay", "start", "--source", jobs, "--operator", "instrument")
    replayed = bus.consume(replay["results"]).next(TIMEOUT)
    assert (replayed.json()["amps"], replayed.json()["simulated"]) == (measured["amps"], True)
    assert (replayed.instrument, replayed.calibration, meter.commands) == (None, None, [])

    for change, error in [
        ({"stop_volts": -11}, "stop_volts: is -11, the limit is 10"),
        ({"points": 1001}, "points: 1001 is greater than the maximum of 1000"),
        ({"points": 1000, "settle_seconds": 2}, "may take 2260 s, the limit is 1800 s"),
        ({"volts": 1}, "'volts' was unexpected"),
        ({"limit_amps": 2}, "limit_amps: the instrument refused"),
    ]:
        assert error in error_of(bus.submit(jobs, SWEEP | change))
    assert ":OUTP 1" not in meter.commands
    budget = bus.budget(jobs)
    assert (budget.runs.spent, budget.joules.spent) == (1, pytest.approx(measured["joules"], abs=1e-6))

    limited = bus.submit(jobs, SWEEP | {"limit_amps": 0.002}).result(TIMEOUT).json()
    validate("result", limited)
    assert limited["limited_points"] == [3]
    for reading, error in [
        ("+9.9E37", "overflow"),
        ("-9.9E37", "overflow"),
        ("nan", "overflow"),
        ("x", "not a number"),
    ]:
        meter.device.add_dialogue(":READ?", reading)
        assert error in error_of(bus.submit(jobs, SWEEP))
        assert not meter.is_on()
    meter.commands.clear()

    slow = bus.submit(jobs, SLOW_SWEEP)
    meter.wait_for(":OUTP 1")
    try:
        # One stop waits only 2 s for the pulse to end.
        wait_until(lambda: bus.stop_operator("instrument", now=True).silent)
        assert not meter.is_on()
        assert "EFFECT_UNKNOWN" in error_of(slow)
    finally:
        bus.resume_operator("instrument")


@pytest.mark.full
def test_jobs_wait_for_an_absent_and_then_busy_instrument(bus, meter, start, jobs):
    submitted = [bus.submit(jobs, SWEEP) for _ in range(2)]
    process = start()
    wait_until(lambda: "refused" in process.log.read_text())
    meter.exchange(":OUTP 1")
    meter.plug_in()
    meter.wait_for(":OUTP?", count=2)
    assert "*RST" not in meter.commands
    meter.exchange(":OUTP 0")
    results = [job.result(TIMEOUT) for job in submitted]
    assert [(result.offset, result.outcome) for result in results] == [(0, "succeeded"), (1, "succeeded")]
    assert "is in use: its output is on" in process.log.read_text()


@pytest.mark.full
def test_output_is_off_after_a_dropped_connection_and_after_a_killed_gateway(bus, meter, start, jobs):
    meter.plug_in()
    process = start()
    meter.hang_up_at = ":READ?"
    assert "EFFECT_UNKNOWN" in error_of(bus.submit(jobs, SWEEP))
    assert not meter.is_on()

    slow = bus.submit(jobs, SLOW_SWEEP)
    meter.wait_for(":OUTP 1", count=2)
    process.kill()
    meter.ignored = ":OUTP 0"
    start()
    wait_until(lambda: "the output is still on" in (bus.budget(jobs).silence_error or ""))
    assert bus.budget(jobs).open_pulses
    meter.ignored = None
    wait_until(lambda: not bus.budget(jobs).open_pulses)
    assert not meter.is_on()
    assert "EFFECT_UNKNOWN" in error_of(slow)
    assert meter.commands.count(":OUTP 1") == 2


@pytest.mark.full
def test_neither_a_standby_nor_a_woken_gateway_touches_the_instrument(bus, meter, start, jobs):
    meter.plug_in()
    frozen = start()
    bus.submit(jobs, SLOW_SWEEP)
    meter.wait_for(":SYST:ERR?", count=2)
    start()
    assert (meter.connection_count, meter.is_on()) == (1, True)

    frozen.send_signal(signal.SIGSTOP)
    second = bus.submit(jobs, SLOW_SWEEP)
    meter.wait_for(":SYST:ERR?", count=4)
    meter.commands.clear()
    frozen.send_signal(signal.SIGCONT)
    frozen.terminate()
    frozen.wait(TIMEOUT)
    assert meter.commands == []
    second.cancel()
    wait_until(lambda: not meter.is_on())


@pytest.mark.full
def test_a_late_reading_on_a_serial_line_is_not_taken_for_another_answer(bus, meter, daemon, jobs):
    """The first reading arrives after its timeout, and looks like an output that is off. The output sticks."""
    instrument, port = os.openpty()

    def serve():
        late, is_first = b"", True
        with suppress(OSError), open(instrument, newline="\r") as commands:
            for command in commands:
                answer = meter.exchange(command.strip()).replace(b"\n", b"\r")
                if is_first and command == ":READ?\r":
                    late, is_first = b"0\r", False
                else:
                    os.write(instrument, late + answer)
                    late = b""

    threading.Thread(target=serve, daemon=True).start()
    config = rf"""
        jobs_topic = "{jobs}"
        [settings]
        resource = "ASRL{os.ttyname(port)}::INSTR"
        library = "@py"
        baud_rate = 57600
        read_termination = "\r"
        write_termination = "\r"
        timeout_seconds = 1
        reading_seconds = 1
    """
    daemon(COMMAND, config)
    meter.ignored = ":OUTP 0"
    assert "EFFECT_UNKNOWN" in error_of(bus.submit(jobs, SWEEP))
    assert "the output is still on" in bus.budget(jobs).silence_error
    meter.ignored = None
    assert bus.submit(jobs, SWEEP).result(TIMEOUT).json()["amps"] == [-0.001, 0, 0.001, 0.002]
    assert termios.tcgetattr(port)[4] == termios.B57600
    os.close(port)


@pytest.mark.full
def test_self_test_names_what_is_wrong(meter, config, self_test):
    def failed(reading_seconds=2):
        return self_test(COMMAND, f"{config}reading_seconds = {reading_seconds}")

    assert "refused" in failed()["connection"]
    meter.plug_in()
    assert (failed(), meter.is_on()) == ({}, False)
    assert "raise settings.reading_seconds" in failed(1e-9)["speed"]
    meter.ignored = ":OUTP 1"
    assert "interlock" in failed()["reading"]
    meter.ignored = ":OUTP 0"
    assert "by hand" in failed()["silence"]
    meter.ignored = None
    assert (list(failed()), meter.is_on()) == (["idle"], True)


@pytest.mark.full
def test_settings_that_cannot_work_are_refused(daemon, config):
    for text, error in [
        (f"{config}baud_rate = 9600", "settings.baud_rate: "),
        (f"{config}reading_seconds = 3", "settings.reading_seconds: is 3, the limit is 2"),
        (config.replace("TCPIP::", ""), "settings.resource: "),
    ]:
        refused = daemon(COMMAND, text, wait=False)
        assert refused.wait(TIMEOUT) == 1
        assert error in refused.log.read_text()


@pytest.mark.full
def test_sample_configuration_needs_an_exclusive_queue(bus, daemon, jobs, prefix):
    sample = (HERE / "instrument.toml").read_text()
    bus.create_topic(f"{prefix}-shared.jobs")
    refused = daemon(COMMAND, f'jobs_topic = "{prefix}-shared.jobs"\n{sample}', wait=False)
    assert refused.wait(TIMEOUT) == 1
    assert "is not exclusive" in refused.log.read_text()
    daemon(COMMAND, f'jobs_topic = "{jobs}"\n{sample}')
    assert bus.submit(jobs, SWEEP).result(TIMEOUT).json()["simulated"]
