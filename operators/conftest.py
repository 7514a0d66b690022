"""Fixtures for the tests that run the operator daemons against a local bus.

ARQON_PROGRAM names the `arqon` binary. The Rust daemons are expected beside it.
"""

import json
import os
import re
import signal
import subprocess
from itertools import count
from pathlib import Path

import pytest

pytest_plugins = ["arqonbus.testing"]

_numbers = count()


def pytest_runtest_setup(item):
    if item.get_closest_marker("full") and not os.environ.get("ARQON_TEST_FULL"):
        pytest.skip("runs under ./test --full")


@pytest.fixture
def bus(local_bus):
    """Unlike that of `arqonbus.testing`, it deletes nothing afterwards. These tests use new names, which is faster."""
    with local_bus.connect() as client:
        yield client


@pytest.fixture
def programs():
    """The directory of the built binaries."""
    return Path(os.environ["ARQON_PROGRAM"]).resolve().parent


@pytest.fixture
def environment(local_bus):
    return os.environ | {"ARQON_SERVER": local_bus.url, "ARQON_TOKEN": local_bus.token}


@pytest.fixture
def arqon(programs, environment):
    """Runs an `arqon` command with `--json`, and returns the document that it prints."""

    def run(*arguments, code=0):
        command = [programs / "arqon", *arguments, "--json"]
        ended = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=60, check=False)
        assert ended.returncode == code, ended.stderr
        return json.loads(ended.stdout)

    return run


@pytest.fixture
def prefix():
    """A new name for each test, for its topics: `f"{prefix}.jobs"`."""
    return f"test-{os.getpid()}-{next(_numbers)}"


@pytest.fixture
def daemon(environment, tmp_path):
    """Starts `command --config FILE` and, if `wait`, reads its ready line. Its log is in the file `process.log`."""
    started = []

    def start(command, config, *, wait=True, env=None):
        file = tmp_path / f"daemon-{len(started)}.toml"
        file.write_text(config)
        with file.with_suffix(".log").open("w") as log:
            process = subprocess.Popen(
                [*command, "--config", file],
                env=environment | (env or {}),
                stdout=subprocess.PIPE,
                stderr=log,
                text=True,
            )
        process.log = file.with_suffix(".log")
        started.append(process)
        if wait:
            assert '"ready"' in process.stdout.readline(), process.log.read_text()
        return process

    yield start
    for process in started:
        # A clean exit deregisters it, so that a later emergency stop does not wait for it.
        process.send_signal(signal.SIGCONT)
        process.terminate()
        try:
            process.wait(30)
        finally:
            process.kill()
            process.stdout.close()


@pytest.fixture
def self_test(tmp_path):
    """Runs `command --self-test` without a bus. Returns its failed checks, by name."""

    def run(command, config, env=None):
        (file := tmp_path / "self-test.toml").write_text(config)
        ended = subprocess.run(
            [*command, "--config", file, "--self-test"],
            env=os.environ | {"TMPDIR": str(tmp_path)} | (env or {}),
            capture_output=True,
            text=True,
            timeout=120,
            check=False,
        )
        failed = dict(re.findall(r"^FAIL +(.+?): (.*)", ended.stdout, re.MULTILINE))
        assert ended.stdout and ended.returncode == bool(failed), ended.stderr
        return failed

    return run
