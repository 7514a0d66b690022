"""A producer, a consumer group, a worker and a waiter, for the released package. None of them retries a failed call.

Each input line is answered with the package's path once all have made progress. At the end, it prints what they have done.
"""

import json
import os
import sys
import threading
import time
import traceback

import arqonbus

TIMEOUT = 120
PROGRESS_COUNT = 10
PAUSE_SECONDS = 0.03

published, consumed, results = [], [], []
stopping = threading.Event()


def produce(bus):
    while not stopping.wait(PAUSE_SECONDS):
        number = len(published)
        receipt = bus.publish("numbers", {"number": number}, key=str(number))
        published.append((receipt.partition, receipt.offset, number))


def consume(bus):
    with bus.consume("numbers", group="readers", commit_interval=0.2) as member:
        for event in member:
            consumed.append((event.partition, event.offset, event.json()["number"]))


def work(bus):
    bus.register_operator("echo")
    bus.subscribe("echo.jobs", lambda _, job: job.payload)
    bus.run_forever()


def submit_and_wait(bus):
    while not stopping.wait(PAUSE_SECONDS):
        jobs = [bus.submit("echo.jobs", {"number": len(results) + index}) for index in range(3)]
        results.extend(job.result(TIMEOUT).json()["number"] for job in jobs)


def crash(failure):
    traceback.print_exception(failure.exc_value)
    os._exit(1)


def wait_for(items, count):
    deadline = time.monotonic() + TIMEOUT
    while len(items) < count:
        assert time.monotonic() < deadline, f"stuck at {len(published)=}, {len(consumed)=}, {len(results)=}"
        time.sleep(PAUSE_SECONDS)


threading.excepthook = crash
threads = {}
for role in produce, consume, work, submit_and_wait:
    threads[role] = threading.Thread(target=role, args=[arqonbus.BusClient.connect()], daemon=True)
    threads[role].start()
for _ in sys.stdin:
    wait_for(consumed, len(published) + PROGRESS_COUNT)
    wait_for(results, len(results) + PROGRESS_COUNT)
    print(arqonbus.__file__, flush=True)
stopping.set()
threads[produce].join()
threads[submit_and_wait].join()
wait_for(consumed, len(published))
print(json.dumps([published, consumed, results]), flush=True)
os._exit(0)
