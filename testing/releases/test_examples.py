"""The examples of each release, against the current SDKs and nodes."""

import os
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest
from arqonbus import LocalBus

ROOT = Path(__file__).parents[2]
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve()
TIMEOUT = 120


@pytest.fixture
def local():
    with LocalBus() as started:
        yield started


def output_of(local, *command, text=""):
    return subprocess.check_output(command, env=local.environment, input=text, text=True, timeout=TIMEOUT)


@contextmanager
def running(local, *command):
    with subprocess.Popen(command, env=local.environment, stdout=subprocess.PIPE, text=True) as process:
        try:
            yield process
        finally:
            process.kill()


@pytest.fixture(scope="session")
def rust_examples():
    subprocess.run([ROOT / ".ci/released-examples"], check=True)
    return TARGET / "debug/examples"


def test_rust(release, rust_examples, local):
    def example(name):
        return rust_examples / f"r{release.commit}-{name}"

    workers = {
        "plain": [example("work"), local.url, "plain.jobs", "plain.results"],
        "orders": [example("orders"), "work"],
        "echo": [example("echo")],
    }
    for name, worker in workers.items():
        local.run("topic", "create", f"{name}.jobs")
        assert output_of(local, example("publish"), local.url, f"{name}.jobs", text="ada\n") == f"{name}.jobs/0@0\n"
        with running(local, *worker):
            local.run("consume", f"{name}.results", "--from=earliest", "--limit=1", timeout=TIMEOUT)
        assert output_of(local, example("consume"), local.url, f"{name}.results") == "0@0 ADA\n"
    assert output_of(local, example("orders"), "publish").startswith("order 1 ")


def test_the_minimal_python_client(release, local):
    client = [sys.executable, release.tree / "examples/python-client/arqonbus_client.py"]
    local.run("topic", "create", "greetings")
    assert output_of(local, *client, "publish", "greetings", text="hello\n") == "0\n"
    with running(local, *client, "read", "greetings") as reader:
        assert reader.stdout.readline() == "0 hello\n"


def test_the_lab(release):
    subprocess.run([release.tree / "examples/lab/run"], check=True)


def test_the_slow_examples_are_those_that_other_suites_run(release):
    """The suites `embeddings` and `kafka-*` run today's copy. Once that differs, run the release's copy here."""
    changed = ["git", "diff", "--name-only", "--diff-filter=a", release.commit, "--", "examples/kafka"]
    files = subprocess.check_output([*changed, "examples/embeddings", ":!*.md"], cwd=ROOT, text=True)
    assert files == ""
