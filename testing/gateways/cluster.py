"""The nodes of one case. `arqon up` only writes their files, since it would restart a node that is killed."""

import json
import os
import subprocess
import time
from contextlib import ExitStack, closing
from http.client import HTTPConnection

from arqonbus import BusClient
from arqonbus.local import find_program

TIMEOUT = 90


def wait_until(condition, what):
    deadline, pause = time.monotonic() + TIMEOUT, 0.05
    while not (value := condition()):
        assert time.monotonic() < deadline, f"timed out waiting for {what}"
        time.sleep(pause := min(1.5 * pause, 0.4))
    return value


class Cluster(ExitStack):
    def start(self, directory, node_count):
        self.program, self.directory, self.node_count = find_program(), directory, node_count
        self.environment = {name: value for name, value in os.environ.items() if not name.startswith("ARQON")}
        _, info = self.arqon("up", "--prepare", "--nodes", str(node_count), "--data", directory)
        self.url, self.admin_address = info["server"], info["console"].removeprefix("http://")
        self.environment |= {"ARQON_SERVER": self.url, "ARQON_TOKEN": info["token"]}
        self.nodes = []
        self.restart()
        self.bus = self.enter_context(BusClient.connect(self.url, token=info["token"], timeout=TIMEOUT))

    def spawn(self, command, log):
        with log.open("w") as output:
            process = subprocess.Popen(
                map(str, command), env=self.environment, stdin=subprocess.DEVNULL, stdout=output, stderr=output
            )
        self.enter_context(process)
        self.callback(process.kill)
        return process

    def arqon(self, *arguments):
        """Returns the exit code and the JSON document of a command."""
        command = [self.program, *arguments, "--json"]
        done = subprocess.run(command, env=self.environment, capture_output=True, timeout=TIMEOUT, check=False)
        assert done.stdout, done
        return done.returncode, json.loads(done.stdout)

    def gauge(self, name, topic):
        """The value at the first node."""
        with closing(HTTPConnection(self.admin_address, timeout=TIMEOUT)) as node:
            node.request("GET", "/metrics")
            lines = node.getresponse().read().decode().splitlines()
        return sum(float(line.split()[-1]) for line in lines if line.startswith(name + "{") and f'"{topic}"' in line)

    def kill(self, survivor_count):
        while len(self.nodes) > survivor_count:
            with self.nodes.pop() as node:
                node.kill()

    def lose_quorum(self):
        self.kill(survivor_count=1)

    def restart(self):
        self.kill(survivor_count=0)
        logs = [self.directory / f"node-{index + 1}.log" for index in range(self.node_count)]
        self.nodes = [self.spawn([self.program, "node", "--config", log.with_suffix(".toml")], log) for log in logs]

        def is_ready(node, log):
            assert node.poll() is None, log.read_text()
            return '"ready"' in log.read_text()

        wait_until(lambda: all(map(is_ready, self.nodes, logs)), "the nodes to start")
