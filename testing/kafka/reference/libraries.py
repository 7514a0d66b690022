"""One interface to three client libraries. Each runs in a process that answers a line of JSON with a line of JSON."""

import json
import os
import select
import subprocess
import sys
from collections import namedtuple
from contextlib import ExitStack
from itertools import count
from pathlib import Path

from brokers import output_of
from cluster import TIMEOUT, wait_until
from protocol import name_of

HERE = Path(__file__).parent
Record = namedtuple("Record", "partition offset key value headers timestamp")


def install(java, directory):
    """Returns the command that starts each library's driver."""
    classpath = java[java.index("-cp") + 1]
    output_of(
        "javac", "-J-XX:TieredStopAtLevel=1", "-proc:none", "-cp", classpath, "-d", directory, HERE / "Driver.java"
    )
    output_of("npm", "install", "--prefix", directory, "--ignore-scripts", "--no-audit", "kafkajs@2.2.4")
    return {
        "java": [*java, "-cp", f"{classpath}:{directory}", "Driver"],
        "librdkafka": ["env", f"PYTHONPATH={':'.join(sys.path)}", sys.executable, HERE / "driver.py"],
        "kafkajs": ["env", f"NODE_PATH={directory}/node_modules", "node", HERE / "driver.cjs"],
    }


def with_error_name(fields):
    error = fields.get("error", fields)
    return name_of(error) if isinstance(error, int) else error


class Library(ExitStack):
    """A call that fails returns the name of its error."""

    def __init__(self, command, side):
        super().__init__()
        self.names = (f"client-{number}" for number in count())
        self.process = subprocess.Popen(
            [*command, side.brokers.bootstrap],
            env=os.environ | {"TOKEN": side.brokers.token},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        self.enter_context(self.process)
        self.callback(self.process.kill)

    def call(self, call, name, **arguments):
        print(json.dumps({"call": call, "name": name} | arguments), file=self.process.stdin, flush=True)
        assert select.select([self.process.stdout], [], [], TIMEOUT)[0], f"timed out waiting for {call}"
        line = self.process.stdout.readline()
        assert line, f"the driver exited during {call}"
        return json.loads(line, object_hook=with_error_name)

    def open(self, call, **arguments):
        name = next(self.names)
        error = self.call(call, name, **arguments)
        assert not error, error
        return name

    def producer(self, idempotent=True, acks=-1, timeout_ms=60_000):
        return self.open("producer", idempotent=idempotent, acks=acks, timeout_ms=timeout_ms)

    def send(self, producer, topic, records):
        """Starts to send records of one partition."""
        return self.call("send", producer, topic=topic, records=records)

    def flush(self, producer):
        """Returns an offset or an error for each record since the last flush."""
        return self.call("flush", producer)

    def write(self, producer, topic, records):
        return self.send(producer, topic, records) or self.flush(producer)

    def join(self, topic, instance=None):
        """Adds a member to the group that has the topic's name."""
        return Member(self, self.open("join", topic=topic, group=topic, instance=instance))


class Member:
    def __init__(self, library, name):
        self.library, self.name, self.partitions, self.records, self.error = library, name, [], [], None

    def poll(self):
        outcome = self.library.call("poll", self.name)
        if isinstance(outcome, str):
            self.error = outcome
        else:
            self.partitions = sorted(outcome[0])
            self.records += map(Record._make, outcome[1])
        return self

    def receive(self, count):
        wait_until(lambda: len(self.poll().records) >= count, f"{count} records")
        records, self.records = self.records, []
        return sorted(records, key=lambda record: record.partition)

    def close(self):
        """Commits what it has received."""
        self.library.call("close", self.name)
