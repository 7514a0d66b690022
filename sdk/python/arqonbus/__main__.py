"""`python -m arqonbus worker tasks:app`."""

from __future__ import annotations

import argparse
import os
import socket
import sys

from .errors import BusError
from .tasks.serving import serve
from .tasks.supervisor import SOCKET_VARIABLE, supervise

PROCESS_COUNT_MAX = 1_024


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m arqonbus")
    about = "Run the tasks of an App. The bus is given by ARQONBUS_URL and ARQONBUS_TOKEN, which `arqon up` prints."
    worker = parser.add_subparsers(dest="command", required=True).add_parser(
        "worker",
        help="run tasks",
        description=about,
        epilog="Example: python -m arqonbus worker tasks:app --processes 4",
    )
    add = worker.add_argument
    add("app", metavar="MODULE:APP", help="the module or file, and the name of its App (default: app)")
    add("--processes", type=int, default=1, metavar="N", help="number of processes, to use N cores (default: 1)")
    add("--task", action="append", default=[], metavar="NAME", help="run only this task; may be repeated")
    add("--label", action="append", default=[], help="a label that tasks and jobs may need; may be repeated")
    add("--replays", choices=("no", "also", "only"), help="whether to take replayed jobs (default: as each task says)")
    add("--drain", type=float, default=20.0, metavar="SECONDS", help="time for running jobs at a stop (default: 20)")
    add("--log-level", type=str.lower, choices=("debug", "info", "warning", "error"), default="info")
    arguments = parser.parse_args()
    if not 1 <= arguments.processes <= PROCESS_COUNT_MAX:
        worker.error(f"--processes is {arguments.processes}; expected 1 to {PROCESS_COUNT_MAX}")
    if not arguments.drain >= 0:
        worker.error(f"--drain is {arguments.drain}; expected 0 or more seconds")
    return arguments


def main() -> int:
    arguments = parse()
    if (descriptor := os.environ.pop(SOCKET_VARIABLE, None)) is None:
        return supervise(arguments.processes, arguments.drain)
    try:
        serve(arguments, socket.socket(fileno=int(descriptor)))
    except BusError as problem:
        print(f"arqonbus: {problem}", file=sys.stderr)
        return os.EX_TEMPFAIL if problem.retryable else os.EX_CONFIG
    except KeyboardInterrupt:
        return 130
    return 0


if __name__ == "__main__":
    sys.exit(main())
