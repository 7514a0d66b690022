"""The examples in the docs run in order, print the documented output, and pass type checks."""

import re
from collections.abc import Callable
from pathlib import Path
from subprocess import Popen

import pytest
from mypy import api

ROOT = Path(__file__).parents[3]


def blocks(page: str, kind: str) -> list[str]:
    return re.findall(rf"^```{kind}\n(.*?)^```", (ROOT / page).read_text(), re.DOTALL | re.MULTILINE)


def test_the_examples_print_what_the_page_says(start: Callable[..., "Popen[str]"]) -> None:
    out, errors = start("\n".join(blocks("docs/guides/python.md", "python"))).communicate(timeout=60)
    assert (out, errors) == ("".join(blocks("docs/guides/python.md", "text")), "")


def test_readme_example_runs(start: Callable[..., "Popen[str]"]) -> None:
    (program,) = blocks("README.md", "python")
    assert start(program).communicate(timeout=60) == ("{'brewed': 2}\n", "")


@pytest.mark.parametrize("page", ["docs/guides/python.md", "README.md"])
def test_examples_type_check(tmp_path: Path, page: str) -> None:
    program = tmp_path / "examples.py"
    program.write_text("\n".join(blocks(page, "python")))
    output, errors, code = api.run(["--strict", "--cache-dir", str(tmp_path / "cache"), str(program)])
    assert code == 0, output + errors
