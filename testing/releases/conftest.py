"""The source trees of earlier releases, from Git, and the clients that are built from them."""

import os
import shutil
import subprocess
import sys
from dataclasses import dataclass
from functools import cache
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve() / "releases"
COMMITS = {"0.3.0": "c14a577", "0.4.0": "b09df795", "0.5.0": "26feae98"}
CLIENT_VERSIONS = ["0.4.0", "0.5.0"]
"""The releases whose binary and Python package are built."""


@dataclass(frozen=True)
class Release:
    version: str
    commit: str
    tree: Path


@dataclass(frozen=True)
class Client:
    release: Release
    program: Path
    packages: Path


@cache
def extract(version):
    tree = TARGET / version
    shutil.rmtree(tree, ignore_errors=True)
    tree.mkdir(parents=True)
    archive = subprocess.check_output(["git", "archive", COMMITS[version]], cwd=ROOT)
    subprocess.run(["tar", "-x"], input=archive, cwd=tree, check=True)
    return Release(version, COMMITS[version], tree)


@pytest.fixture(params=COMMITS)
def release(request):
    return extract(request.param)


@pytest.fixture(scope="session", params=CLIENT_VERSIONS)
def client(request, tmp_path_factory):
    """The CLI and the Python package of a release. They would overwrite today's in a shared build directory."""
    release = extract(request.param)
    build = TARGET / f"build-{release.version}"
    wheels = tmp_path_factory.mktemp("wheels")
    packages = tmp_path_factory.mktemp("packages")
    environment = os.environ | {"CARGO_TARGET_DIR": str(build), "GIT_CEILING_DIRECTORIES": str(TARGET)}
    wheel = ["--features=shared", "--compression-method=stored", "--manifest-path=sdk/python/Cargo.toml"]
    for command in ["cargo", "build"], ["maturin", "build", *wheel, "--out", wheels]:
        subprocess.run(["nice", *command, "--locked"], cwd=release.tree, env=environment, check=True)
    install = [sys.executable, "-m", "pip", "install", "--quiet", "--no-deps", "--target", packages]
    subprocess.run([*install, *wheels.iterdir()], check=True)
    return Client(release, build / "debug/arqon", packages)
