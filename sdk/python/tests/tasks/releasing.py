"""Deploys the versions of an app in this process, and runs `arqon app release` on them."""

import json
import subprocess
import time

from arqonbus import App

TIMEOUT = 120


def wait_until(condition):
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.1)


class Deployment:
    def __init__(self, local, name, directory, stack):
        self.local = local
        self.name = name
        self.directory = directory
        self.stack = stack
        self.bus = stack.enter_context(local.connect())

    def start(self, version, define, replays=None, **options):
        app = App(self.name, version=version, **options)
        app.bus = self.bus
        define(app)
        app.start(replays=replays)
        self.stack.callback(app.stop)
        wait_until(lambda: sum(queue["workers"] for queue in self.status(version)["queues"]) == len(app.tasks))
        return app

    def status(self, version):
        apps = json.loads(self.local.run("app", "list", "--json"))["apps"]
        versions = (it for app in apps if app["name"] == self.name for it in app["versions"])
        return next((it for it in versions if it["version"] == version), {"queues": []})

    def write_file(self, text):
        (self.directory / "arqon-release.toml").write_text(text)

    def _options(self):
        return {"cwd": self.directory, "env": self.local.environment, "text": True}

    def spawn(self, *arguments):
        return subprocess.Popen([self.local.program, *arguments], **self._options())

    def arqon(self, *arguments):
        """The exit code, the output and the messages."""
        command = [self.local.program, *arguments]
        done = subprocess.run(command, capture_output=True, timeout=TIMEOUT, check=False, **self._options())
        return done.returncode, done.stdout, done.stderr

    def release(self, version, *flags):
        """The exit code and the JSON document."""
        code, output, errors = self.arqon("app", "release", f"{self.name}@{version}", "--json", "--wait=0s", *flags)
        assert output, errors
        return code, json.loads(output)
