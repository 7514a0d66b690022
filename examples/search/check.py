"""Runs the commands of the guide and of workflow.yml in a copy of this directory, and checks their verdicts."""

import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, chdir
from pathlib import Path
from xml.etree import ElementTree

from arqonbus.local import LocalBus

HERE = Path(__file__).resolve().parent
GUIDE = HERE.parents[1] / "docs/guides/replay-pipelines.md"
TIMEOUT = 600


def run(command: str, environment: dict[str, str], code: int = 0) -> str:
    print(f"\n$ {command}", flush=True)
    done = subprocess.run(
        ["bash", "-ec", command], env=environment, stdout=subprocess.PIPE, text=True, timeout=TIMEOUT, check=False
    )
    print(done.stdout, end="", flush=True)
    assert done.returncode == code, f"the exit code is {done.returncode}, not {code}"
    return done.stdout


def start_worker(command: str, environment: dict[str, str], stack: ExitStack) -> None:
    print(f"\n$ {command} &", flush=True)
    log = Path(stack.enter_context(tempfile.TemporaryDirectory()), "worker.log")
    with log.open("w") as output:
        worker = stack.enter_context(subprocess.Popen(["env", *command.split()], env=environment, stderr=output))
    stack.callback(worker.terminate)
    deadline = time.monotonic() + TIMEOUT
    while "running" not in (text := log.read_text()):
        assert worker.poll() is None and time.monotonic() < deadline, f"the worker did not start:\n{text}"
        time.sleep(0.1)


def follow_guide(environment: dict[str, str]) -> None:
    script = "".join(re.findall(r"```sh\n(.*?)```", GUIDE.read_text(), re.DOTALL))
    assert f"```toml\n{Path('arqon-release.toml').read_text()}```" in GUIDE.read_text()
    output = ""
    with ExitStack() as stack:
        for command in script.replace("\\\n", "").splitlines():
            if command.endswith(" &"):
                start_worker(command.removesuffix(" &"), environment, stack)
            else:
                code = re.search(r"# exits with (\d)", command)
                output += run(command, environment, int(code[1]) if code else 0)
    assert re.findall(r"^verdict: (\w+)", output, re.MULTILINE) == ["pass", "pass", "fail"]
    for line in "".join(re.findall(r"```text\n(.*?)```", GUIDE.read_text(), re.DOTALL)).splitlines():
        assert line in output, f"the guide shows a line that no command printed: {line}"


def follow_workflow(environment: dict[str, str]) -> None:
    [command] = re.findall(r"arqon eval run(?:.*\\\n)*.*", Path("workflow.yml").read_text())
    for version, verdict, code in ("2", "pass", 0), ("3", "fail", 3):
        run(f"VERSION={version} {command}", environment | {"GITHUB_STEP_SUMMARY": "report.md"}, code)
        assert (ElementTree.parse("report.xml").find(".//failure") is None) == (verdict == "pass")
        for report in Path("report.md"), Path("report.html"):
            assert "rank.jobs" in report.read_text(), f"{report} does not list the steps"
            report.unlink()


def main() -> None:
    with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
        with LocalBus() as local:
            programs = [str(Path(program).absolute().parent) for program in (local.program, sys.executable)]
            environment = local.environment | {"PATH": os.pathsep.join([*programs, os.environ["PATH"]]), "VERSION": "1"}
            shutil.copytree(HERE, directory, ignore=shutil.ignore_patterns("evals", ".*"), dirs_exist_ok=True)
            stack.enter_context(chdir(directory))
            follow_guide(environment)
        # Like a pull request, this has only the saved set.
        follow_workflow(environment)


if __name__ == "__main__":
    main()
