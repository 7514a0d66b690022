"""The commands in each release's manual."""

import os
import re
import subprocess
from pathlib import Path

PROGRAM = os.environ["ARQON_PROGRAM"]
CLI_TESTS = os.environ["ARQON_CLI_TESTS"]
"""The test binary of `cli/`, which can follow the guides of another tree."""
CORRECTED = {
    # Wrong result: it starts a canary on the evidence of jobs that only a retired version ran.
    "0.5.0": {"canary": "cannot promote shout@3: 0 of 0 jobs succeeded in both versions"},
}
"""The guides that must fail with the current CLI, each with a part of its error."""


def follow_guides(release, corrected, **variables):
    source = (release.tree / "cli/tests/cli/manual/commands.rs").read_text()
    tests = [f"manual::commands::{name}" for name in re.findall(r"#\[test\]\nfn (\w+)", source)]
    ran = subprocess.run(
        [CLI_TESTS, "--exact", *tests],
        cwd=Path(__file__).parents[2] / "cli",
        env=os.environ | {"ARQON_MANUAL_ROOT": str(release.tree)} | variables,
        stdout=subprocess.PIPE,
        text=True,
        check=False,
    )
    assert f" {len(tests) - len(corrected)} passed; {len(corrected)} failed" in ran.stdout, ran.stdout
    for guide, error in corrected.items():
        assert f"manual::commands::{guide} ... FAILED" in ran.stdout and error in ran.stdout, ran.stdout


def test_the_guides_with_the_current_cli(release):
    follow_guides(release, CORRECTED.get(release.version, {}))


def test_the_guides_with_the_released_cli(client):
    follow_guides(client.release, {}, ARQON_MANUAL_CLIENT=str(client.program))


def test_every_command_still_has_its_options(release):
    def options(text):
        return set(re.findall(r"^ {2,6}(?:-\w, )?(--[\w-]+)", text, re.MULTILINE))

    top, *sections = re.split(r"^#+ `?arqon", (release.tree / "docs/reference/cli.md").read_text(), flags=re.MULTILINE)
    # From 0.5.0 on, the page's first block has the options of every command.
    global_options = options(top.partition("\n```\n")[0])
    assert len(sections) > 100
    for section in sections:
        command = section.partition("\n")[0].strip("`").split()
        current = subprocess.check_output([PROGRAM, *command, "--help"], text=True)
        shared = re.findall(r"`(--[\w-]+)`", section.partition("[Shared options]")[2])
        assert set() < {*global_options, *shared, *options(section)} <= options(current), command
