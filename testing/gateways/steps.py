"""One cell of the table: a device, its queue and its gateways, with the steps that cases are made of.

Gateway A fires job 1. Gateway B is its standby or, in a cell without one, its replacement.
"""

import re
from threading import Semaphore

from arqonbus import JobFailed
from cluster import TIMEOUT, wait_until
from gateways import KINDS

LONG_LEASE = 10 * TIMEOUT
"""Seconds. No case can pass by waiting for it."""
STARTING = Semaphore(3)
"""Starting all gateways at once would starve the nodes."""


class PulseEndedEarly(Exception):
    """The first pulse ended before the case could disturb it, as when a busy machine delays a lease renewal."""


class Bench:
    def __init__(self, cluster, devices, kind, setup, lease_factor):
        self.cluster, self.bus, self.kind, self.has_standby = cluster, cluster.bus, kind, setup == "standby"
        self.name, self.topic = f"{kind}-{setup}", f"{kind}-{setup}.jobs"
        self.directory = cluster.directory / self.name
        self.directory.mkdir()
        self.device = devices.Device("grpc" if kind == "grpc" else "http")
        self.port, self.gateways, self.jobs = self.device.port(), {}, {}
        self.changes_when_silent, self.lease_factor = None, lease_factor

    def begin(self, *, hook, lease=None, require_silence=False, **budget):
        """Returns during the pulse of job 1, with job 2 waiting. `lease` is that of gateway A."""
        self.has_hook = hook
        self.leases = {"A": lease * self.lease_factor if lease else LONG_LEASE, "B": LONG_LEASE}
        with STARTING:
            self.bus.create_topic(self.topic, exclusive=True)
            self.bus.configure_queue(self.topic, require_silence=require_silence)
            self.bus.budget(self.topic, **budget)
            self.start("A")
            self.jobs = {number: self.bus.submit(self.topic, {"number": number}) for number in (1, 2)}
            self.wait_until(self.device.log, "a job to fire")
            if self.has_standby:
                self.start("B")
                self.wait_until(lambda: self.instance_count() == 2, "the standby to register")
        self.expect_first_pulse()

    def expect_first_pulse(self):
        log = self.device.log()
        assert not (log[1:2] == ["B off"] and self.leases["A"] == LONG_LEASE), "the standby has touched the device"
        if log != ["A on 1"]:
            raise PulseEndedEarly(log)

    def start(self, name):
        """Starts a gateway, unless it runs already."""
        if name not in self.gateways:
            self.gateways[name] = self.cluster.spawn(KINDS[self.kind](self, name), self.directory / f"{name}.log")

    def end(self, name, signal):
        gateway = self.gateways.pop(name)
        gateway.send_signal(signal)
        self.wait_until(lambda: gateway.poll() is not None, f"{name} to exit")

    def instance_count(self):
        _, listed = self.cluster.arqon("operator", "list")
        return sum(operator["operator_type"] == self.name for operator in listed["operators"])

    def wait_until(self, condition, what):
        def holds():
            for name, gateway in self.gateways.items():
                assert gateway.poll() is None, f"{name} has exited"
            return condition()

        return wait_until(holds, what)

    def wait_for_pulse(self, number):
        self.wait_until(lambda: any(it.endswith(f" on {number}") for it in self.device.log()), f"job {number} to fire")

    def wait_until_off(self):
        self.wait_until(lambda: not self.device.is_on(), "the output to go off")

    def wait_for_gauge(self, name, value):
        self.wait_until(lambda: self.cluster.gauge(name, self.topic) == value, f"{name} to be {value}")

    def wait_for_open_pulse(self):
        self.wait_until(lambda: self.bus.budget(self.topic).open_pulses, "an open pulse")

    def expect_held_back(self, reason):
        """Job 2 has not fired, and the queue gives `reason` for that."""

        def is_explained():
            explanation = self.jobs[2].status().wait_message or ""
            assert not any(it.endswith(" on 2") for it in self.device.log()), "job 2 has fired"
            return reason in explanation

        self.wait_until(is_explained, f"job 2 to wait with {reason!r}")

    def stop(self):
        code, report = self.cluster.arqon("operator", "stop", self.name, "--now")
        assert not (report["silent"] and self.device.is_on()), f"reported silent, but the output is on: {report}"
        assert code == (0 if report["silent"] else 1), report
        return report

    def expect_silent(self):
        """A stop waits only 2 s for evidence, so it is repeated on a busy machine."""
        self.wait_until(lambda: self.stop()["silent"], "a stop to report silence")
        self.changes_when_silent = self.changes()

    def expect_unconfirmed(self):
        self.wait_until(lambda: self.stop()["open_pulses"], "a stop to name the pulse")
        assert self.device.is_on()

    def resume(self):
        assert self.changes_when_silent in (None, self.changes()), "the output has changed after silence was reported"
        self.changes_when_silent = None
        assert self.bus.resume_operator(self.name), "the stop was lifted already"

    def acknowledge(self):
        self.device.off("administrator")
        code, report = self.cluster.arqon("queue", "acknowledge", self.topic, "--reason", "switched off by hand")
        assert code == 0, report

    def result(self, number):
        try:
            return self.jobs[number].result(TIMEOUT)
        except JobFailed as failure:
            return failure

    def complete(self, number):
        self.wait_for_pulse(number)
        assert self.device.log()[-1].endswith(f" on {number}"), "the device was touched during the pulse"
        self.device.finish()
        assert self.jobs[number].result(TIMEOUT).outcome == "succeeded"

    def changes(self):
        return ", ".join(it for it in self.device.log() if not it.endswith(("again", "refused")))

    def conclude(self, changes):
        """Job 2 succeeds, job 1 has ended with an unknown effect, and the output's history matches `changes`."""
        self.complete(2)
        assert "EFFECT_UNKNOWN" in str(self.result(1)), self.result(1)
        assert re.fullmatch(f"{changes}, timer off", self.changes()), f"expected {changes}"

    def describe(self):
        logs = [f"{log}:\n{log.read_text()[-1_500:]}" for log in sorted(self.directory.glob("*.log"))]
        return "\n".join([f"device: {self.device.log()}", *logs])
