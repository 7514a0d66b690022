"""Runs the first example of each operator's guide as written, except that the operator is already built."""

import os
import re
import shlex
import subprocess
import sys
from collections.abc import Callable, Mapping
from pathlib import Path

import pytest
from arqonbus import LocalBus

ROOT = Path(__file__).parents[2]
Shell = Callable[[str, Mapping[str, str]], str]


def first_block(page: str, language: str) -> str:
    block = re.search(rf"^```{language}\n(.*?)^```", (ROOT / page).read_text(), re.DOTALL | re.MULTILINE)
    assert block, f"{page} has no {language} block"
    return block[1]


def commands(page: str) -> str:
    """The lines that start with a prompt. Single quotes may continue one on further lines."""
    shown = re.findall(r"^\$ ((?:'[^']*'|[^'\n])*)", first_block(page, "console"), re.MULTILINE)
    return "\n".join(command for command in shown if not command.startswith(("cargo build ", "pip install ")))


@pytest.fixture
def shell(programs: Path, tmp_path: Path) -> Shell:
    """Runs a script in a directory that looks like a built checkout, and returns its output."""
    (tmp_path / "operators").symlink_to(ROOT / "operators")
    (tmp_path / "target").mkdir()
    (tmp_path / "target/release").symlink_to(programs)
    for source in ROOT.glob("operators/*/*_operator.py"):
        launcher = tmp_path / source.stem.replace("_", "-")
        launcher.write_text(f'#!/bin/sh\nexec {shlex.join([sys.executable, str(source)])} "$@"\n')
        launcher.chmod(0o755)

    def run(script: str, environment: Mapping[str, str]) -> str:
        path = f"{tmp_path}:{programs}:{Path(sys.executable).parent}:{environment['PATH']}"
        script = f"trap 'jobs -p | xargs -r kill; wait' EXIT\n{script}"
        # Unlike the timeout of `subprocess`, this one also ends the script's children.
        command = ["timeout", "--kill-after=30", "180", "bash", "-exo", "pipefail", "-c", script]
        return subprocess.check_output(command, cwd=tmp_path, env={**environment, "PATH": path}, text=True)

    return run


@pytest.mark.parametrize(
    ("page", "expected"),
    [
        ("docs/guides/helios.md", '"values":[[0.0,2.0,0.0],[2.0,0.0,2.0],[0.0,2.0,0.0]]'),
        ("docs/guides/instrument.md", "[0.0, 0.001, 0.002] SIM-0001 2026-12-01"),
        ("docs/guides/nvm.md", '"text":"hello"'),
        pytest.param("docs/guides/bowlnet.md", '"name":"glass"', marks=pytest.mark.full),
        pytest.param("docs/guides/optical.md", '"text":"hello, light"', marks=pytest.mark.full),
        pytest.param("docs/guides/qml.md", '"energy":-1.137', marks=pytest.mark.full),
    ],
)
def test_the_first_job_gets_its_result(shell: Shell, page: str, expected: str) -> None:
    # Other tests use the same topic names on the shared bus.
    with LocalBus() as local:
        assert expected in shell(commands(page), local.environment)


def test_the_simulated_room_passes_the_self_test(shell: Shell, tmp_path: Path) -> None:
    page = "docs/guides/audio-devices.md"
    (tmp_path / "room.toml").write_text(first_block(page, "toml"))
    assert "modem" in shell(commands(page), os.environ)
