"""`python -m arqonbus worker tasks:app`, and `python -m arqonbus schema tasks:app`."""

from __future__ import annotations

import argparse
import json
import os
import signal
import socket
import sys
from contextlib import ExitStack, redirect_stdout
from pathlib import Path

from .capacity.capacity import Capacity
from .capacity.metrics import PoolMetrics
from .errors import BusError, Invalid
from .monitoring.admin_port import Access, AdminPort
from .runtime.connection import logger
from .runtime.platform import require_unix
from .tasks.app import App
from .tasks.lifetime import Lifetime
from .tasks.serving import load, serve
from .tasks.sources import Sources
from .tasks.supervisor import EX_CONFIG, EX_SOFTWARE, EX_TEMPFAIL, SOCKET_VARIABLE, Members, inherited_member, supervise
from .values.event import parse_duration
from .worker.current_job import dedicate_process
from .worker.logs import configure_logging

PROCESS_COUNT_MAX = 1_024
APP_HELP = "the module or file, and the name of its App (default: app)"


def parse_offer(text: str) -> tuple[str, float]:
    name, _, amount = text.partition("=")
    try:
        return name, float(amount)
    except ValueError:
        raise argparse.ArgumentTypeError(f"{text!r} is not NAME=AMOUNT, such as gpu=2") from None


def parse_idle_time(text: str) -> float:
    if not (seconds := parse_duration(text)):
        raise argparse.ArgumentTypeError(f"{text!r} is not a duration above 0, such as 90s or 5m")
    return seconds


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python -m arqonbus")
    about = "Run the tasks of an App. The bus is given by ARQONBUS_URL and ARQONBUS_TOKEN, which `arqon up` prints."
    commands = parser.add_subparsers(dest="command", required=True)
    worker = commands.add_parser(
        "worker",
        help="run tasks",
        description=about,
        epilog="Example: python -m arqonbus worker tasks:app --processes 4",
    )
    add = worker.add_argument
    add("app", metavar="MODULE:APP", help=APP_HELP)
    add("--processes", type=int, default=1, metavar="N", help="number of processes, to use N cores (default: 1)")
    add(
        "--concurrency",
        type=int,
        metavar="N",
        help="most calls at once, of all tasks and processes (default: no limit)",
    )
    add(
        "--offer",
        type=parse_offer,
        action="append",
        default=[],
        metavar="NAME=AMOUNT",
        help="an amount that tasks use, such as gpu=2; may be repeated",
    )
    add(
        "--pool",
        metavar="NAME",
        help="share the offers only with the workers that give the same name or directory (default: all workers of this "
        "machine share its GPUs)",
    )
    add("--admin-listen", metavar="IP:PORT", help="serve the metrics of these limits on a loopback address")
    add("--task", action="append", default=[], metavar="NAME", help="run only this task; may be repeated")
    add("--label", action="append", default=[], help="a label that tasks and jobs may need; may be repeated")
    add("--replays", choices=("no", "also", "only"), help="whether to take replayed jobs (default: as each task says)")
    add("--drain", type=float, default=20.0, metavar="SECONDS", help="time for running jobs at a stop (default: 20)")
    add("--max-jobs", type=int, metavar="N", help="replace a process after N jobs, against leaks (default: never)")
    add(
        "--idle-exit",
        type=parse_idle_time,
        metavar="DURATION",
        help="exit with 0 after this time without a job, such as 5m (default: never)",
    )
    add("--reload", action="store_true", help="restart when a Python file of the project changes, for development")
    add("--log-level", type=str.lower, choices=("debug", "info", "warning", "error"), default="info")
    schema = commands.add_parser(
        "schema",
        help="print the JSON Schema of a task's jobs",
        description="Print the JSON Schema of a task's jobs. This needs no bus.",
        epilog="Example: python -m arqonbus schema tasks:app --task count > count.schema.json",
    )
    schema.add_argument("app", metavar="MODULE:APP", help=APP_HELP)
    schema.add_argument("--task", metavar="NAME", help="the task (default: the app's only one)")
    schema.add_argument(
        "--joined", action="store_true", help="also accept a join's job, which lacks the first argument"
    )
    arguments = parser.parse_args()
    if arguments.command == "schema":
        return arguments
    if not 1 <= arguments.processes <= PROCESS_COUNT_MAX:
        worker.error(f"--processes is {arguments.processes}; expected 1 to {PROCESS_COUNT_MAX}")
    if not arguments.drain >= 0:
        worker.error(f"--drain is {arguments.drain}; expected 0 or more seconds")
    if arguments.max_jobs is not None and arguments.max_jobs < 1:
        worker.error(f"--max-jobs is {arguments.max_jobs}; expected 1 or more")
    if len(dict(arguments.offer)) < len(arguments.offer):
        worker.error("--offer names an amount twice")
    return arguments


