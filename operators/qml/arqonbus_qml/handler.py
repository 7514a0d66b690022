"""Finds ground states and classifies points with variational quantum circuits."""

import logging
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Any

from arqonbus import BusClient, BusError, Invalid, JobMessage, Retry, daemon

from .variational import Training, classify, ground_state

CLASS_COUNT_MAX = 6
SETTINGS = {"properties": {"streams_topic": {"type": "string", "pattern": r"\.streams$"}}}

logger = logging.getLogger("qml")


def _invalid(field: str, problem: str) -> Invalid:
    return Invalid(f"{field}: {problem}", "INVALID", field=field)


def _check_hamiltonian(hamiltonian: dict[str, float]) -> None:
    first = next(iter(hamiltonian))
    for word in hamiltonian:
        if len(word) != len(first):
            raise _invalid("hamiltonian", f"{word} has {len(word)} qubits, but {first} has {len(first)}; pad with I")


def _check_classification(payload: dict[str, Any]) -> None:
    points, labels = payload["points"], payload["labels"]
    if len(labels) != len(points):
        raise _invalid("labels", f"has {len(labels)} entries, but there are {len(points)} points")
    if not 2 <= (count := len(set(labels))) <= CLASS_COUNT_MAX:
        raise _invalid("labels", f"the number of classes is {count}, it must be 2 to {CLASS_COUNT_MAX}")
    for field in ("points", "classify"):
        for index, point in enumerate(payload[field]):
            if len(point) != len(points[0]):
                raise _invalid(f"{field}[{index}]", f"has {len(point)} features, but points[0] has {len(points[0])}")


@contextmanager
def _convergence(bus: BusClient, job: JobMessage, topic: str, objective: str) -> Iterator[Callable[[int, float], None]]:
    """Yields a function that writes a step to the job's stream. A broken stream does not fail the job."""
    with ExitStack() as stack:
        stream = None
        # A replay would replace the stream of the original job.
        is_wanted = job.replay is None

        def give_up(problem: BusError) -> None:
            nonlocal is_wanted
            is_wanted = False
            logger.warning("cannot stream convergence to %s: %s", topic, problem)

        def write(step: int, value: float) -> None:
            try:
                if is_wanted and stream is not None:
                    stream.write({"step": step, objective: value})
            except BusError as problem:
                give_up(problem)

        try:
            if is_wanted:
                stream = stack.enter_context(bus.begin_stream(topic, str(job.job_id), schema="arqonbus.qml.step.v1"))
        except BusError as problem:
            give_up(problem)
        yield write
        try:
            stack.close()
        except BusError as problem:
            give_up(problem)


def handle(streams_topic: str, bus: BusClient, job: JobMessage) -> dict[str, Any]:
    payload = job.payload
    if "hamiltonian" in payload:
        _check_hamiltonian(payload["hamiltonian"])
        objective, solve = "energy", partial(ground_state, payload["hamiltonian"])
    else:
        _check_classification(payload)
        objective, solve = "loss", partial(classify, payload["points"], payload["labels"], payload["classify"])

    def check() -> None:
        if job.is_lost:
            raise Retry(reason="the job was cancelled or its lease was lost")

    with _convergence(bus, job, streams_topic, objective) as on_step:
        return solve(Training(payload["layers"], payload["steps"], payload["seed"], on_step, check))


def create_handler(config: daemon.Config) -> daemon.Handler:
    if (parallelism := config.common["parallelism"]) != 1:
        raise _invalid("parallelism", f"is {parallelism}, but PennyLane is not thread-safe; start more processes")
    return partial(handle, config.settings.get("streams_topic", config.jobs_topic.removesuffix(".jobs") + ".streams"))


def main() -> None:
    job_schema = Path(__file__).with_name("job.schema.json")
    daemon.main(
        "qml", create_handler, job_schema=job_schema, settings_schema=SETTINGS, replay_safe=True, description=__doc__
    )
