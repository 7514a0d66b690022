"""Workers of gpu_app.py on a simulated machine."""

import os
import runpy
import subprocess
import sys
from pathlib import Path

from .releasing import wait_until

SOURCE = Path(__file__).with_name("gpu_app.py")


class Lab:
    def __init__(self, local, home, stack):
        self.local = local
        self.home = home
        self.stack = stack
        self.app = runpy.run_path(str(SOURCE))["app"]
        self.app.bus = stack.enter_context(local.connect())
        self.logs = []

    def __getattr__(self, name):
        return self.app.tasks[f"{self.app.name}.{name}"]

    def spawn(self, *flags, version="1", **variables):
        self.logs.append(log := self.home / f"{len(self.logs)}.log")
        command = [sys.executable, "-m", "arqonbus", "worker", str(SOURCE), "--drain=0", *flags]
        with log.open("w") as output:
            environment = os.environ | self.local.environment | {"VERSION": version} | variables
            worker = self.stack.enter_context(subprocess.Popen(command, env=environment, stderr=output))
        self.stack.callback(worker.terminate)
        return worker

    def start(self, *flags, version="1", **variables):
        worker = self.spawn(*flags, version=version, **variables)
        wait_until(lambda: " running " in self.logs[-1].read_text() or worker.poll() is not None)
        assert worker.poll() is None, self.logs[-1].read_text()
        return worker

    def occupy(self, name, task="hold"):
        job = getattr(self, task).submit(name)
        wait_until(lambda: (self.home / name).exists() and (self.home / name).read_text())
        return job
