"""The examples in the docs run in order, print the documented output, and pass type checks."""

import re
import subprocess
import sys
from pathlib import Path

import pytest
from mypy import api

from arqonbus import LocalBus, TaskOptions

ROOT = Path(__file__).parents[3]
FIRST_PAGE = "docs/guides/python.md"
"""Its first example is `tasks.py`, which a worker runs."""
PAGES = [
    "docs/guides/python-celery.md",
    "docs/guides/python-client.md",
    "docs/guides/python-events.md",
    "docs/guides/python-gpus.md",
    "docs/guides/python-hardware.md",
    "docs/guides/python-history.md",
    "docs/guides/python-jobs.md",
    "docs/guides/python-steps.md",
    "docs/guides/python-streaming.md",
    "docs/guides/python-values.md",
    "docs/guides/python-workflows.md",
    "docs/guides/streams.md",
]


def blocks(page: str, kind: str) -> list[str]:
    return re.findall(rf"^```{kind}\n(.*?)^```", (ROOT / page).read_text(), re.DOTALL | re.MULTILINE)


def write_examples(page: str, directory: Path) -> Path:
    examples, program = blocks(page, "python"), directory / f"{Path(page).stem.replace('-', '_')}_examples.py"
    if page == FIRST_PAGE:
        (directory / "tasks.py").write_text(examples.pop(0))
    program.write_text("\n".join(examples))
    return program


def run(program: Path, local: LocalBus) -> tuple[str, str]:
    ran = subprocess.run(
        [sys.executable, program], env=local.environment, capture_output=True, text=True, timeout=120, check=False
    )
    return ran.stdout, re.sub(r"fit\.jobs/0/2: its handler raised .*\n(  .*\n)*", "", ran.stderr)


@pytest.mark.parametrize("page", PAGES)
def test_the_examples_print_what_the_page_says(local_bus: LocalBus, tmp_path: Path, page: str) -> None:
    assert run(write_examples(page, tmp_path), local_bus) == ("".join(blocks(page, "text")), "")


def test_the_first_task_runs_on_a_worker(tmp_path: Path) -> None:
    program = write_examples(FIRST_PAGE, tmp_path)
    command = [sys.executable, "-m", "arqonbus", "worker", "tasks:app"]
    with LocalBus() as local, subprocess.Popen(command, cwd=tmp_path, env=local.environment) as worker:
        try:
            assert run(program, local) == ("".join(blocks(FIRST_PAGE, "text")), "")
            [script] = blocks(FIRST_PAGE, "sh")
            path = {"PATH": f"{Path(local.program).parent}:{local.environment['PATH']}"}
            assert subprocess.check_output(["sh", "-c", script], env=local.environment | path, timeout=120) == b"2\n"
        finally:
            worker.terminate()
    assert worker.returncode == 0


def test_the_reference_lists_every_task_option() -> None:
    page = (ROOT / "docs/reference/python-tasks.md").read_text()
    first_cells = "".join(re.findall(r"^\| (`[^|]+)", page, re.MULTILINE))
    assert set(TaskOptions.__annotations__) <= set(re.findall(r"`(\w+)`", first_cells))


TYPES = """
from typing import assert_type
from arqonbus import Call
from tasks import app, count

@app.task
async def later(text: str) -> int | Call[int]:
    return count.call(text) if text else 0

@app.task
async def always(text: str) -> Call[int]:
    return count.call(text)

@app.task(retries=1)
def first(texts: list[str]) -> str | None:
    return None

@app.task(batch_size=8)
def sizes(text: list[str]) -> list[int]:
    return []

assert_type(count("a"), int)
assert_type(count.options(delay=1).submit("a").result(), int)
assert_type(count.map(["a"]).results(), list[int])
assert_type(later.submit("a").result(), int)
assert_type(always.submit("a").result(), int)
assert_type(first.submit([]).result(), str | None)
assert_type(sizes.submit("a").result(), int)
count.submit(1)  # type: ignore[arg-type]
"""


def test_examples_type_check(tmp_path: Path, mypy_cache: str) -> None:
    programs = [write_examples(page, tmp_path) for page in [FIRST_PAGE, *PAGES]] + [tmp_path / "task_types.py"]
    programs[-1].write_text(TYPES)
    output, errors, code = api.run(["--strict", "--cache-dir", mypy_cache, *map(str, programs)])
    assert code == 0, output + errors
