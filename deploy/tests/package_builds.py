"""Builds packages, and reads the commands that the manual gives for them."""

import os
import subprocess
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parents[2]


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
