"""The source tree of the last release, from Git, and its binary and Python package."""

import os
import shutil
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
RELEASES = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve() / "releases"
VERSION, COMMIT = "0.6.0", "2ccc4652"


@dataclass(frozen=True)
class Build:
    program: Path
    packages: Path
    """A directory for `PYTHONPATH`."""


@pytest.fixture(scope="session")
def release_tree():
    tree = RELEASES / VERSION
    shutil.rmtree(tree, ignore_errors=True)
    tree.mkdir(parents=True)
    archive = subprocess.check_output(["git", "archive", COMMIT], cwd=ROOT)
    subprocess.run(["tar", "-x"], input=archive, cwd=tree, check=True)
    return tree


@pytest.fixture(scope="session")
def release_build(release_tree, tmp_path_factory):
    """Has its own build directory, because it would overwrite the current build."""
    target = RELEASES / f"build-{VERSION}"
    wheels = tmp_path_factory.mktemp("wheels")
    packages = tmp_path_factory.mktemp("packages")
    variables = {"CARGO_TARGET_DIR": str(target), "CARGO_INCREMENTAL": "0", "GIT_CEILING_DIRECTORIES": str(RELEASES)}
    wheel = ["--features=shared", "--compression-method=stored", "--manifest-path=sdk/python/Cargo.toml"]
    for command in ["cargo", "build"], ["maturin", "build", *wheel, "--out", wheels]:
        subprocess.run(["nice", *command, "--locked"], cwd=release_tree, env=os.environ | variables, check=True)
    install = [sys.executable, "-m", "pip", "install", "--quiet", "--no-deps", "--target", packages]
    subprocess.run([*install, *wheels.iterdir()], check=True)
    return Build(target / "debug/arqon", packages)
