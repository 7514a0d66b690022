"""Nodes with Kafka listeners."""

import json
import os
import subprocess
import tomllib
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

from arqonbus import BusClient
from arqonbus.local import find_program
from cluster import TIMEOUT, Cluster, wait_until

ROOT = Path(__file__).parents[2]


def output_of(*command, timeout=TIMEOUT, **options):
    done = subprocess.run(command, capture_output=True, text=True, timeout=timeout, check=False, **options)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def java_with(project, directory):
    """The command that runs Java with the dependencies of a Maven project."""
    file = directory / "classpath"
    output_of("mvn", "-q", "-B", "dependency:build-classpath", f"-Dmdep.outputFile={file}", cwd=project, timeout=600)
    return ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", file.read_text()]


def wait_for_line(process, log, text):
    """Returns the log of a running process once it contains `text`."""
    wait_until(lambda: process.poll() is not None or text in log.read_text(), f"{text!r} in {log}")
    assert process.poll() is None, log.read_text()[-5000:]
    return log.read_text()


class Brokers(Cluster):
    def start(self, directory, node_count=3, **sections):
        """`sections` add settings to each node's configuration."""
        self.program, self.directory, self.node_count, self.nodes = find_program(), directory, node_count, []
        self.environment = {name: value for name, value in os.environ.items() if not name.startswith("ARQON")}
        _, info = self.arqon("up", "--prepare", "--nodes", str(node_count), "--data", directory)
        self.url, self.token, self.files = info["server"], info["token"], sorted(directory.glob("node-*.toml"))
        self.shield_url = info["shield"]
        self.environment |= {"ARQON_SERVER": self.url, "ARQON_TOKEN": self.token}
        self.configure(**sections)
        self.configs = [tomllib.loads(file.read_text()) for file in self.files]
        self.addresses = [config["kafka"]["listen"] for config in self.configs]
        self.bootstrap = ",".join(self.addresses)
        self.restart()
        return self

    def configure(self, **sections):
        for file in self.files:
            text = file.read_text()
            for section, settings in sections.items():
                heading = f"\n[{section}]\n"
                before, _, after = text.partition(heading)
                lines = "".join(f"{key} = {json.dumps(value, default=str)}\n" for key, value in settings.items())
                body, bracket, rest = f"\n{after}".partition("\n[")
                kept = "\n".join(line for line in body.split("\n") if line.partition(" = ")[0] not in settings)
                text = before + heading + lines + kept + bracket + rest
            file.write_text(text)

    def connect(self):
        return BusClient.connect(self.url, token=self.token, timeout=TIMEOUT)

    def run(self, *arguments):
        return output_of(self.program, *arguments, env=self.environment)

    def issue(self, *permissions, **options):
        """Returns a new token."""
        options = {"key": self.directory / "token.pem", "tenant": "local", "subject": "service"} | options
        flags = [f"--{name}={value}" for name, value in options.items()]
        return self.run("token", *flags, *(f"--permission={it}" for it in permissions)).strip()

    def metrics(self):
        """The metrics page of each node."""
        for config in self.configs:
            with closing(HTTPConnection(config["listen"]["admin"], timeout=TIMEOUT)) as node:
                node.request("GET", "/metrics")
                yield node.getresponse().read().decode()

    def gauge(self, name, label):
        """The sum over all nodes."""
        lines = "".join(self.metrics()).splitlines()
        return sum(float(line.split()[-1]) for line in lines if line.startswith(name + "{") and f'"{label}"' in line)
