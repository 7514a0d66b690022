"""An operator shares the process, and its signals, with an application."""

import signal
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from subprocess import Popen

import pytest

from arqonbus import BusClient
from arqonbus.testing import LocalBus

Start = Callable[..., "Popen[str]"]

PRELUDE = """
import asyncio, ctypes, os, signal, sys, threading
from arqonbus import *

JOBS = sys.argv[1]

def state():
    wakeup = signal.set_wakeup_fd(-1)
    signal.set_wakeup_fd(wakeup)
    return signal.getsignal(signal.SIGINT), signal.getsignal(signal.SIGTERM), wakeup

def handle(bus, job):
    print("begun")
    input()
    return {"done": True}

async def handle_async(bus, job):
    return await asyncio.to_thread(handle, bus, job)

def operator(handler=handle):
    bus = BusClient.connect()
    bus.register_operator("test-1")
    bus.subscribe(JOBS, handler)
    return bus

async def async_operator():
    bus = await AsyncBusClient.connect()
    await bus.register_operator("test-1")
    bus.subscribe(JOBS, handle_async)
    return bus
"""


def expect(process: "Popen[str]", line: str) -> None:
    assert process.stdout is not None
    assert process.stdout.readline() == f"{line}\n", process.communicate(timeout=30)


OWN_HANDLER = "signal.signal(signal.SIGTERM, lambda *_: print('own handler'))"
RUN = "before = state(); operator().run_forever(); assert state() == before"


def run_async(setup: str = "", run: str = "await (await async_operator()).run_forever()") -> str:
    return f"""
async def main():
    {setup}
    before = state()
    {run}
    assert state() == before
asyncio.run(main())
"""


LOOP_HANDLER = "asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, print, 'own handler')"
TWO_OPERATORS = "await asyncio.gather(*[(await async_operator()).run_forever(signals=True) for _ in 'ab'])"


@pytest.mark.full
@pytest.mark.parametrize(
    ("program", "number"),
    [
        pytest.param(RUN, signal.SIGTERM, id="plain"),
        pytest.param(f"{OWN_HANDLER}; {RUN}", signal.SIGTERM, id="own handler"),
        pytest.param(
            "signal.signal(signal.SIGTERM, lambda *_: sys.exit(print('own handler'))); operator().run_forever()",
            signal.SIGTERM,
            id="own handler that exits",
        ),
        pytest.param(run_async(), signal.SIGINT, id="asyncio SIGINT"),
        pytest.param(run_async(), signal.SIGTERM, id="asyncio SIGTERM"),
        pytest.param(run_async(LOOP_HANDLER), signal.SIGTERM, id="own handler in the loop"),
        pytest.param(run_async(run=TWO_OPERATORS), signal.SIGTERM, id="two operators"),
    ],
)
def test_signal_drains_the_operator_and_handlers_are_restored(
    script: Start, bus: BusClient, jobs: str, program: str, number: signal.Signals
) -> None:
    job = bus.submit(jobs, {})
    process = script(PRELUDE + program, jobs)
    expect(process, "begun")
    process.send_signal(number)
    if "own handler" in program:
        expect(process, "own handler")
    assert process.communicate("\n", timeout=30)[1] == ""
    assert process.returncode == 0
    assert job.result(timeout=30).json() == {"done": True}


def test_sigterm_stays_caught_while_a_second_operator_starts_and_stops(script: Start, jobs: str) -> None:
    program = """
plain, defaults = signal.signal, []
def record(number, handler):
    defaults.extend([number] if (number, handler) == (signal.SIGTERM, signal.SIG_DFL) else [])
    return plain(number, handler)
signal.signal = record

async def main():
    first, second, ready = await async_operator(), await async_operator(), asyncio.Event()
    running = asyncio.create_task(first.run_forever(signals=True, on_ready=ready.set))
    await ready.wait()
    await second.run_forever(signals=True, on_ready=second.stop)
    print(len(defaults))
    first.stop()
    await running
    print(len(defaults))
asyncio.run(main())
"""
    assert script(PRELUDE + program, jobs).communicate(timeout=30) == ("0\n1\n", "")


def test_a_background_task_leaves_signals_to_the_application(script: Start, bus: BusClient, jobs: str) -> None:
    program = f"""
async def main():
    {LOOP_HANDLER}
    before = state()
    bus = await async_operator()
    task = asyncio.create_task(bus.run_forever())
    for _ in range(2):
        await (await bus.submit(JOBS, {{}})).result()
        assert state() == before
    bus.stop()
    await task
asyncio.run(main())
"""
    process = script(PRELUDE + program, jobs)
    expect(process, "begun")
    process.terminate()
    expect(process, "own handler")
    assert process.communicate("\n\n", timeout=30) == ("begun\n", "")
    assert process.returncode == 0


