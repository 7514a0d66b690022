"""Times `arqon eval run` on trivial three-step jobs, start-up included, and reports each process's peak memory.

    python bench/evaluation_set.py 1000

It first runs the jobs on a local bus and saves them as a set. ARQON_PROGRAM selects the binary.
"""

import argparse
import json
import os
import shlex
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from arqonbus import App, Call, LocalBus
from arqonbus.local import find_program

SAMPLE_SECONDS = 0.1
MAP_SIZE = 5_000
app = App(replay_safe=True)


@app.task
def third(number: int) -> int:
    return number - 3


@app.task
def second(number: int) -> Call[int]:
    return third.call(number * 2)


@app.task
def first(number: int) -> Call[int]:
    return second.call(number + 1)


def sample(pid: int, peaks: dict[int, tuple[str, int]]) -> None:
    """Records the name and peak resident KiB of a process and its descendants."""
    process = Path("/proc", str(pid))
    with suppress(OSError, IndexError):
        words = (process / "cmdline").read_text().split("\0")
        role = next((word for word in words if word in ("eval", "node", "shield", "worker")), None)
        if role:
            peaks[pid] = (role, int((process / "status").read_text().split("VmHWM:")[1].split()[0]))
        for child in (process / "task" / str(pid) / "children").read_text().split():
            sample(int(child), peaks)


def measure(arguments: Sequence[str | Path], environment: dict[str, str]) -> str:
    """Runs `arqon eval`, prints its figures and returns its output."""
    peaks: dict[int, tuple[str, int]] = {}
    command: list[str | Path] = [find_program(), "eval", *arguments, "--json"]
    started = time.monotonic()
    with subprocess.Popen(command, cwd=Path(__file__).parent, env=environment, stdout=subprocess.PIPE) as process:
        output = None
        while output is None:
            sample(process.pid, peaks)
            with suppress(subprocess.TimeoutExpired):
                output, _ = process.communicate(timeout=SAMPLE_SECONDS)
    seconds = time.monotonic() - started
    if process.returncode != 0:
        sys.exit(f"arqon eval {arguments[0]} exited with {process.returncode}")
    memory = ", ".join(f"{role} {size / 1024:.0f} MiB" for role, size in peaks.values())
    print(f"{arguments[0]}: {seconds:.1f} s; peak RSS: {memory}", flush=True)
    return output.decode()


def record(directory: Path, job_count: int) -> None:
    with LocalBus() as local, local.connect() as bus:
        app.bus = bus
        app.start()
        for start in range(0, job_count, MAP_SIZE):
            first.map(range(start, min(start + MAP_SIZE, job_count))).results()
        app.stop()
        measure(["save", directory, "--source", first.topic], local.environment)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("jobs", type=int)
    parser.add_argument("--set", type=Path, help="keep the set in this directory, and reuse it if it exists")
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as temporary:
        directory = (arguments.set or Path(temporary, "set")).absolute()
        if not directory.exists():
            record(directory, arguments.jobs)
        worker = f"{shlex.quote(sys.executable)} -B -m arqonbus worker {Path(__file__).stem}:app --replays only"
        report = json.loads(measure(["run", directory, "--worker", worker], dict(os.environ)))
        counts = [report["summary"]["counts"]["equal"], *(step["jobs"] for step in report["about"]["steps"])]
        if counts != [arguments.jobs] * 4:
            sys.exit(f"expected {arguments.jobs} equal jobs and as many runs of each step, found {counts}")
        print(f"{arguments.jobs} jobs equal; the set has {(directory / 'cases.jsonl').stat().st_size / 1e6:.1f} MB")


if __name__ == "__main__":
    main()
