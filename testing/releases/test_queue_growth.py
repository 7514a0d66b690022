"""The clients of the last release, on a queue that gets more partitions."""

import json
import subprocess
import time
from contextlib import ExitStack
from itertools import count

import pytest
from arqonbus import LocalBus

TIMEOUT = 120
WORK = "work a.jobs --group g --exec cat"


class Released(ExitStack):
    """Runs the released CLI against a current bus."""

    def __init__(self, program, address):
        super().__init__()
        self.program = program
        self.local = self.enter_context(LocalBus())
        self.environment = self.local.environment | {"ARQON_SERVER": self.local.info[address]}

    def spawn(self, line):
        pipes = dict.fromkeys(["stdin", "stdout", "stderr"], subprocess.PIPE)
        process = subprocess.Popen([self.program, *line.split()], env=self.environment, text=True, **pipes)
        self.callback(self.enter_context(process).kill)
        return process

    def run(self, line, code=0):
        process = self.spawn(line)
        output, errors = process.communicate("job\n", TIMEOUT)
        assert process.returncode == code, (line, output, errors)
        return errors if code else output

    def current(self, line):
        return json.loads(self.local.run(*line.split(), "--json", timeout=TIMEOUT))


@pytest.fixture(params=["server", "shield"])
def old(client, request):
    with Released(client.program, request.param) as released:
        released.current("topic create a.jobs")
        yield released


def test_a_released_producer_waiter_and_worker_continue(old):
    def submit_ids():
        return [old.run(f"publish a.jobs --job-id id-{number} --wait") for number in range(4)]

    def ends():
        return [leader["committed"] for leader in old.current("topic describe a.results")["leaders"]]

    worker = old.spawn(WORK)
    submit_ids()
    producer = old.spawn("publish a.jobs --wait")
    print("before", file=producer.stdin, flush=True)
    deadline = time.monotonic() + TIMEOUT
    while ends() != [5]:
        assert time.monotonic() < deadline

    grown = old.current("topic alter a.jobs --partitions 3")
    assert (grown["older_workers"], grown["spread_partitions"]) == (True, 1)
    output, errors = producer.communicate("after\n", TIMEOUT)
    assert producer.returncode == 0 and "before" in output and "after" in output, errors
    submit_ids()
    with old.local.connect() as bus:
        for _ in range(6):
            bus.submit("a.jobs", "current").result(TIMEOUT)
    assert ends() == [12, 0, 0] and worker.poll() is None
    assert old.run("consume a.jobs --from earliest --stop-at-end").count("current") == 6


def test_a_released_reader_gets_all_jobs_or_an_error(old, tmp_path):
    old.run("publish a.jobs")
    follower = old.spawn("consume a.jobs --from earliest")
    assert "job" in follower.stdout.readline()
    old.current("topic alter a.jobs --partitions 2")
    with old.local.connect() as bus:
        job_count = next(number for number in count(2) if bus.publish("a.jobs", "job").partition == 1)
    read = "consume a.jobs --from earliest --stop-at-end --json"
    lines = [read, "job list a.jobs", f"topic backup a.jobs --out {tmp_path}/backup"]
    for line in lines:
        assert "--spread-keys" in old.run(line, code=1)
    assert "--spread-keys" in follower.communicate(timeout=TIMEOUT)[1]

    old.local.run(*WORK.split(), "--limit", str(job_count), timeout=TIMEOUT)
    assert len(old.run(read.replace("a.jobs", "a.results")).splitlines()) == job_count
    old.current("topic alter a.jobs --spread-keys --yes")
    outputs = [old.run(line) for line in lines]
    assert len(outputs[0].splitlines()) == job_count


def test_a_released_worker_from_before_the_growth_stops_when_keys_spread(old):
    worker = old.spawn(WORK)
    old.run("publish a.jobs --wait")
    old.current("topic alter a.jobs --partitions 2")
    old.current("topic alter a.jobs --spread-keys --yes")
    assert "restart or upgrade it" in worker.communicate(timeout=TIMEOUT)[1]
    old.spawn(WORK)
    for key in "abcd":
        old.run(f"publish a.jobs --key {key} --wait")
