"""Builds packages, and reads the commands that the manual gives for them."""

import os
import subprocess
from functools import cache
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parents[2]
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", REPOSITORY / "target")).resolve()
PROGRAM = Path(os.environ.get("ARQON_PROGRAM", TARGET / "release/arqon"))
PREVIOUS_VERSION, PREVIOUS_COMMIT = "0.6.0", "2ccc4652"


def run(*command, **environment) -> str:
    done = subprocess.run(command, check=False, env=os.environ | environment, capture_output=True, text=True)
    assert done.returncode == 0, f"{command}\n{done.stdout}\n{done.stderr}"
    return done.stdout


def commands(page: str, heading: str) -> str:
    """The commands in the console blocks of one section of the manual."""
    section = (REPOSITORY / "docs/operating" / page).read_text().split(f"\n## {heading}\n")[1].split("\n## ")[0]
    return "\n".join(line[2:] for line in section.splitlines() if line.startswith(("$ ", "> ")))


def build(out: Path, *arguments: str, **environment) -> list[Path]:
    """Builds packages, with a fixed time so that a commit during the tests does not change them."""
    command = [REPOSITORY / "deploy/packages/build", "--development", "--out", out, *arguments]
    return [Path(line) for line in run(*command, SOURCE_DATE_EPOCH="1790000000", **environment).splitlines()]


@cache
def previous_release() -> tuple[Path, Path]:
    """The source tree of the last release, and a development build of its binary."""
    releases = TARGET / "releases"
    tree, target = releases / PREVIOUS_VERSION, releases / f"build-{PREVIOUS_VERSION}"
    tree.mkdir(parents=True, exist_ok=True)
    run("bash", "-o", "pipefail", "-c", 'git -C "$0" archive "$1" | tar -xC "$2"', REPOSITORY, PREVIOUS_COMMIT, tree)
    environment = {"CARGO_TARGET_DIR": str(target), "GIT_CEILING_DIRECTORIES": str(releases), "CARGO_INCREMENTAL": "0"}
    run("env", f"--chdir={tree}", "nice", "cargo", "build", "--locked", **environment)
    return tree, target / "debug/arqon"
