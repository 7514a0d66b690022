"""The Python examples in the last release's manual, against current nodes. That release's own tests run them."""

import os
import subprocess
import sys

GUIDE_TESTS = [
    "test_docs.py::test_the_examples_print_what_the_page_says",
    "test_docs.py::test_the_first_task_runs_on_a_worker",
    "test_replays.py::test_the_guide_prints_what_it_says",
    "operator/test_guide.py::test_guide_examples_run_and_type_check",
]
# These guides run the current CLI, so they need their upgrade steps with either SDK.
CLI_GUIDE_TESTS = ["tasks/test_app_guide.py", "tasks/test_evaluation_sets.py::test_the_guide"]


def run_tests(tree, tests, **variables):
    command = [sys.executable, "-m", "pytest", "--quiet", "--tb=short", *(f"sdk/python/tests/{it}" for it in tests)]
    subprocess.run(command, cwd=tree, env=os.environ | {"ARQON_TEST_FULL": "1"} | variables, check=True)


def test_the_guides_with_the_current_sdk(upgraded_tree):
    run_tests(upgraded_tree, [*GUIDE_TESTS, *CLI_GUIDE_TESTS, "test_docs.py::test_examples_type_check"])


def test_the_guides_with_the_released_sdk(release_tree, upgraded_tree, release_build):
    path = {"PYTHONPATH": str(release_build.packages)}
    locate = [sys.executable, "-c", "import arqonbus; print(arqonbus.__file__)"]
    assert subprocess.check_output(locate, env=os.environ | path, text=True).startswith(str(release_build.packages))
    run_tests(release_tree, GUIDE_TESTS, **path)
    run_tests(upgraded_tree, CLI_GUIDE_TESTS, **path)
