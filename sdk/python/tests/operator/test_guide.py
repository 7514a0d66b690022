"""The examples of docs/guides/operators.md run as shown, and so does a program written before the SDK existed."""

import re
from collections.abc import Callable
from pathlib import Path
from subprocess import Popen

import pytest
from mypy import api

from arqonbus import BusClient

ROOT = Path(__file__).parents[4]
PROGRAM = Path(__file__).with_name("genesis_operator_shim.py")


@pytest.mark.full
def test_guide_examples_run_and_type_check(
    start: Callable[..., "Popen[str]"], bus: BusClient, tmp_path: Path, mypy_cache: str
) -> None:
    page = (ROOT / "docs" / "guides" / "operators.md").read_text()
    operator, program = re.findall(r"^```python\n(.*?)^```", page, re.DOTALL | re.MULTILINE)
    (printed,) = re.findall(r"^```text\n(.*?)^```", page, re.DOTALL | re.MULTILINE)
    bus.create_topic("words.jobs")
    working = start(operator)
    assert start(program).communicate(timeout=60) == (printed, "")
    working.terminate()
    assert working.communicate(timeout=60) == ("", "")
    assert working.returncode == 0
    for number, example in enumerate((operator, program)):
        file = tmp_path / f"example_{number}.py"
        file.write_text(example)
        output, errors, code = api.run(["--strict", "--cache-dir", mypy_cache, str(file)])
        assert code == 0, output + errors


def test_pre_sdk_program_type_checks(mypy_cache: str) -> None:
    """The only strict mypy errors come from the program's own `main`, which has no return type."""
    output, errors, _ = api.run(["--strict", "--cache-dir", mypy_cache, "--no-error-summary", str(PROGRAM)])
    found = re.findall(r":(\d+): error: .*\[(.*)\]$", output, re.MULTILINE)
    lines = PROGRAM.read_text().splitlines()
    assert [(lines[int(line) - 1].strip(), code) for line, code in found] == [
        ("def main():", "no-untyped-def"),
        ("main()", "no-untyped-call"),
    ], output + errors
