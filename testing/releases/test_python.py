"""Each release's own Python tests, which include its guides' examples. `differences.toml` lists those that must fail."""

import os
import subprocess
import sys
import tempfile
import tomllib
from pathlib import Path
from xml.etree import ElementTree

DIFFERENCES = tomllib.loads(Path(__file__).with_name("differences.toml").read_text())
# Tests with a race of their own. The next release has a corrected copy, which does run.
RACY = {"0.3.0": ["tests/operator/test_handlers.py::test_prefetched_jobs_behind_a_slow_one_are_requeued"]}


def run_tests(release, *arguments, **variables):
    """Returns the report of each failed test by its name."""
    with tempfile.NamedTemporaryFile() as report:
        command = [sys.executable, "-m", "pytest", "--quiet", "--tb=short", f"--junit-xml={report.name}", "sdk/python"]
        command += [f"--deselect={test}" for test in RACY.get(release.version, [])]
        environment = os.environ | {"ARQON_TEST_FULL": "1"} | variables
        ran = subprocess.run([*command, *arguments], cwd=release.tree, env=environment, check=False)
        assert ran.returncode in (0, 1), "pytest ran no test, or did not finish"
        cases = ElementTree.parse(report.name).iter("testcase")
    return {
        case.get("name"): f"{problem.get('message')}\n{problem.text}"
        for case in cases
        for problem in case
        if problem.tag in ("failure", "error")
    }


def check_failures(failures, differences):
    unexpected = set(failures)
    stale = []
    for difference in differences:
        for test, text in difference["tests"].items():
            matching = {name for name, report in failures.items() if name.startswith(test) and text in report}
            unexpected -= matching
            if not matching:
                stale.append(test)
    assert not unexpected, "these failures are not in differences.toml"
    assert not stale, "these tests do not fail as differences.toml says"


def test_with_the_current_sdk(release):
    check_failures(run_tests(release), DIFFERENCES.get(release.version, []))


def test_an_option_restores_what_conflicts(release):
    for difference in DIFFERENCES.get(release.version, []):
        if variables := difference.get("passes_with"):
            assert not run_tests(release, "-k", " or ".join(difference["tests"]), **variables)


def test_with_the_released_sdk(client):
    path = {"PYTHONPATH": str(client.packages)}
    locate = [sys.executable, "-c", "import arqonbus; print(arqonbus.__file__)"]
    assert subprocess.check_output(locate, env=os.environ | path, text=True).startswith(str(client.packages))
    check_failures(run_tests(client.release, **path), DIFFERENCES.get(f"{client.release.version} client", []))
