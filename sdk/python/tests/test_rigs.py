"""Hardware: pulses, budgets, stops and provenance."""

from __future__ import annotations

import asyncio
import json
import math
import os
import signal
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from itertools import count
from queue import Queue
from typing import TYPE_CHECKING, Any

import pytest

from arqonbus import (
    AsyncBusClient,
    AsyncJobMessage,
    BusClient,
    DeviceUnavailable,
    Invalid,
    JobFailed,
    JobHandle,
    JobMessage,
    PulseInterrupted,
    PulseRefused,
    StopStatus,
    new_event,
)

if TYPE_CHECKING:
    from arqonbus.testing import LocalBus

TIMEOUT = 30.0

_numbers = count()


class Rig:
    """An exclusive queue, and an operator type of its own."""

    def __init__(self, bus: BusClient) -> None:
        self.bus, self.name = bus, f"rig-{next(_numbers)}"
        self.jobs = f"{self.name}.jobs"
        assert bus.create_topic(self.jobs, exclusive=True).exclusive

    def serve(self, handler: Callable[[JobMessage], object], lease: float = 30.0, **options: Any) -> None:
        self.bus.register_operator(self.name, self.name, **options)
        self.bus.subscribe(self.jobs, lambda bus, job: handler(job), lease=lease, replays="also", replay_safe=True)
        self.bus.start()

    def submit(self, **payload: object) -> JobHandle:
        return self.bus.submit(self.jobs, payload)


@pytest.fixture
def rig(bus: BusClient) -> Rig:
    return Rig(bus)


def stop_requests() -> Iterator[None]:
    """An emergency stop waits 2 s for confirmations. It may be repeated only if it has used all of that time."""
    deadline = time.monotonic() + TIMEOUT
    while (started := time.monotonic()) < deadline:
        yield
        assert time.monotonic() - started >= 2, "the stop did not wait for a confirmation"
    pytest.fail("the stop was not confirmed")


def confirmed_stop(bus: BusClient, operator_type: str) -> StopStatus:
    statuses = (bus.stop_operator(operator_type, now=True) for _ in stop_requests())
    return next(status for status in statuses if status.confirmed and not status.unconfirmed)


def failure_of(job: JobHandle) -> JobFailed:
    with pytest.raises(JobFailed) as failed:
        job.result(TIMEOUT)
    return failed.value


def test_actual_cost_replaces_the_worst_case_and_jobs_wait_for_budget(rig: Rig) -> None:
    refusals, silenced = Queue[PulseRefused](), threading.Event()

    def flash(job: JobMessage) -> object:
        try:
            with job.fire(joules=job.payload["joules"], seconds=600, silence=silenced.set) as pulse:
                pulse.used(joules=1.5)
        except PulseRefused as refusal:
            refusals.put(refusal)
            raise
        return {"attempt": job.attempt}

    rig.bus.budget(rig.jobs, joules=3)
    rig.serve(flash)
    rig.submit(joules=2).result(TIMEOUT)
    assert "may need 4" in str(failure_of(rig.submit(joules=4)))
    assert refusals.get(timeout=TIMEOUT).retry_in is None
    waiting = rig.submit(joules=2)
    assert refusals.get(timeout=TIMEOUT).code == "BUDGET_EXCEEDED"
    budget = rig.bus.budget(rig.jobs)
    assert (budget.runs, budget.joules, budget.unreported_pulses) == ((1, None), (1.5, 3), 0)
    assert 0 < budget.seconds.spent < 600
    assert rig.bus.budget(rig.jobs, joules=math.inf, reset=True).joules == (0, None)
    assert waiting.result(TIMEOUT).json() == {"attempt": 1}
    assert not silenced.is_set()


@pytest.mark.full
def test_resource_limits_of_the_registration_limit_pulses(rig: Rig) -> None:
    def flash(job: JobMessage) -> None:
        with job.fire(**job.payload):
            pass

    rig.serve(flash, resource_limits={"max_runs": 2, "max_energy_joules": 1.0})
    assert "max_runs is 2" in str(failure_of(rig.submit(runs=3)))
    assert "max_energy_joules is 1" in str(failure_of(rig.submit(joules=2)))
    assert "joules is -1" in str(failure_of(rig.submit(joules=-1)))


@pytest.mark.full
def test_stop_silences_a_blocked_handler_and_is_confirmed_once_the_block_is_left(rig: Rig) -> None:
    started, io_returns, silenced = threading.Event(), threading.Event(), Queue[threading.Thread]()

    def flash(job: JobMessage) -> object:
        with job.fire(silence=lambda: silenced.put(threading.current_thread())):
            started.set()
            io_returns.wait(TIMEOUT)
        return {}

    rig.serve(flash)
    first, second = rig.submit(), rig.submit()
    assert started.wait(TIMEOUT)
    status = rig.bus.stop_operator(rig.name, now=True, reason="smoke")
    assert silenced.get(timeout=TIMEOUT).name == "arqonbus-pulse"
    assert (status.confirmed, len(status.unconfirmed)) == ([], 1)
    io_returns.set()
    failed = failure_of(first)
    assert failed.code == "EFFECT_UNKNOWN"
    assert "emergency stop" in str(failed)
    assert confirmed_stop(rig.bus, rig.name).confirmed == status.unconfirmed
    assert second.describe().state == "waiting"
    assert rig.bus.resume_operator(rig.name)
    assert not rig.bus.resume_operator(rig.name)
    second.result(TIMEOUT)
    assert silenced.qsize() == 1, "the first call was no evidence, because the block was still running"


