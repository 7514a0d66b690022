"""The example programs of the last release, against the current SDKs and nodes."""

import os
import shutil
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest
from arqonbus import LocalBus
from conftest import ROOT

TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve()
TIMEOUT = 120
MANIFEST = f"""
[package]
name = "released-examples"
edition = "2024"

[workspace]

[dependencies]
arqon-features = {{ path = "{ROOT}/testing/workspace-hack" }}
arqon-operators = {{ path = "{ROOT}/operators" }}
arqon-sdk = {{ path = "{ROOT}/sdk" }}
tokio = "1"
"""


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


def test_rust(release_tree, local, tmp_path):
    def example(name):
        return TARGET / f"debug/examples/released-{name}"

    (tmp_path / "examples").mkdir()
    for source in *release_tree.glob("sdk/examples/*.rs"), *release_tree.glob("operators/examples/*.rs"):
        shutil.copy(source, tmp_path / f"examples/released-{source.name}")
    # With the same versions and profile, the workspace's libraries are reused.
    shutil.copy(ROOT / "Cargo.lock", tmp_path)
    workspace = (ROOT / "Cargo.toml").read_text()
    profile = workspace[workspace.index("[profile.dev]") : workspace.index("[profile.release]")]
    (tmp_path / "Cargo.toml").write_text(MANIFEST + profile)
    subprocess.run(["cargo", "build", "--examples", "--target-dir", TARGET], cwd=tmp_path, check=True)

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


def test_the_minimal_python_client(release_tree, local):
    client = [sys.executable, release_tree / "examples/python-client/arqonbus_client.py"]
    local.run("topic", "create", "greetings")
    assert output_of(local, *client, "publish", "greetings", text="hello\n") == "0\n"
    with running(local, *client, "read", "greetings") as reader:
        assert reader.stdout.readline() == "0 hello\n"


def test_the_lab(release_tree):
    subprocess.run([release_tree / "examples/lab/run"], check=True)


def test_the_slow_examples_are_those_that_other_suites_run(upgraded_tree):
    """The suites `embeddings` and `kafka-*` run today's copy. Once that differs, run the release's copy here."""
    files = [it for name in ("embeddings", "kafka") for it in (upgraded_tree / "examples" / name).rglob("*")]
    sources = [it.relative_to(upgraded_tree) for it in files if it.is_file() and it.suffix not in (".md", ".pyc")]
    assert sources
    assert [it for it in sources if (upgraded_tree / it).read_bytes() != (ROOT / it).read_bytes()] == []
