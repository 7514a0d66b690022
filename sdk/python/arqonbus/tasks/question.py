"""A function that `App.question` has decorated: a task that no worker runs, and whose result a person gives."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Iterable
from datetime import UTC, datetime
from typing import Any, Generic, NoReturn, ParamSpec, TypedDict, TypeVar, cast

from .. import _core
from ..client.handles import JobHandle
from ..errors import AccessDenied, AlreadyAnswered, BusError, Invalid
from ..runtime.connection import logger
from ..runtime.dispatcher import outcome
from ..runtime.effects import require_effects
from ..runtime.locks import cached_property
from ..runtime.waiting import Wait, blocking, run_blocking
from ..values.event import Seconds
from .calls import Call
from .handles import TaskHandle
from .signature import Arguments
from .task import Task

P = ParamSpec("P")
R = TypeVar("R")


class QuestionOptions(TypedDict, total=False):
    """Options of `App.question`."""

    name: str
    """Its jobs go to `NAME.jobs`. Default: the function's name."""
    ttl: Seconds
    """How long a question waits for its answer before it expires. Default: without limit."""
    partitions: int
    """For a new queue. Default: 1."""


class QuestionHandle(TaskHandle[R]):
    """A question that was asked. `result()` waits for its answer."""

    def answer(self, value: R) -> None:
        """Stores the answer, and who gave it: the subject of the token, which needs the permission `answer`.

        Raises `AlreadyAnswered`, or `Invalid` if the value has another type or the question has expired or was cancelled.
        """
        run_blocking(self._answer(blocking, value))

    async def answer_async(self, value: R) -> None:
        """See `answer`."""
        await self._answer(outcome, value)

    async def _answer(self, wait: Wait, value: R) -> None:
        require_effects("answer a question")
        try:
            await wait(self._job._core.answer(self._task._signature.encode_answer(value)))
        except BusError as problem:
            if problem.code == "ALREADY_EXISTS":
                raise AlreadyAnswered(str(problem), problem.code) from None
            raise

    def answered_by(self) -> str | None:
        """The subject that has answered. `None` if the question is open, or has ended without an answer."""
        return run_blocking(self._answered_by(blocking))

    async def answered_by_async(self) -> str | None:
        """See `answered_by`."""
        return await self._answered_by(outcome)

    async def _answered_by(self, wait: Wait) -> str | None:
        if (await wait(self._job._core.describe()))["state"] not in ("done", "gone"):
            return None
        ended = await wait(self._job._core.own_result())
        return None if isinstance(ended, str) or ended.job_error or not ended.cause else ended.cause.operator_id


class OpenQuestion(QuestionHandle[R]):
    """A question that `Question.pending` has listed."""

    def __init__(self, question: Question[..., R], offset: int, record: _core.Event) -> None:
        """Use `Question.pending`."""
        super().__init__(question, question.app.bus.job_at(question.topic, record.partition, offset))
        self._record = record
        self.asked_at = datetime.fromtimestamp(record.time_ms / 1_000, UTC)

    @cached_property
    def arguments(self) -> Arguments:
        """By parameter name. Arguments above 1 MiB are downloaded on first use."""
        return self._task._signature.read(
            self._record.payload or self._task.app.bus.resolve_payload(self._record)._content
        )


class Question(Task[P, R, NoReturn], Generic[P, R]):
    """Ask it with `submit`, or from a task with `call` or as a member of a join. Its function never runs."""

    def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> NoReturn:
        raise Invalid(f"{self.name} is a question; ask it with call() or submit()", "INVALID", field=self.name)

    @cached_property
    def _answer_schema(self) -> str | None:
        return json.dumps(self._signature.result_schema())

    def _call(self, arguments: Arguments) -> Call[R]:
        """With the defaults, which no worker would add."""
        defaults = {name: it for name, it in self._signature.defaults.items() if name not in arguments}
        return super()._call(arguments | defaults)

    def _handle(self, job: JobHandle) -> QuestionHandle[R]:
        return QuestionHandle(self, job)

    def submit(self, /, *args: P.args, **kwargs: P.kwargs) -> QuestionHandle[R]:
        """Asks the question, and returns once it is stored."""
        return cast(QuestionHandle[R], super().submit(*args, **kwargs))

    async def submit_async(self, /, *args: P.args, **kwargs: P.kwargs) -> QuestionHandle[R]:
        """See `submit`."""
        return cast(QuestionHandle[R], await super().submit_async(*args, **kwargs))

    def job(self, reference: str) -> QuestionHandle[R]:
        """Returns the question with this `TaskHandle.reference` or `job_id`."""
        return cast(QuestionHandle[R], super().job(reference))

    async def job_async(self, reference: str) -> QuestionHandle[R]:
        """See `job`."""
        return await asyncio.to_thread(self.job, reference)

    def join(self, calls: Iterable[Call[Any]], /, *args: Any, **kwargs: Any) -> NoReturn:
        """Refused, because only a worker reads the results of a join."""
        raise Invalid(f"{self.name} is a question; join in a task that then asks it", "INVALID", field="calls")

    def pending(self) -> list[OpenQuestion[R]]:
        """The questions that wait for an answer, oldest first."""
        listed = _core.open_questions(self.app.bus._connection.core, self._queue().name).wait()
        return [OpenQuestion(self, *question) for question in listed]

    async def pending_async(self) -> list[OpenQuestion[R]]:
        """See `pending`."""
        return await asyncio.to_thread(self.pending)

    def _apply(self) -> None:
        """Makes the queue check answers against this code's type."""
        bus, schema = self.app.bus, cast(str, self._answer_schema)
        if json.loads(bus.describe_topic(self._queue().name).answer_schema or "null") == json.loads(schema):
            return
        try:
            _core.set_answer_schema(bus._connection.core, self.topic, schema).wait()
        except AccessDenied as problem:
            advice = f"ask an administrator to run `arqon queue set {self.topic} --answer-schema FILE` with {schema}"
            message = f"the type of {self.name}'s answer has changed, and cannot be set ({problem}); {advice}"
            raise AccessDenied(message, problem.code, field=problem.field) from None
        logger.info("%s: set the type of its answers", self.topic)

    def __repr__(self) -> str:
        return f"Question({self.name})"
