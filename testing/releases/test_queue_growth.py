"""The clients of 0.4.0, on a queue that gets more partitions."""

import json
import signal
import subprocess
import sys
import time
from contextlib import ExitStack

import pytest
from arqonbus import BusError, LocalBus

pytestmark = pytest.mark.parametrize("client", ["0.4.0"], indirect=True)
TIMEOUT = 120
WORK = "work a.jobs --group g --exec cat"
SPREAD = "topic alter a.jobs --spread-keys --yes"
# Prints the value of each input line, or its error.
INTERPRETER = """
import os, sys, arqonbus
from arqonbus.tasks.calls import _first_run
bus = arqonbus.BusClient.connect(os.environ["ARQON_SERVER"], token=os.environ["ARQON_TOKEN"])
for line in sys.stdin:
    try:
        print(eval(line), flush=True)
    except arqonbus.BusError as error:
        print(error, flush=True)
"""


class Released(ExitStack):
    """Runs the released CLI against a current bus."""

    def __init__(self, client, address, data):
        super().__init__()
        self.client = client
        self.local = self.enter_context(LocalBus(data))
        self.environment = self.local.environment | {"ARQON_SERVER": self.local.info[address]}

    def spawn(self, line):
        return self.start([self.client.program, *line.split()], {})

    def python(self):
        """Returns a function that evaluates an expression in a process with the released package."""
        process = self.start([sys.executable, "-c", INTERPRETER], {"PYTHONPATH": str(self.client.packages)})

        def evaluate(expression):
            print(expression, file=process.stdin, flush=True)
            return process.stdout.readline().strip() or pytest.fail(process.stderr.read())

        return evaluate

    def start(self, command, environment):
        pipes = dict.fromkeys(["stdin", "stdout", "stderr"], subprocess.PIPE)
        process = subprocess.Popen(command, env=self.environment | environment, text=True, **pipes)
        self.callback(self.enter_context(process).kill)
        return process

    def run(self, line, code=0):
        process = self.spawn(line)
        output, errors = process.communicate("job\n", TIMEOUT)
        assert process.returncode == code, (line, output, errors)
        return errors if code else output

    def current(self, line):
        return json.loads(self.local.run(*line.split(), "--json", timeout=TIMEOUT))

    def publish_to_added(self):
        """Publishes until a job is in partition 1, and returns the number of jobs."""
        with self.local.connect() as bus:
            return next(number for number in range(1, 1000) if bus.publish("a.jobs", "job").partition == 1)


@pytest.fixture(params=["server", "shield"])
def old(client, request, tmp_path):
    with Released(client, request.param, tmp_path / "data") as released:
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
    job_count = 1 + old.publish_to_added()
    read = "consume a.jobs --from earliest --stop-at-end --json"
    lines = [read, "job list a.jobs", f"topic backup a.jobs --out {tmp_path}/backup"]
    for line in [*lines, read.replace("earliest", str(job_count - 1))]:
        assert "--spread-keys" in old.run(line, code=1)
    assert "--spread-keys" in follower.communicate(timeout=TIMEOUT)[1]

    old.local.run(*WORK.split(), "--limit", str(job_count), timeout=TIMEOUT)
    assert len(old.run(read.replace("a.jobs", "a.results")).splitlines()) == job_count
    old.current(SPREAD)
    outputs = [old.run(line) for line in lines]
    assert len(outputs[0].splitlines()) == job_count


def test_a_released_client_looks_up_the_first_run_of_a_retry_but_cannot_scan_from_it(old):
    python = old.python()
    old.run("publish a.jobs")
    old.local.run(*WORK.replace("cat", "false --retry-delay 1ms --limit 1").split(), timeout=TIMEOUT)
    old.run("consume a.results --from earliest --limit 1")
    old.current("job retry a.jobs --state dead --yes")
    python("(retry := bus.consume('a.jobs', start=1).next()).offset")
    old.current("topic alter a.jobs --partitions 2")
    end = 1 + old.publish_to_added()
    assert python("_first_run(bus, retry).offset") == "0"
    for start in 0, end:
        assert "--spread-keys" in python(f"list(bus.consume('a.jobs', start={start}, stop_at_end=True))")


def test_until_empty_fails_while_added_partitions_have_jobs_for_its_group(old):
    old.run("publish a.jobs")
    old.current("topic alter a.jobs --partitions 2")
    old.publish_to_added()
    drain = f"{WORK} --until-empty"
    assert "--spread-keys" in old.run(drain, code=1)
    old.local.run(*WORK.split(), "--limit", "1", timeout=TIMEOUT)
    old.run(drain)


def test_keys_spread_once_a_released_worker_and_waiter_have_had_a_result(old):
    worker = old.spawn(WORK)
    python = old.python()
    submit = "sorted({bus.submit('a.jobs', 'job', key=key).result(60).partition for key in 'abcdefgh'})"
    assert python(submit) == "[0]"
    old.current("topic alter a.jobs --partitions 2")
    # Behind a current Shield, their caches do not matter.
    if old.environment["ARQON_SERVER"] == old.local.url:
        with pytest.raises(BusError, match=r"worker .* stop or restart them"):
            old.current(SPREAD)
        old.run("publish a.jobs --wait")
        with pytest.raises(BusError, match=r'\("arqonbus-python/0.4.0"\)'):
            old.current(SPREAD)
        assert python(submit) == "[0]"
    old.current(SPREAD)
    assert python(submit) == "[0, 1]" and worker.poll() is None


@pytest.mark.parametrize("old", ["server"], indirect=True)
@pytest.mark.parametrize("stop", [LocalBus.close, LocalBus.kill])
def test_a_released_worker_that_missed_the_spread_stops_and_uses_no_attempt(old, stop):
    worker = old.spawn(WORK)
    old.run("publish a.jobs")
    assert "done" in worker.stdout.readline()
    worker.send_signal(signal.SIGSTOP)
    old.current("topic alter a.jobs --partitions 2")
    stop(old.local)
    old.local.start()
    old.current(SPREAD)
    # A result in partition 0 would tell the worker of the added partition, and it would continue.
    with old.local.connect() as bus:
        assert bus.publish("a.jobs", "job", key="a").partition == 1
    worker.send_signal(signal.SIGCONT)
    output, errors = worker.communicate(timeout=TIMEOUT)
    assert "restart or upgrade it" in errors and output.count("1/0 attempt") == 1, (output, errors)
    assert "1/0 attempt 1" in old.run(f"{WORK} --until-empty")
    old.spawn(WORK)
    for key in "abcd":
        old.run(f"publish a.jobs --key {key} --wait")
