"""One case with one kind of worker: its queue, its service, and its workers A and B."""

import json
import os
import re
import shlex
import subprocess
import time
from contextlib import ExitStack
from types import SimpleNamespace

import pytest
from arqonbus import JobFailed
from kinds import HERE, KINDS
from relay import Relay
from service import Service

TIMEOUT = 90
NEVER = 600
"""Seconds for a lease, drain or timeout that must not be what ends a wait."""


def wait_until(condition, what):
    deadline = time.monotonic() + TIMEOUT
    while not (value := condition()):
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(0.1)
    return value


class Cell(ExitStack):
    def __init__(self, node, data, kind):
        super().__init__()
        self.kind = kind
        self.workers = {}
        self.jobs = {}
        self._node = node
        self._directory = data / kind
        self._directory.mkdir()
        self._bus = self.enter_context(node.connect())
        self._server = node.url
        self._attempts_max = None
        self._service = self.enter_context(Service(kind == "grpc"))
        self.issue_token(NEVER)

    def issue_token(self, seconds):
        claims = ["--tenant=local", "--subject=worker", "--role=admin", f"--ttl={seconds}s"]
        self._node.run(
            "token", "--key", self._directory.parent / "token.pem", *claims, "--out", self._directory / "token"
        )

    def insert_relay(self):
        """Connects the workers that start from now on through a relay, and returns it."""
        relay = self.enter_context(Relay(self._node.url, f"{self.kind}.results"))
        self._server = relay.address
        return relay

    def reject_results(self):
        schema = self._directory / "schema.json"
        schema.write_text(json.dumps({"type": "object", "required": ["missing"]}))
        self._node.run("schema", "add", f"{self.kind}.results", "test.result.v1", schema)

    def start(self, name, *, lease=NEVER, drain=NEVER, timeout=NEVER):
        """Starts a worker that leads a session without a terminal, as a service manager does."""
        port = self._service.port
        token_file = str(self._directory / "token")
        # The caller of the service is a great-grandchild, and `timeout` gives it a process group of its own.
        command = f"timeout {NEVER} {shlex.quote(str(HERE / 'call-service'))} {port} {name}; exit $?"
        settings = {"kind": self.kind, "name": name, "lease": lease, "drain": drain, "timeout": timeout}
        settings |= {"server": self._server, "token_file": token_file, "port": port, "command": command}
        settings["attempts_max"] = self._attempts_max
        environment = {key: value for key, value in os.environ.items() if not key.startswith("ARQON")}
        environment |= {"ARQON_SERVER": self._server, "ARQON_TOKEN_FILE": token_file}
        with (self._directory / f"{name}.log").open("w") as log:
            worker = self.workers[name] = subprocess.Popen(
                map(str, KINDS[self.kind](SimpleNamespace(**settings))),
                env=environment | {"WORKER_SETTINGS": json.dumps(settings)},
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        self.enter_context(worker)
        self.callback(worker.kill)

    def begin(self, *, attempts_max=None, exclusive=False, **times):
        """Creates the queue, starts A, and returns its call for job 1."""
        self._attempts_max = attempts_max
        self._bus.create_topic(f"{self.kind}.jobs", attempts_max=attempts_max, exclusive=exclusive)
        self.start("A", **times)
        return self.submit(1)

    def submit(self, number):
        self.jobs[number] = self._bus.submit(f"{self.kind}.jobs", {"number": number}, job_id=f"job-{number}")
        return self.call(number)

    def calls(self, number):
        return [call for call in self._service.calls if call.number == number]

    def call(self, number, run=1):
        return wait_until(lambda: self.calls(number)[run - 1 :], f"run {run} of job {number}")[0]

    def lease_owner(self):
        """The id of A's process that runs jobs, which for tasks is a child of the command."""
        if not self.kind.endswith("task"):
            return self.workers["A"].pid
        return int(re.search(r"\[(\d+)\] running", (self._directory / "A.log").read_text())[1])

    def expect_result(self, number, attempt=1):
        assert self.jobs[number].result(TIMEOUT).cause.attempt == attempt

    def expect_failure(self, number, text):
        """Returns the failed result."""
        with pytest.raises(JobFailed, match=text) as failure:
            self.jobs[number].result(TIMEOUT)
        return failure.value.result

    def finish(self, number, attempt=1, run=None):
        """`run` differs from `attempt` after a run that has used no attempt."""
        call = self.call(number, run or attempt)
        assert call.is_open(), f"job {number} was interrupted"
        assert not call.overlaps, f"job {number} runs beside its earlier attempt"
        call.answer()
        self.expect_result(number, attempt)

    def expect_ended(self, call):
        wait_until(lambda: not call.is_open(), f"the work on job {call.number} to end")

    def expect_exit(self):
        assert self.workers["A"].wait(TIMEOUT) == 0

    def expect_working(self):
        """A goes on to take jobs."""
        assert self.submit(9).worker == "A"
        self.finish(9)

    def describe(self):
        logs = [f"{log.name}:\n{log.read_text()[-3_000:]}" for log in sorted(self._directory.glob("*.log"))]
        return "\n".join([f"calls: {[(call.worker, call.number) for call in self._service.calls]}", *logs])
