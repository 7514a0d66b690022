"""Silence hooks: which end of a `with` block is evidence, and what runs before the process exits."""

from __future__ import annotations

import asyncio
import signal
import subprocess
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from itertools import count
from queue import Queue
from typing import Any

import pytest

from arqonbus import AsyncBusClient, BusClient, Invalid, Job, LocalBus, Pulse, PulseInterrupted

TIMEOUT = 60.0

Script = Callable[..., "subprocess.Popen[str]"]

_numbers = count()


class Bench:
    """An exclusive queue with one job."""

    def __init__(self, bus: BusClient) -> None:
        self.bus, self.name = bus, f"bench-{next(_numbers)}"
        self.jobs = bus.create_topic(f"{self.name}.jobs", exclusive=True).name
        bus.submit(self.jobs, {})

    def start(self, **options: Any) -> None:
        self.bus.register_operator(self.name, self.name)
        self.worker = self.bus.worker(self.jobs, operator_id=self.name, **options)

    def take(self, **options: Any) -> Job:
        self.start(**options)
        job = self.worker.next(TIMEOUT)
        assert job is not None
        return job

    def open_reasons(self) -> list[str]:
        return [pulse.reason for pulse in self.bus.budget(self.jobs).open_pulses]

    def is_silent(self) -> bool:
        return self.bus.stop_operator(self.name, now=True).silent


@pytest.fixture
def bench(bus: BusClient) -> Bench:
    return Bench(bus)


def wait_until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.02)


def interrupted(pulse: Pulse) -> None:
    pulse.wait(TIMEOUT)


def cannot_switch_off(pulse: Pulse) -> None:
    try:
        pulse.wait(TIMEOUT)
    finally:
        raise OSError


def interrupted_after_an_error(pulse: Pulse) -> None:
    try:
        raise OSError
    finally:
        pulse.wait(TIMEOUT)


@pytest.mark.parametrize("block", [interrupted, cannot_switch_off, interrupted_after_an_error])
def test_without_a_hook_an_exception_leaves_the_pulse_open(bench: Bench, block: Callable[[Pulse], None]) -> None:
    job = bench.take()
    with pytest.raises(PulseInterrupted), job.fire(seconds=0.01) as pulse:
        block(pulse)
    job.ack()
    [reason] = bench.open_reasons()
    assert ("longer than the time" if block is interrupted else "its handler raised OSError") in reason
    assert not bench.is_silent()


def test_without_a_hook_a_block_that_handles_its_interruption_closes_the_pulse(bench: Bench) -> None:
    job = bench.take()
    with pytest.raises(PulseInterrupted), job.fire(seconds=0.01) as pulse, suppress(PulseInterrupted):
        pulse.wait(TIMEOUT)
    job.ack()
    assert bench.open_reasons() == []


def test_collected_pulse_stays_open(bench: Bench) -> None:
    job = bench.take()
    job.fire().__enter__()
    job.ack()
    wait_until(bench.open_reasons)


@pytest.mark.parametrize("owner", ["gateway", "pulse"])
def test_hook_runs_again_if_the_block_can_have_overtaken_it(bench: Bench, owner: str) -> None:
    is_off = threading.Event()
    options: dict[str, Any] = {"gateway": {}, "pulse": {}, owner: {"silence": is_off.set}}
    job = bench.take(**options["gateway"])
    with pytest.raises(PulseInterrupted), job.fire(seconds=0.01, **options["pulse"]) as pulse:
        assert is_off.wait(TIMEOUT) and pulse.holds_rig
        is_off.clear()
        pulse.used(joules=48)
    job.ack()
    # One stop waits only 2 s for the hook.
    wait_until(bench.is_silent)
    assert is_off.is_set()
    assert bench.bus.budget(bench.jobs).joules.spent == 48
    assert not pulse.holds_rig


@pytest.mark.full
@pytest.mark.parametrize("owner", ["gateway", "pulse"])
def test_failed_hook_is_retried_and_holds_the_next_job(bench: Bench, owner: str) -> None:
    calls, is_plugged_in = Queue[None](), threading.Event()

    def silence() -> None:
        calls.put(None)
        if not is_plugged_in.is_set():
            raise OSError("unplugged")

    options: dict[str, Any] = {"gateway": {}, "pulse": {}, owner: {"silence": silence}}
    job, following = bench.take(lease=3, **options["gateway"]), bench.bus.submit(bench.jobs, {})
    with suppress(KeyError, PulseInterrupted), job.fire(**options["pulse"]):
        raise KeyError
    job.ack()
    for _ in range(5):
        calls.get(timeout=TIMEOUT)
    assert "silence raised OSError('unplugged')" in str(bench.bus.budget(bench.jobs).silence_error)
    assert following.describe().state == "waiting"
    is_plugged_in.set()
    assert bench.worker.next(TIMEOUT) is not None
    assert bench.open_reasons() == []


