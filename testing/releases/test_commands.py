"""The commands in the last release's manual."""

import os
import re
import subprocess
from pathlib import Path

from upgrade_steps import REMOVED_OPTIONS

PROGRAM = os.environ["ARQON_PROGRAM"]
CLI_TESTS = os.environ["ARQON_CLI_TESTS"]
"""The test binary of `cli/`, which can follow the guides of another tree."""


def follow_guides(tree, **variables):
    source = (tree / "cli/tests/cli/manual/commands.rs").read_text()
    tests = [f"manual::commands::{name}" for name in re.findall(r"#\[test\]\nfn (\w+)", source)]
    ran = subprocess.run(
        [CLI_TESTS, "--exact", *tests],
        cwd=Path(__file__).parents[2] / "cli",
        env=os.environ | {"ARQON_MANUAL_ROOT": str(tree)} | variables,
        stdout=subprocess.PIPE,
        text=True,
        check=False,
    )
    assert f" {len(tests)} passed; 0 failed" in ran.stdout, ran.stdout


def test_the_guides_with_the_current_cli(upgraded_tree):
    follow_guides(upgraded_tree)


def test_the_guides_with_the_released_cli(release_tree, release_build):
    follow_guides(release_tree, ARQON_MANUAL_CLIENT=str(release_build.program))


def test_every_command_still_has_its_options(release_tree):
    def options(text):
        return set(re.findall(r"^ {2,6}(?:-\w, )?(--[\w-]+)", text, re.MULTILINE))

    top, *sections = re.split(r"^#+ `?arqon", (release_tree / "docs/reference/cli.md").read_text(), flags=re.MULTILINE)
    # The page's first block has the options of every command.
    global_options = options(top.partition("\n```\n")[0])
    assert len(sections) > 100
    for section in sections:
        command = section.partition("\n")[0].strip("`").split()
        current = subprocess.check_output([PROGRAM, *command, "--help"], text=True)
        shared = re.findall(r"`(--[\w-]+)`", section.partition("[Shared options]")[2])
        assert set() < {*global_options, *shared, *options(section)} - REMOVED_OPTIONS <= options(current), command