@pytest.mark.full
def test_idle_operator_confirms_a_stop(rig: Rig) -> None:
    rig.serve(lambda job: {})
    status = confirmed_stop(rig.bus, rig.name)
    assert (len(status.confirmed), status.unconfirmed, status.not_stored) == (1, [], None)


@pytest.mark.full
def test_failed_silence_confirms_no_stop(rig: Rig, caplog: pytest.LogCaptureFixture) -> None:
    def unplugged() -> None:
        raise OSError("unplugged")

    def flash(job: JobMessage) -> None:
        with job.fire(silence=unplugged):
            raise ValueError("overheated")

    rig.serve(flash)
    assert "the hardware may still be on: silence raised OSError('unplugged')" in str(failure_of(rig.submit()))
    assert "CANNOT SILENCE" in caplog.text
    assert len(rig.bus.stop_operator(rig.name, now=True).unconfirmed) == 1


@pytest.mark.full
def test_repeatable_job_fires_again_after_running_out_of_time(rig: Rig) -> None:
    def flash(job: JobMessage) -> object:
        with job.fire(seconds=0.01 if job.attempt == 1 else 600, silence=lambda: None) as pulse:
            pulse.wait(TIMEOUT if job.attempt == 1 else 0)
        return {"attempt": job.attempt}

    rig.serve(flash)
    once, repeatable = rig.submit(), rig.submit(repeatable=True)
    assert "longer than the time" in str(failure_of(once))
    assert repeatable.result(TIMEOUT).json() == {"attempt": 2}


def test_unavailable_device_makes_jobs_wait_in_order(rig: Rig, caplog: pytest.LogCaptureFixture) -> None:
    seen: list[tuple[int, int]] = []
    silenced = threading.Event()

    def flash(job: JobMessage) -> object:
        seen.append((job.payload["number"], job.attempt))
        with job.fire(silence=silenced.set) as pulse:
            # More often than a job has attempts.
            if len(seen) <= 6:
                pulse.abandon()
                raise DeviceUnavailable("the lamp is unplugged", retry_in=0.01)
        return {}

    jobs = [rig.submit(number=number) for number in range(3)]
    rig.serve(flash)
    jobs[-1].result(TIMEOUT)
    assert seen == [(0, 1)] * 7 + [(1, 1), (2, 1)]
    assert caplog.text.count("wait: the lamp is unplugged") == 1
    assert rig.bus.budget(rig.jobs).runs.spent == 3
    assert not silenced.is_set()


@pytest.mark.full
def test_operator_that_waits_for_its_device_leases_nothing_and_confirms_a_stop(rig: Rig) -> None:
    tried = Queue[None]()

    def flash(job: JobMessage) -> None:
        tried.put(None)
        raise DeviceUnavailable("the lamp is unplugged", retry_in=600)

    rig.submit(), rig.submit()
    rig.serve(flash)
    tried.get(timeout=TIMEOUT)
    assert len(confirmed_stop(rig.bus, rig.name).confirmed) == 1
    rig.bus.stop()
    assert tried.empty()


def test_waiting_job_names_the_missing_device(rig: Rig) -> None:
    def flash(job: JobMessage) -> None:
        raise DeviceUnavailable("the lamp is unplugged", retry_in=600)

    job, deadline = rig.submit(), time.monotonic() + TIMEOUT
    rig.serve(flash)
    while "is not ready: the lamp is unplugged" not in (message := job.status().wait_message or ""):
        assert time.monotonic() < deadline, message


def test_results_carry_provenance_and_a_replay_cannot_fire(rig: Rig, local_bus: LocalBus) -> None:
    def measure(job: JobMessage) -> object:
        if job.has_effects:
            return new_event({}, instrument="B-2")
        with pytest.raises(PulseRefused, match="--allow-effects") as refused, job.fire():
            pass
        return {"retry_in": refused.value.retry_in}

    rig.serve(measure, calibration="2026-12", instrument="A-1", commit="abc")
    result = rig.submit().result(TIMEOUT)
    assert (result.calibration, result.instrument, result.commit) == ("2026-12", "B-2", "abc")
    command = [local_bus.program, "replay", "start", "--source", rig.jobs, "--operator", f"{rig.name}@1", "--json"]
    environment = os.environ | {"ARQON_SERVER": local_bus.url, "ARQON_TOKEN": local_bus.token}
    replay = json.loads(subprocess.check_output(command, env=environment))
    simulated = rig.bus.consume(replay["results"]).next(TIMEOUT)
    assert simulated is not None
    assert (simulated.json(), simulated.calibration, simulated.commit) == ({"retry_in": None}, None, "abc")