@pytest.mark.full
def test_hung_hook_is_not_run_beside_itself_or_for_a_call_that_has_timed_out(bench: Bench) -> None:
    calls, returns = Queue[None](), threading.Event()

    def silence() -> None:
        calls.put(None)
        returns.wait()

    # The hook hangs for another queue, so that one timeout is enough.
    other = Bench(bench.bus)
    job = bench.take()
    with bench.bus.worker(other.jobs, operator_id=bench.name, silence=silence) as worker:
        hanging = worker.next(TIMEOUT)
        assert hanging is not None
        with suppress(KeyError), hanging.fire():
            raise KeyError
        calls.get(timeout=TIMEOUT)
        with pytest.raises(PulseInterrupted, match="within 30 s"), job.fire(silence=silence):
            raise KeyError
        for queue in bench, other:
            wait_until(queue.open_reasons)
            bench.bus.acknowledge_pulses(queue.jobs, through=1, reason="unplugged it")
        returns.set()
    bench.worker.close()
    assert calls.empty()


@pytest.mark.full
def test_cancelled_block_holds_the_queue_until_it_is_acknowledged(bench: Bench, local_bus: LocalBus) -> None:
    async def main() -> None:
        async with await AsyncBusClient.connect(local_bus.url, token=local_bus.token) as bus:
            await bus.configure_queue(bench.jobs, require_silence=True)
            await bus.register_operator(bench.name, bench.name)
            worker = await bus.worker(bench.jobs, operator_id=bench.name, lease=2)
            job, following = await worker.next(), bench.bus.submit(bench.jobs, {})
            assert job is not None
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(None) as limit, job.fire() as pulse:
                    limit.reschedule(0)
                    await pulse.wait(TIMEOUT)
            await job.ack()
            status = await bus.stop_operator(bench.name, now=True)
            [opened] = (await bus.budget(bench.jobs)).open_pulses
            assert (opened.topic, opened.offset, opened.reason) == (bench.jobs, 0, "its handler raised CancelledError")
            assert (status.silent, status.open_pulses, status.unconfirmed) == (False, [opened], [opened.worker])
            await bus.resume_operator(bench.name)
            wait_until(lambda: "acknowledge" in (following.status().wait_message or ""))
            assert not (await bus.acknowledge_pulses(bench.jobs, through=opened.id, reason="checked")).open_pulses
            assert await worker.next() is not None

    asyncio.run(asyncio.wait_for(main(), TIMEOUT))


@pytest.mark.full
def test_stop_of_an_unknown_type_is_unconfirmed_in_the_released_fields_too(bus: BusClient) -> None:
    confirmed, unconfirmed, _, not_stored = status = bus.stop_operator("lmap", now=True)
    assert (confirmed, unconfirmed, not_stored, status.silent) == ([], ["lmap"], None, False)


def test_hook_that_cannot_work_is_refused(bench: Bench, jobs: str) -> None:
    with pytest.raises(Invalid, match="silence must be a plain function"):
        bench.bus.subscribe(bench.jobs, print, silence=asyncio.Event().wait)
    with pytest.raises(Invalid, match="silence.*exclusive queue"):
        bench.bus.worker(jobs, silence=print)
    with pytest.raises(Invalid, match="operator_id"):
        bench.bus.worker(bench.jobs, silence=print)
    job, coroutine = bench.take(), asyncio.sleep(0)
    with pytest.raises(PulseInterrupted, match="returned an awaitable"), job.fire(silence=lambda: coroutine):
        raise KeyError
    coroutine.close()


GATEWAY = """
import asyncio, os, resource, signal, sys, threading, time
from arqonbus import AsyncBusClient, BusClient

name, style, block, owner, ending = sys.argv[1:]
resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
signal.signal(signal.SIGHUP, signal.SIG_DFL)
signal.signal(signal.SIGQUIT, signal.SIG_DFL)
jobs, is_on = f"{name}.jobs", threading.Event()

def silence():
    if ending == "SIGINT":
        os.kill(os.getpid(), signal.SIGINT)
    time.sleep(0.2)  # a slow device
    print("off")

options = {"gateway": {}, "pulse": {}, owner: {"silence": silence}}

def switch_on():
    print("on")
    is_on.set()
    if ending.startswith("SIG"):
        os.kill(os.getpid(), signal.Signals[ending])
    if block == "blocked":
        time.sleep(600)

def flash(bus, job):
    with job.fire(**options["pulse"]) as pulse:
        switch_on()
        pulse.wait(600)

async def flash_async(bus, job):
    async with job.fire(**options["pulse"]):
        switch_on()
        await asyncio.sleep(600)

async def main():
    bus = await AsyncBusClient.connect()
    await bus.register_operator(name, name)
    bus.subscribe(jobs, flash_async, **options["gateway"])
    await bus.run_forever(drain=0)

if style == "asyncio":
    sys.exit(asyncio.run(main()))
bus = BusClient.connect()
bus.register_operator(name, name)
if style == "worker":
    for job in bus.worker(jobs, operator_id=name, **options["gateway"]):
        flash(bus, job)
bus.subscribe(jobs, flash, **options["gateway"])
if style == "run_forever":
    sys.exit(bus.run_forever(drain=0))
bus.start(drain=0 if "close" in ending else 600)
is_on.wait()
time.sleep(600) if ending.startswith("SIG") else exec(ending)
"""

