"""The source tree of the last release, from Git, and its binary and Python package."""

import os
import shutil
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

import pytest
from upgrade_steps import apply_upgrade_steps

ROOT = Path(__file__).parents[2]
RELEASES = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve() / "releases"
VERSION, COMMIT = "0.6.0", "2ccc4652"


@dataclass(frozen=True)
class Build:
    program: Path
    packages: Path
    """A directory for `PYTHONPATH`."""


def extract_release(tree):
    shutil.rmtree(tree, ignore_errors=True)
    tree.mkdir(parents=True)
    archive = subprocess.check_output(["git", "archive", COMMIT], cwd=ROOT)
    subprocess.run(["tar", "-x"], input=archive, cwd=tree, check=True)
    return tree


@pytest.fixture(scope="session")
def release_tree():
    """Unchanged, for the released binary and package, and for programs that need no upgrade step."""
    return extract_release(RELEASES / VERSION)


@pytest.fixture(scope="session")
def upgraded_tree():
    """With the changelog's upgrade steps, for the current clients."""
    tree = extract_release(RELEASES / f"{VERSION}-upgraded")
    apply_upgrade_steps(tree)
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