def run_worker(arguments: argparse.Namespace) -> int:
    require_unix("the worker")
    sources = Sources([Path(), Path(arguments.app.partition(":")[0]).parent]) if arguments.reload else None
    dedicate_process()
    if arguments.concurrency is None and not (arguments.offer or arguments.pool or arguments.admin_listen):
        return supervise(arguments.processes, arguments.drain, None, sources)
    with ExitStack() as stack:
        capacity = stack.enter_context(Capacity.open(arguments.concurrency, dict(arguments.offer), arguments.pool))
        members = Members(capacity)
        if arguments.admin_listen:
            access = Access({"admin_listen": arguments.admin_listen}, Path())
            if access.is_health_only:
                raise Invalid("--admin-listen needs a loopback address", "INVALID", field="admin_listen")
            port = stack.enter_context(AdminPort(access, PoolMetrics(members.pool, capacity, members.descriptors)))
            print(f"arqonbus: metrics at http://{port.address}/metrics", file=sys.stderr)
        return supervise(arguments.processes, arguments.drain, members, sources)


def run_process(arguments: argparse.Namespace, supervisor: socket.socket) -> int:
    """One of the processes that `run_worker` starts."""
    member = inherited_member()
    app = load(arguments.app)
    configure_logging(arguments.log_level.upper())
    lifetime = Lifetime(supervisor, arguments.drain, arguments.max_jobs, arguments.idle_exit)
    if lifetime.counts_calls:
        app._around = {lifetime: lifetime.count_call, **app._around}
    code = 0
    try:
        if set_up(app):
            serve(app, arguments, lifetime, member)
        else:
            # If other processes have run, the cause is probably a service that is down.
            code = EX_TEMPFAIL
    finally:
        try:
            app._setups.clean_up()
        except Exception:  # noqa: BLE001 - user code may raise anything
            logger.exception("a clean-up failed")
            code = EX_SOFTWARE
    return code


def set_up(app: App) -> bool:
    def interrupt(number: int, _frame: object) -> None:
        sys.exit(128 + number)

    # After a stop, the set-ups that have run must still clean up.
    if signal.getsignal(signal.SIGTERM) == signal.SIG_DFL:
        signal.signal(signal.SIGTERM, interrupt)
    try:
        app._setups.run(app._setup)
    except Exception:  # noqa: BLE001 - user code may raise anything
        logger.exception("a set-up failed, so this process takes no job")
        return False
    finally:
        if signal.getsignal(signal.SIGTERM) is interrupt:
            signal.signal(signal.SIGTERM, signal.SIG_DFL)
    return True


def print_schema(arguments: argparse.Namespace) -> None:
    # What the module prints must not end up in the schema's file.
    with redirect_stdout(sys.stderr):
        tasks = load(arguments.app).tasks
    name = arguments.task or (next(iter(tasks)) if len(tasks) == 1 else "")
    if name not in tasks:
        problem = f"there is no task {name}" if name else "choose a task with --task"
        raise Invalid(f"{problem}; the app has {', '.join(tasks) or 'none'}", "INVALID", field="task")
    print(json.dumps(tasks[name].json_schema(joined=arguments.joined), indent=2))


def main() -> int:
    arguments = parse()
    try:
        if arguments.command == "schema":
            print_schema(arguments)
        elif (descriptor := os.environ.pop(SOCKET_VARIABLE, None)) is None:
            return run_worker(arguments)
        else:
            return run_process(arguments, socket.socket(fileno=int(descriptor)))
    except BusError as problem:
        print(f"arqonbus: {problem}", file=sys.stderr)
        return EX_TEMPFAIL if problem.retryable else EX_CONFIG
    except KeyboardInterrupt:
        return 130
    return 0


if __name__ == "__main__":
    sys.exit(main())