EXITS = [
    ("run_forever", "blocked", "pulse", "SIGQUIT", -signal.SIGQUIT),
    ("run_forever", "blocked", "gateway", "SIGTERM", 0),
    ("run_forever", "waits", "gateway", "SIGINT", None),
    ("asyncio", "blocked", "gateway", "SIGHUP", -signal.SIGHUP),
    ("asyncio", "blocked", "gateway", "SIGTERM", 0),
    ("asyncio", "waits", "gateway", "SIGTERM", 0),
    ("worker", "blocked", "gateway", "SIGTERM", -signal.SIGTERM),
    ("worker", "waits", "gateway", "SIGINT", None),
    ("worker", "waits", "pulse", "SIGINT", None),
    ("worker", "waits", "pulse", "SIGUSR1", -signal.SIGUSR1),
    ("start", "waits", "gateway", "SIGTERM", -signal.SIGTERM),
    ("start", "waits", "gateway", "sys.exit(3)", 3),
    ("start", "blocked", "pulse", "raise KeyError", 1),
    ("start", "waits", "gateway", "os._exit(3)", 3),
    ("start", "waits", "gateway", "bus.close(); signal.raise_signal(signal.SIGKILL)", -signal.SIGKILL),
]


@pytest.mark.parametrize(
    ("style", "block", "owner", "ending", "code"),
    [
        ("run_forever", "waits", "gateway", "SIGHUP", -signal.SIGHUP),
        *(pytest.param(*case, marks=pytest.mark.full) for case in EXITS),
    ],
)
def test_hook_runs_before_the_process_exits(
    bench: Bench, script: Script, style: str, block: str, owner: str, ending: str, code: int | None
) -> None:
    """The exit code after repeated SIGINTs depends on where they arrive."""
    gateway = script(GATEWAY, bench.name, style, block, owner, ending)
    output, errors = gateway.communicate(timeout=TIMEOUT)
    assert output.startswith("on\noff\n") and code in (None, gateway.returncode), errors
    # A block that never ends could have started the hardware again.
    assert bench.is_silent() == (block == "waits"), errors


FREEZES = """
import signal, sys
from arqonbus import BusClient, PulseInterrupted

bus = BusClient.connect()
bus.register_operator(sys.argv[1], sys.argv[1])
worker = bus.worker(f"{sys.argv[1]}.jobs", operator_id=sys.argv[1], lease=2)
job = worker.next()
try:
    with job.fire(silence=lambda: print("off")) as pulse:
        worker.stop()
        signal.raise_signal(signal.SIGSTOP)
except PulseInterrupted:
    print(pulse.holds_rig)
"""


@pytest.mark.full
def test_hook_of_a_pulse_does_not_run_while_a_successor_has_the_rig(bench: Bench, script: Script) -> None:
    frozen = script(FREEZES, bench.name)
    wait_until(bench.open_reasons)
    bench.start(silence=lambda: None)
    # A job that is leased before the successor's hook has run may not fire, and is returned.
    wait_until(lambda: not bench.open_reasons())
    bench.bus.submit(bench.jobs, {})
    job = bench.worker.next(TIMEOUT)
    assert job is not None
    with job.fire():
        frozen.send_signal(signal.SIGCONT)
        assert frozen.communicate(timeout=TIMEOUT)[0] == "False\n"


KEEPS_SIGNALS = """
import signal, sys, threading
from arqonbus import BusClient

signal.signal(signal.SIGHUP, signal.SIG_IGN)
signal.signal(signal.SIGUSR1, lambda *_: print("handled"))
is_on = threading.Event()

def flash(bus, job):
    with job.fire() as pulse:
        is_on.set()
        threading.main_thread().join()
        pulse.wait(0.5)
        print("complete")

bus = BusClient.connect()
bus.register_operator(sys.argv[1], sys.argv[1])
bus.subscribe(f"{sys.argv[1]}.jobs", flash)
bus.start(drain=0)
is_on.wait()
signal.raise_signal(signal.SIGHUP)
signal.raise_signal(signal.SIGUSR1)
"""


@pytest.mark.full
def test_pulse_without_a_hook_outlasts_the_applications_signals_and_main_thread(bench: Bench, script: Script) -> None:
    gateway = script(KEEPS_SIGNALS, bench.name)
    assert (gateway.communicate(timeout=TIMEOUT)[0], gateway.returncode) == ("handled\ncomplete\n", 0)
