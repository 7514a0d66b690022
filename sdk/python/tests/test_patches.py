"""What the SDK replaces in the standard library, and that a fork finds none of its locks held."""

import json
from collections.abc import Callable
from subprocess import Popen

from arqonbus import BusClient

Start = Callable[..., "Popen[str]"]

REPLACED = """
import asyncio, concurrent.futures.process, concurrent.futures.thread, json, logging, multiprocessing, os, signal
import socket, subprocess, sys, threading

def functions():
    modules = [it for name, it in sys.modules.items() if name.partition(".")[0] in sys.stdlib_module_names]
    found = {(it.__name__, name): value for it in modules for name, value in vars(it).items() if callable(value)}
    for kind in [it for it in found.values() if isinstance(it, type)]:
        found |= {(kind.__name__, name): value for name, value in vars(kind).items() if callable(value)}
    return found | {("signal", it.name): signal.getsignal(it) for it in (signal.SIGINT, signal.SIGTERM)}

def is_ours(value):
    if hasattr(value, "__code__"):
        return value.__code__.co_filename.startswith(sys.modules["arqonbus"].__path__[0] + os.sep)
    return "arqonbus" in str(value)

def report():
    now = functions()
    # Some modules replace their own functions on first use, and typing_extensions patches typing.
    changed = [key for key, value in before.items() if now.get(key) is not value]
    ours = [key for key in changed if is_ours(now.get(key))]
    print(json.dumps(sorted(".".join(key) for key in ours)))

before = functions()
from arqonbus import App, BusClient
app = App()
task = app.task(name=sys.argv[1].removesuffix(".jobs"))(lambda number: number)
"""


def reports(process: "Popen[str]") -> list[list[str]]:
    out, errors = process.communicate(timeout=60)
    assert process.returncode == 0, errors
    return [json.loads(line) for line in out.splitlines()]


def test_a_caller_is_unpatched_until_it_buffers_events(script: Start, jobs: str, topic: str) -> None:
    program = f"""
def call():
    task.submit(1).status()
    BusClient.connect().publish({topic!r}, "")
    report()

call()
(child := multiprocessing.get_context("fork").Process(target=call)).start()
child.join()
BusClient.connect().send({topic!r}, "")
report()
"""
    assert reports(script(REPLACED + program, jobs)) == [[], [], ["os._exit"]]


def test_a_worker_patches_only_what_the_manual_lists(script: Start, jobs: str) -> None:
    assert reports(script(REPLACED + "app.start(); task.submit(1).result(60); report(); app.stop()", jobs)) == [
        [
            "BaseProcess.start",
            "Popen.__init__",
            "ProcessPoolExecutor.submit",
            "Thread.start",
            "ThreadPoolExecutor.submit",
            "os.system",
        ]
    ]


def test_the_first_jobs_of_a_worker_can_all_fork_pools(script: Start, bus: BusClient, jobs: str) -> None:
    """The first pool starts the reaper. A child that is forked meanwhile must not inherit the pipes of that `Popen`."""
    program = f"""
import multiprocessing, threading
from concurrent.futures import ProcessPoolExecutor
from arqonbus import BusClient

together = threading.Barrier(8)

def handle(bus, job):
    with ProcessPoolExecutor(1, multiprocessing.get_context("fork")) as pool:
        together.wait()
        return pool.submit(abs, -1).result()

bus = BusClient.connect()
bus.register_operator({jobs!r}, resource_limits={{"max_parallel_jobs": 8}})
bus.subscribe({jobs!r}, handle)
bus.run_forever()
"""
    submitted = [bus.submit(jobs, {}) for _ in range(8)]
    script(program)
    assert [job.result(60).json() for job in submitted] == [1] * 8


def test_a_child_can_use_what_another_thread_had_locked_at_the_fork(script: Start) -> None:
    program = """
import os, threading
from arqonbus.runtime.locks import cached_property, new_lock

class Slow:
    @cached_property
    def value(self):
        with lock:
            if os.getpid() == parent:
                is_locked.set()
                threading.Event().wait()
        return 1

lock, parent, is_locked = new_lock(), os.getpid(), threading.Event()
threading.Thread(target=lambda: Slow().value, daemon=True).start()
is_locked.wait()
if os.fork() == 0:
    print([Slow().value])
else:
    os.wait()
"""
    assert reports(script(program)) == [[1]]
