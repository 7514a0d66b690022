"""Runs commands in the namespaces of a test."""

import shlex
import subprocess
import time

TIMEOUT_SECONDS = 240


def run(*command, fails=False, **options):
    """Returns the output of a command that must succeed, or with `fails` the errors of one that must fail."""
    options = {"timeout": TIMEOUT_SECONDS} | ({} if "input" in options else {"stdin": subprocess.DEVNULL}) | options
    done = subprocess.run(command, capture_output=True, text=True, check=False, **options)
    assert bool(done.returncode) == fails, f"{shlex.join(map(str, command))}\n{done.stdout}{done.stderr}"
    return done.stderr if fails else done.stdout


def eventually(condition):
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not (result := condition()):
        assert time.monotonic() < deadline, f"timed out at line {condition.__code__.co_firstlineno}"
        time.sleep(0.25)
    return result


class Namespaces:
    """`command` creates them, with a PID namespace. It prints a line when they are ready, and ends with its input."""

    def __init__(self, directory, environment, command):
        self.directory, self.environment = directory, environment
        self.children = []
        self.init = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        if not self.init.stdout.readline():
            self.__exit__()
            raise AssertionError("cannot create namespaces; these tests need root")

    def __enter__(self):
        return self

    def __exit__(self, *_):
        # Every process in the PID namespace ends with its first one.
        self.init.communicate()
        for child in self.children:
            child.wait()

    def inside(self, command, cwd=None):
        """The command line that runs `command` in the namespaces."""
        raise NotImplementedError

    def write(self, name, text):
        (self.directory / name).write_text(text)
        return self.directory / name

    def run(self, *command, env=None, cwd=None, **options):
        return run(*self.inside(command, cwd), env=self.environment | (env or {}), **options)

    def shell(self, script, **options):
        return self.run("bash", "-euo", "pipefail", "-c", script, **options)

    def succeeds(self, *command, env=None):
        options = {"env": self.environment | (env or {}), "capture_output": True, "timeout": TIMEOUT_SECONDS}
        return subprocess.run(self.inside(command), check=False, **options).returncode == 0

    def spawn(self, name, *command, env=None, **options):
        """Starts a process that writes to NAME.log."""
        with open(self.directory / f"{name}.log", "w") as log:
            options = {"stdin": subprocess.DEVNULL, "stdout": log, "stderr": log} | options
            self.children.append(subprocess.Popen(self.inside(command), env=self.environment | (env or {}), **options))
        return self.children[-1]