@pytest.mark.parametrize(
    "program",
    [
        "signal.signal(signal.SIGTERM, signal.SIG_IGN); bus.run_forever()",
        "signal.signal(signal.SIGTERM, lambda *_: None); bus.run_forever(signals=False)",
    ],
)
def test_an_application_can_keep_a_signal_from_the_operator(
    script: Start, bus: BusClient, jobs: str, program: str
) -> None:
    setup = "bus = operator(lambda bus, job: os.kill(os.getpid(), signal.SIGTERM) or {})\n"
    process = script(PRELUDE + setup + program, jobs)
    for _ in range(5):
        assert bus.submit(jobs, {}).result(timeout=30).json() == {}
    assert process.poll() is None


def test_a_handler_that_is_installed_meanwhile_stays(bus: BusClient, jobs: str) -> None:
    def own(*_: object) -> None:
        pass

    def handle(*_: object) -> dict[str, bool]:
        signal.raise_signal(signal.SIGUSR1)
        return {}

    def reconfigure(*_: object) -> None:
        signal.signal(signal.SIGTERM, own)
        bus.stop()

    before = signal.getsignal(signal.SIGTERM), signal.signal(signal.SIGUSR1, reconfigure)
    try:
        bus.register_operator("test-1")
        bus.subscribe(jobs, handle)
        bus.submit(jobs, {})
        bus.run_forever()
        assert signal.getsignal(signal.SIGTERM) is own
    finally:
        signal.signal(signal.SIGTERM, before[0])
        signal.signal(signal.SIGUSR1, before[1])


def test_a_child_forked_during_a_sweep_has_the_usual_ctrl_c(script: Start, jobs: str) -> None:
    program = """
def parameters():
    for _ in range(2):
        if os.fork() == 0:
            os._exit(signal.getsignal(signal.SIGINT) != signal.default_int_handler)
        yield {"code": os.wait()[1]}

bus = operator(lambda bus, job: {})
bus.start()
print([row["code"] for row in bus.map(JOBS, parameters(), under_way=1).rows()])
"""
    assert script(PRELUDE + program, jobs).communicate(timeout=30) == ("[0, 0]\n", "")


@pytest.mark.full
def test_stop_does_not_end_an_application_that_holds_the_interpreter(script: Start, jobs: str) -> None:
    """Slow: it must outlast the 5 s after which a signal would force the exit."""
    program = """
async def main():
    bus = await async_operator()
    task = asyncio.create_task(bus.run_forever())
    await (await bus.submit(JOBS, {})).result()
    bus.stop()
    ctypes.PyDLL(None).sleep(8)
    await task
    print("still here")
asyncio.run(main())
"""
    assert script(PRELUDE + program, jobs).communicate("\n", timeout=60) == ("begun\nstill here\n", "")


def test_an_idle_operator_stops_while_the_bus_is_down(node: LocalBus) -> None:
    """`stop` must wait for neither the drain time nor the request timeout, which both exceed the test's limit."""
    with node.connect(timeout=600) as bus, ThreadPoolExecutor(1) as thread:
        bus.create_topic("idle.jobs")
        bus.register_operator("test-1")
        bus.subscribe("idle.jobs", lambda _, job: {})
        bus.start(drain=600)
        node.kill()
        try:
            thread.submit(bus.stop).result(timeout=30)
        finally:
            node.start()


def test_daemon_threads_that_call_the_sdk_do_not_abort_the_exit(script: Start, jobs: str) -> None:
    """Each thread is almost always in Python code that Rust has called, which is where finalization ends it."""
    program = """
bus = operator(lambda bus, job: list(range(1000)))
bus.start()
result = bus.submit(JOBS, {}).result()
def decode():
    while True:
        result.json()
for _ in range(4):
    threading.Thread(target=decode, daemon=True).start()
"""
    process = script(PRELUDE + program, jobs)
    assert (process.communicate(timeout=30), process.returncode) == (("", ""), 0)


def test_a_signal_also_stops_an_operator_that_is_still_starting(script: Start, jobs: str) -> None:
    program = """
async def main():
    first, second = await async_operator(), await async_operator()
    running = asyncio.create_task(first.run_forever(signals=True))
    while signal.getsignal(signal.SIGTERM) == signal.SIG_DFL:
        await asyncio.sleep(0)
    starting = asyncio.create_task(second.run_forever(signals=True))
    # The second operator now waits for the broker.
    await asyncio.sleep(0)
    signal.raise_signal(signal.SIGTERM)
    await asyncio.gather(running, starting)
asyncio.run(main())
"""
    process = script(PRELUDE + program, jobs)
    assert (process.communicate(timeout=30), process.returncode) == (("", ""), 0)
