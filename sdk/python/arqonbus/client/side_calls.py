"""What a handler submits or publishes on the side. A live job records these calls; a replayed one only captures them."""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from typing import TYPE_CHECKING, NoReturn, cast

from .. import _core
from .._core import NewEvent, Receipt
from ..errors import Invalid
from ..runtime.context import running_step
from ..runtime.locks import new_lock
from ..runtime.threads import starters
from .call_log import Position
from .parents import executions_of
from .sends import Sends

if TYPE_CHECKING:
    from ..runtime.context import Execution

CAPTURED_OFFSET = -1
"""In the receipt of a captured call, which is stored nowhere."""

_is_recorded: ContextVar[bool] = ContextVar("arqonbus_records_calls", default=True)
_sends_lock = new_lock()


@contextmanager
def unrecorded() -> Iterator[None]:
    """For the writes that implement a handover, or a call that is recorded as a whole."""
    scope = _is_recorded.set(False)
    try:
        yield
    finally:
        _is_recorded.reset(scope)


class Caller:
    """The job or batch whose handler is running."""

    def __init__(self, executions: Sequence[Execution]) -> None:
        self._executions = executions
        self.captures = executions[0].captures_calls
        """Whether the calls must not be made."""

    def add(self, topic: str, call: NewEvent | bytes, position: Position | None = None) -> None:
        if len(self._executions) > 1:
            self._set_problem("a batch makes side calls, which cannot be attributed to its jobs")
        else:
            event = call if isinstance(call, NewEvent) else NewEvent(call)
            self._executions[0].calls.add(topic, event, position, self.captures)

    def _set_problem(self, problem: str) -> None:
        for execution in self._executions:
            execution.calls.problem = problem

    def refuse_wait(self) -> NoReturn:
        self._set_problem(
            "the new version waits for a job that it submits, which a replay does not run; hand over to it"
        )
        raise Invalid(
            "a replay does not run the jobs that a job submits, so it cannot wait for them", "INVALID", field="replay"
        )


def caller_of(client: object) -> Caller | None:
    """`None` outside a handler, once the job has its result, and in a step, whose own call is recorded instead."""
    executions = () if running_step.get() else executions_of(client) or starters()
    if not executions or not _is_recorded.get() or executions[0].has_returned or executions[0].has_result:
        return None
    return Caller(executions)


def sends_of(client: object) -> Sends | None:
    """The sends of the caller's job or batch. `None` outside a handler, and once no job is left that could fail."""
    executions = executions_of(client) or starters()
    if not executions or executions[0].has_returned or executions[0].run.process != os.getpid():
        return None
    if all(execution.has_result for execution in executions):
        return None
    with _sends_lock:
        if (sends := executions[0].sends) is None:
            sends = Sends()
            for execution in executions:
                execution.sends = sends
    return sends


def capture(client: object, topic: str, calls: Sequence[NewEvent | bytes]) -> list[Receipt] | None:
    """Records the calls of a replayed job, and returns their receipts. `None` if they are to be made."""
    caller = caller_of(client)
    if caller is None or not caller.captures:
        return None
    for call in calls:
        caller.add(topic, call)
    return [Receipt(topic, 0, CAPTURED_OFFSET, 0, False) for _ in calls]


def record(client: object, topic: str, calls: Iterable[NewEvent | bytes], receipts: Sequence[Receipt] = ()) -> None:
    """Records calls that were made. Without their receipts, a replay can compare only their digests."""
    if caller := caller_of(client):
        positions = ((receipt.partition, receipt.offset) for receipt in receipts)
        for call in calls:
            caller.add(topic, call, next(positions, None))


class Captured:
    """Stands for a captured job or map. Asking anything of the bus about it leaves the replayed job unevaluated."""

    def __init__(self, caller: Caller, topic: str) -> None:
        self._caller = caller
        self.location = topic, 0, CAPTURED_OFFSET
        self.name = "captured"

    def __getattr__(self, name: str) -> NoReturn:
        if name.startswith("__"):
            raise AttributeError(name)
        self._caller.refuse_wait()

    def __iter__(self) -> NoReturn:
        self._caller.refuse_wait()


def job_of(client: object, core: _core.Client, receipt: Receipt) -> _core.JobHandle:
    """The job with this receipt, which may have been captured."""
    if receipt.offset == CAPTURED_OFFSET and (caller := caller_of(client)):
        return cast(_core.JobHandle, Captured(caller, receipt.topic))
    return core.job(receipt.topic, receipt.partition, receipt.offset, receipt.time_ms)
