"""What every kind of worker must do, as docs/reference/workers.md states it.

The cells of a case share a node. To disturb it, a case yields a function, which runs once all cells have got there.
"""

import json
import os
import time
from signal import SIGCONT, SIGINT, SIGKILL, SIGSTOP, SIGTERM

from arqonbus import LocalBus
from cell import TIMEOUT
from kinds import KINDS

SHORT = 10
"""Seconds, where a case waits for a lease or a timeout to run out."""
TOKEN_SECONDS = 45
OUTAGE_SECONDS = 70
"""Twice as long as a client retries one request."""
OVERLOAD_SECONDS = 40
"""Longer than a client retries one request."""


def bus_outage(cell):
    """Job 1 ends during the outage and job 2 after it. Neither runs again."""
    first = cell.begin(lease=30)
    cell.submit(2)
    yield LocalBus.kill
    first.answer()
    time.sleep(OUTAGE_SECONDS)
    yield LocalBus.start
    cell.expect_result(1)
    cell.finish(2)
    cell.expect_working()


def overloaded_result(cell):
    """The result is sent again, and the work is not repeated."""
    relay = cell.insert_relay()
    first = cell.begin()
    relay.is_overloaded = True
    first.answer()
    time.sleep(OVERLOAD_SECONDS)
    relay.is_overloaded = False
    assert relay.refusal_count > 1
    cell.expect_result(1)
    assert len(cell.calls(1)) == 1


def rejected_result(cell):
    """The job fails without running again, and its failed result has the submitted id."""
    first = cell.begin()
    cell.reject_results()
    first.answer()
    result = cell.expect_failure(1, "the result was rejected")
    assert json.loads(result.payload)["job_id"] == "job-1"
    assert cell.submit(2).worker == "A"
    assert len(cell.calls(1)) == 1


def renewed_token(cell):
    cell.issue_token(TOKEN_SECONDS)
    expiry = time.monotonic() + TOKEN_SECONDS
    cell.begin(lease=SHORT)
    cell.issue_token(3_600)
    time.sleep(max(0, expiry + SHORT - time.monotonic()))
    cell.finish(1)
    cell.expect_working()


def timeout(cell):
    cell.expect_ended(cell.begin(timeout=SHORT))
    if cell.kind in ("work", "grpc"):
        cell.finish(1, attempt=2)
    else:
        cell.expect_failure(1, "within")
    cell.expect_working()


def drain(cell):
    """The signal goes to the whole process group."""
    cell.begin()
    os.killpg(cell.workers["A"].pid, SIGINT)
    cell.finish(1)
    cell.expect_exit()


def drain_runs_out(cell):
    """A has no free slot, so job 3 shows that B is ready to take over at once. The stop uses no attempt."""
    cell.begin(drain=1)
    cell.submit(2)
    cell.start("B")
    cell.submit(3)
    cell.finish(3)
    cell.workers["A"].send_signal(SIGTERM)
    cell.finish(1, run=2)
    cell.finish(2, run=2)
    cell.expect_exit()


def stop_with_one_attempt(cell):
    """Such a queue promises that a job starts at most once."""
    cell.begin(attempts_max=1, drain=0)
    cell.workers["A"].send_signal(SIGTERM)
    cell.expect_exit()
    assert cell.expect_failure(1, "stopped").outcome == "dead-lettered"


def stop_on_exclusive_queue(cell):
    cell.begin(exclusive=True, drain=0)
    cell.workers["A"].send_signal(SIGTERM)
    cell.expect_exit()
    cell.start("B")
    # A's command may still run: Python leaves a gateway's commands alone, since one may switch hardware off.
    cell.call(1, run=2).answer()
    cell.expect_result(1, attempt=2)


def crash(cell):
    cell.begin(lease=SHORT)
    os.kill(cell.lease_owner(), SIGKILL)
    cell.start("B")
    cell.finish(1, attempt=2)


def supervisor_crash(cell):
    """The process that runs the job stops in an orderly way."""
    cell.begin()
    cell.start("B")
    cell.workers["A"].kill()
    cell.finish(1, run=2)


def child_processes(cell):
    """The command of job 1 fails, and leaves an orphan behind."""
    first = cell.begin()
    cell.submit(2)
    first.answer(500)
    cell.finish(1, attempt=2)
    cell.finish(2)


def cancellation(cell):
    first = cell.begin()
    cell.submit(2)
    cell.jobs[1].cancel()
    cell.expect_ended(first)
    cell.expect_working()
    cell.finish(2)


def lost_lease(cell):
    """A is frozen until B has its job. It then stops its work, and stores no result."""
    first = cell.begin(lease=SHORT)
    os.kill(cell.lease_owner(), SIGSTOP)
    cell.start("B")
    second = cell.call(1, run=2)
    os.kill(cell.lease_owner(), SIGCONT)
    cell.expect_ended(first)
    second.answer()
    cell.expect_result(1, attempt=2)
    cell.workers["B"].terminate()
    cell.workers["B"].wait(TIMEOUT)
    cell.expect_working()


# Each case, with the kinds that it does not apply to and the reason.
CASES = {
    bus_outage: {},
    renewed_token: {},
    overloaded_result: {},
    rejected_result: {},
    timeout: {},
    drain: {},
    drain_runs_out: {},
    stop_with_one_attempt: {},
    stop_on_exclusive_queue: {
        **dict.fromkeys(["task", "async_task"], "tasks do not run on exclusive queues"),
        **dict.fromkeys(["work", "http", "grpc"], "each job fires, so the rules for pulses apply"),
    },
    crash: {},
    supervisor_crash: {kind: "it is a single process" for kind in KINDS if not kind.endswith("task")},
    child_processes: {
        "http": "a shim starts no processes",
        "grpc": "a shim starts no processes",
    },
    cancellation: {},
    lost_lease: {},
}