def test_worker_job_is_silenced_by_an_exception_and_fires_twice(bus: BusClient) -> None:
    queue = bus.create_topic("bowls.jobs", exclusive=True, results="bowls.features")
    assert queue.results_topic == "bowls.features"
    bus.register_operator("bowls", "bowls")
    handle, silenced = bus.submit(queue.name, b"\xff"), Queue[None]()
    with bus.worker(queue.name, operator_id="bowls") as worker:
        job = worker.next(TIMEOUT)
        assert job is not None
        with pytest.raises(KeyError), job.fire(joules=1, silence=lambda: silenced.put(None)):
            raise KeyError
        assert silenced.qsize() == 1
        with pytest.raises(PulseInterrupted, match="unplugged"), job.fire(joules=2, silence=lambda: None):
            raise DeviceUnavailable("unplugged")
        with pytest.raises(Invalid, match="plain function"):
            job.fire(silence=asyncio.Event().wait)
        job.complete({}, calibration="c")
        assert len(confirmed_stop(bus, "bowls").confirmed) == 1
    assert handle.result(TIMEOUT).calibration == "c"
    assert bus.budget(queue.name).joules.spent == 3


def test_async_pulse_is_silenced_while_the_loop_is_blocked(rig: Rig, local_bus: LocalBus) -> None:
    silenced, observed = threading.Event(), list[bool]()

    async def flash(bus: AsyncBusClient, job: AsyncJobMessage) -> object:
        async with job.fire(joules=2, seconds=job.payload["seconds"], silence=silenced.set) as pulse:
            if job.payload["seconds"] < 1:
                observed.extend([silenced.wait(TIMEOUT), pulse.interrupted])
            await pulse.wait(0)
            pulse.used(joules=1)
        return {}

    async def main() -> None:
        async with await AsyncBusClient.connect(local_bus.url, token=local_bus.token) as bus:
            await bus.register_operator(rig.name, rig.name)
            bus.subscribe(rig.jobs, flash)
            running = asyncio.create_task(bus.run_forever())
            with pytest.raises(JobFailed, match="EFFECT_UNKNOWN"):
                await (await bus.submit(rig.jobs, {"seconds": 0.01})).result()
            await (await bus.submit(rig.jobs, {"seconds": 600})).result()
            assert (await bus.budget(rig.jobs)).joules.spent == 3
            for _ in stop_requests():
                if confirmed := (await bus.stop_operator(rig.name, now=True)).confirmed:
                    break
            assert len(confirmed) == 1
            assert await bus.resume_operator(rig.name)
            bus.stop()
            await running

    asyncio.run(asyncio.wait_for(main(), TIMEOUT))
    assert observed == [True, True]


GATEWAY = """
import sys, threading
from arqonbus import BusClient

def flash(bus, job):
    with job.fire(joules=2, silence=lambda: print("off")):
        print("on")
        threading.Event().wait()

bus = BusClient.connect()
bus.register_operator(sys.argv[1], sys.argv[1])
bus.subscribe(f"{sys.argv[1]}.jobs", flash, lease=1)
bus.run_forever(drain=0)
"""


@pytest.mark.parametrize("ending", [signal.SIGKILL, signal.SIGTERM])
@pytest.mark.full
def test_job_of_a_gateway_that_ends_in_mid_pulse_does_not_fire_again(
    rig: Rig, script: Callable[..., subprocess.Popen[str]], ending: int
) -> None:
    job, gateway = rig.submit(), script(GATEWAY, rig.name)
    assert gateway.stdout is not None
    assert gateway.stdout.readline() == "on\n"
    gateway.send_signal(ending)
    assert gateway.communicate(timeout=TIMEOUT)[0] == ("off\n" if ending == signal.SIGTERM else "")
    rig.serve(lambda job: {})
    assert failure_of(job).code == "EFFECT_UNKNOWN"
    assert rig.bus.budget(rig.jobs).joules.spent == 2


def test_gateway_silences_by_its_own_clock_while_the_bus_is_frozen(rig: Rig, local_bus: LocalBus) -> None:
    started, silenced = threading.Event(), threading.Event()

    def flash(job: JobMessage) -> None:
        with job.fire(silence=silenced.set) as pulse:
            started.set()
            pulse.wait(TIMEOUT)

    def signal_bus(number: int) -> None:
        for pidfd in local_bus._pidfds:
            with suppress(ProcessLookupError):
                signal.pidfd_send_signal(pidfd, number)

    # The lease must not run out before the bus is frozen.
    rig.serve(flash, lease=8)
    job = rig.submit()
    assert started.wait(TIMEOUT)
    signal_bus(signal.SIGSTOP)
    try:
        assert silenced.wait(TIMEOUT)
    finally:
        signal_bus(signal.SIGCONT)
    assert failure_of(job).code == "EFFECT_UNKNOWN"
