"""Signals, forks and interpreter exit."""

import signal
import subprocess
import time
from collections.abc import Callable

from arqonbus import BusClient

Start = Callable[..., "subprocess.Popen[str]"]
IMPORTS = "import os, signal, sys, threading, time\nfrom arqonbus import *\nbus = BusClient.connect()\n"


def ended(process: subprocess.Popen[str]) -> tuple[int, str, str]:
    out, errors = process.communicate(timeout=30)
    return process.returncode, out, errors


def test_ctrl_c_interrupts_any_wait_and_the_client_stays_usable(
    start: Start, bus: BusClient, topic: str, jobs: str
) -> None:
    bus.submit(jobs, b"")
    program = f"""
jobs, topic = {jobs!r}, {topic!r}
events, worker, group = bus.consume(topic), bus.worker({jobs!r}), bus.consume(topic, group="g")
waits = {{
    "event": events.next,
    "group": lambda: [group.next(), group.next()],
    "result": bus.submit(jobs, b"").result,
    "logs": lambda: list(bus.submit(jobs, b"", delay=600).logs(follow=True)),
    "job": lambda: [job for job in worker],
}}
for name, wait in waits.items():
    try:
        print(name, flush=True)
        wait()
    except KeyboardInterrupt:
        print("interrupted", flush=True)
sys.stdin.read()  # communicate() would miss output that readline() has buffered
bus.publish(topic, b"still here")
print(events.next().text(), group.next().text())
"""
    process = start(IMPORTS + program)
    assert process.stdout is not None
    for name in ("event", "group", "result", "logs", "job"):
        assert process.stdout.readline().strip() == name
        time.sleep(0.2)  # let it block; that cannot be observed from outside
        process.send_signal(signal.SIGINT)
        assert process.stdout.readline() == "interrupted\n", name
    code, out, errors = ended(process)
    assert (code, out) == (0, "still here still here\n"), errors


def test_interrupts_at_any_moment_leave_a_client_that_works(start: Start, topic: str) -> None:
    program = f"""
armed, interrupts, written = False, 0, []

def interrupt(*_):
    global armed, interrupts
    if armed:
        armed, interrupts = False, interrupts + 1
        raise KeyboardInterrupt

events = bus.consume({topic!r})
signal.signal(signal.SIGALRM, interrupt)
signal.setitimer(signal.ITIMER_REAL, 0.002, 0.0017)
while interrupts < 200:
    try:
        armed = True
        written.append(bus.publish({topic!r}, b"x").offset)
        events.next()
        armed = False
    except KeyboardInterrupt:
        pass
signal.setitimer(signal.ITIMER_REAL, 0)
last = bus.publish({topic!r}, b"last").offset
assert len(set(written)) == len(written) and last > max(written, default=-1), written
while events.next().offset < last:
    pass
print("works")
"""
    code, out, errors = ended(start(IMPORTS + program))
    assert (code, out) == (0, "works\n"), errors


def test_a_forked_client_says_what_to_do(start: Start, topic: str) -> None:
    program = f"""
import multiprocessing
events = bus.consume({topic!r})
bus.publish({topic!r}, b"parent")

def child(number):
    try:
        bus.publish({topic!r}, b"")
    except Forked as refused:
        assert "must reconnect" in str(refused) and refused.code == "FORKED", refused
    else:
        sys.exit("a forked client works")
    try:
        events.next()
    except Forked:
        pass
    with BusClient.connect() as own:
        own.publish({topic!r}, str(number))

children = [multiprocessing.get_context("fork").Process(target=child, args=(number,)) for number in range(4)]
for one in children:
    one.start()
for one in children:
    one.join(20)
assert [one.exitcode for one in children] == [0] * 4, children
if os.fork() == 0:
    sys.exit(3)
assert os.waitstatus_to_exitcode(os.wait()[1]) == 3
bus.publish({topic!r}, b"parent again")
print(sorted(event.text() for event in bus.consume({topic!r}, stop_at_end=True)))
"""
    code, out, errors = ended(start(IMPORTS + program))
    assert (code, out) == (0, "['0', '1', '2', '3', 'parent', 'parent again']\n"), errors


def test_interpreter_exits_cleanly_with_open_clients(start: Start, bus: BusClient, topic: str, jobs: str) -> None:
    bus.submit(jobs, b"")
    program = f"""
import asyncio, gc
worker, events, group = bus.worker({jobs!r}), bus.consume({topic!r}), bus.consume({topic!r}, group="g")
job = worker.next()
for wait in (events.next, group.next, worker.next, bus.submit({jobs!r}, b"").result):
    threading.Thread(target=wait, daemon=True).start()

async def main():
    other = await AsyncBusClient.connect()
    asyncio.create_task((await other.consume({topic!r})).next())
    await asyncio.sleep(0.1)

asyncio.run(main())
lost = BusClient.connect()
lost.send({topic!r}, b"lost client")
del lost
gc.collect()
for _ in range(1000):
    bus.send({topic!r}, b"x" * 1000)
"""
    code, _, errors = ended(start(IMPORTS + program))
    assert (code, errors) == (0, "")
    with bus.consume(topic, stop_at_end=True) as events:
        written = [event.payload for event in events]
    assert (written.count(b"x" * 1_000), written.count(b"lost client")) == (1_000, 1), "all sent events are written"
    with bus.worker(jobs) as worker:
        assert worker.next(timeout=5) is not None, "the job was requeued"


def test_waiting_releases_the_gil(start: Start, topic: str) -> None:
    program = f"""
events = bus.consume({topic!r})
threading.Thread(target=events.next, daemon=True).start()
# CPU time passes only while this thread has the GIL, however busy the machine is.
began, count = time.thread_time(), 0
while time.thread_time() - began < 0.2 or count <= 10_000:
    count += 1
print("computed")
"""
    assert ended(start(IMPORTS + program))[:2] == (0, "computed\n")
