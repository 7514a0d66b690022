"""Publishes steadily during a change, and checks that every event is stored once and in order."""

import json
import subprocess
import threading
import time
from contextlib import contextmanager
from itertools import pairwise

from namespaces import eventually

INTERVAL_SECONDS = 0.05


class Load:
    """`arqon` is the command line that runs the client in `namespaces`, with the variables `env`."""

    def __init__(self, namespaces, arqon, topic, env=None):
        self.namespaces, self.arqon, self.topic, self.env = namespaces, arqon, topic, env
        self.sent = []
        self.delays = {}
        """For each producer, the longest time in seconds from sending an event until a node stored it."""

    def run(self, *arguments):
        return self.namespaces.run(*self.arqon, *arguments, env=self.env)

    @contextmanager
    def publishing(self, servers):
        """`servers` has the address for each producer."""
        self.run("topic", "create", self.topic, "--partitions=3")
        options = {"env": self.env, "stdin": subprocess.PIPE, "text": True}
        producers = {
            name: self.namespaces.spawn(name, *self.arqon, "publish", self.topic, f"--server={server}", **options)
            for name, server in servers.items()
        }
        done = threading.Event()

        def feed():
            while not done.wait(INTERVAL_SECONDS):
                for name, producer in producers.items():
                    lines = [f"{name} {len(self.sent) + index} {time.time():.3f}" for index in range(3)]
                    print(*lines, sep="\n", file=producer.stdin, flush=True)
                    self.sent.extend(lines)

        feeder = threading.Thread(target=feed)
        feeder.start()
        try:
            eventually(lambda: {event["payload"].split()[0] for event in self.stored()} == servers.keys())
            began_at = time.time()
            yield self
        finally:
            done.set()
            feeder.join()
        for name, producer in producers.items():
            producer.stdin.close()
            assert producer.wait(60) == 0, (self.namespaces.directory / f"{name}.log").read_text()
        for event in self.check():
            name, _, sent_at = event["payload"].split()
            if float(sent_at) >= began_at:
                self.delays[name] = max(self.delays.get(name, 0), event["time_ms"] / 1000 - float(sent_at))
        print(f"{self.topic}: {len(self.sent)} events sent and stored; longest delays in seconds: {self.delays}")

    def stored(self):
        output = self.run("consume", self.topic, "--from=earliest", "--stop-at-end", "--json")
        return [json.loads(line) for line in output.splitlines()]

    def check(self):
        events = self.stored()
        assert sorted(event["payload"] for event in events) == sorted(self.sent)
        numbers = {}
        for event in events:
            name, number, _ = event["payload"].split()
            numbers.setdefault((name, event["partition"]), []).append(int(number))
        assert all(earlier < later for run in numbers.values() for earlier, later in pairwise(run))
        return events
