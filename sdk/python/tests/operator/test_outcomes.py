"""What a result says about its job: outcome, cause, operator version and traceback."""

import asyncio
import json
import traceback
import uuid
from collections.abc import Callable
from typing import Any

import numpy
import pytest

from arqonbus import AsyncBusClient, AsyncJobMessage, BusClient, Cause, Invalid, JobFailed, JobMessage, new_event
from arqonbus.sweeps import base as sweep_base
from arqonbus.testing import LocalBus


def serve(
    bus: BusClient, jobs: str, handler: Callable[[BusClient, JobMessage], object], version: str = "1", **options: Any
) -> None:
    bus.stop()
    bus.register_operator("test-1", "embedder", version=version)
    bus.subscribe(jobs, handler, **options)
    bus.start()


def failure(bus: BusClient, jobs: str, payload: Any) -> JobFailed:
    with pytest.raises(JobFailed) as failed:
        bus.submit(jobs, payload).result(timeout=30)
    return failed.value


def test_without_a_stated_outcome_the_payload_decides(bus: BusClient, jobs: str) -> None:
    serve(bus, jobs, lambda _, job: job.payload)
    errors = [None, False, "", 0.03, "no ink", {"code": 5}, [1], True]
    points = list(bus.map(jobs, [{"error": error} for error in errors]))
    assert [point.result and point.result.outcome for point in points] == ["succeeded"] * 4 + ["failed"] * 4
    assert [point.error is None for point in points] == [True] * 4 + [False] * 4


def test_a_sweep_row_keeps_the_error_of_a_successful_result(bus: BusClient, jobs: str) -> None:
    serve(bus, jobs, lambda _, job: {"accuracy": 0.97, "error": 0.03})
    assert bus.map(jobs, [{"x": 1}]).rows() == [{"x": 1, "accuracy": 0.97, "result_error": 0.03, "error": None}]


@pytest.mark.parametrize("how", ["return", "complete", "publish"])
def test_a_handler_states_the_outcome(bus: BusClient, jobs: str, how: str) -> None:
    def handle(own: BusClient, job: JobMessage) -> object:
        result, outcome = job.payload["result"], job.payload["outcome"]
        if how == "complete":
            return job.complete(result, outcome=outcome)
        if how == "publish":
            return own.publish(jobs.replace(".jobs", ".results"), result, outcome=outcome)
        return new_event(result, outcome=outcome)

    serve(bus, jobs, handle)
    review = bus.submit(jobs, {"result": {"error": "missing comma"}, "outcome": "succeeded"}).result(timeout=30)
    assert (review.outcome, review.job_error, review.json()) == ("succeeded", None, {"error": "missing comma"})
    assert review.headers == {}
    failed = failure(bus, jobs, {"result": {"loss": 9}, "outcome": "failed"})
    assert (failed.outcome, failed.traceback) == ("failed", None)
    assert failed.result.json()["error"], "some readers see only the payload"
    assert 'outcome is "cancelled"' in str(failure(bus, jobs, {"result": {}, "outcome": "cancelled"}))


def test_copied_headers_state_no_outcome(bus: BusClient, jobs: str) -> None:
    serve(bus, jobs, lambda _, job: new_event({}, headers={"arqonbus-outcome": "failed"}))
    assert bus.submit(jobs, {}).result(timeout=30).outcome == "succeeded"
    with pytest.raises(Invalid, match="^outcome"):
        new_event({}, outcome="done")  # type: ignore[arg-type]


def test_the_spine_states_how_unfinished_jobs_ended(bus: BusClient, jobs: str) -> None:
    job = bus.submit(jobs, {})
    job.cancel("not needed")
    with pytest.raises(JobFailed) as failed:
        job.result(timeout=30)
    assert (failed.value.outcome, failed.value.code) == ("cancelled", "CANCELLED")


def parse(job: JobMessage | AsyncJobMessage) -> object:
    return json.loads(job.payload["text"])


def test_the_traceback_reaches_the_caller(bus: BusClient, jobs: str) -> None:
    serve(bus, jobs, lambda _, job: parse(job))
    failed = failure(bus, jobs, {"text": "{"})
    assert str(failed).startswith("JSONDecodeError: Expecting")
    assert (failed.outcome, failed.exception_type) == ("failed", "json.decoder.JSONDecodeError")
    assert failed.traceback is not None
    assert "in parse" in failed.traceback and "operator.py" not in failed.traceback
    assert failed.traceback.rstrip() in "".join(traceback.format_exception(failed))


def test_the_traceback_of_an_async_handler_reaches_an_async_caller(jobs: str, local_bus: LocalBus) -> None:
    async def handle(_: AsyncBusClient, job: AsyncJobMessage) -> object:
        return parse(job)

    async def main() -> None:
        async with await AsyncBusClient.connect(local_bus.url, token=local_bus.token) as bus:
            await bus.register_operator("test-1")
            bus.subscribe(jobs, handle)
            running = asyncio.create_task(bus.run_forever())
            with pytest.raises(JobFailed, match="in parse") as failed:
                await (await bus.submit(jobs, {})).result()
            assert (failed.value.outcome, failed.value.exception_type) == ("failed", "KeyError")
            bus.stop()
            await running

    asyncio.run(main())


def test_a_long_traceback_keeps_both_ends(bus: BusClient, jobs: str) -> None:
    def handle(_: BusClient, job: JobMessage) -> None:
        raise ValueError("é\ud800" * 500_000 + "the end")

    serve(bus, jobs, handle)
    text = failure(bus, jobs, {}).traceback or ""
    assert len(text.encode()) <= 16 << 10
    assert "in handle" in text and text.endswith("the end\n")


def test_an_operator_can_switch_tracebacks_off(bus: BusClient, jobs: str) -> None:
    serve(bus, jobs, lambda _, job: parse(job), tracebacks=False)
    failed = failure(bus, jobs, {})
    assert (str(failed), failed.traceback, failed.result.headers) == ("KeyError: 'text'", None, {})


def test_a_result_names_its_cause(bus: BusClient, jobs: str) -> None:
    serve(bus, jobs, lambda _, job: numpy.ones((2, 2), "<f2"), version="7")
    job = bus.submit(jobs, {}, delay=0.01)
    result = job.result(timeout=30)
    assert job.receipt is not None
    assert result.cause == Cause(jobs, 0, job.receipt.offset, 1, "embedder", "test-1", "7", None, None, None, None)
    assert (result.operator_version, result.schema) == ("7", "arqonbus.embedder.result.v1")
    assert result.array().shape == (2, 2)
    submitted = next(iter(bus.consume(jobs)))
    assert (submitted.cause, submitted.operator_version, submitted.outcome) == (None, None, None)


def test_a_handler_sees_the_submitted_job_id(bus: BusClient, jobs: str) -> None:
    serve(bus, jobs, lambda _, job: [job.job_id, job.event.job_id])
    assert bus.submit(jobs, {}, job_id="order-17").result(timeout=30).json() == ["order-17", "order-17"]
    assert bus.submit(jobs, {"job_id": 5}, job_id="order-18").result(timeout=30).json() == [5, "order-18"]
    (point,) = bus.map(jobs, [{}], name="diode")
    own, generated = point.json()
    assert str(uuid.UUID(own)) == own and generated.startswith("diode/")


def test_a_named_sweep_does_not_mix_versions(bus: BusClient, jobs: str, caplog: pytest.LogCaptureFixture) -> None:
    parameters = [{"x": x} for x in range(3)]
    serve(bus, jobs, lambda _, job: {"y": 1})
    assert "operator_version" not in bus.map(jobs, parameters[:2], name="diode").rows()[0]
    assert not caplog.records

    serve(bus, jobs, lambda _, job: {"y": 2}, version="2")
    mixed = bus.map(jobs, parameters, name="diode", operator_version="*")
    assert [(row["y"], row["operator_version"]) for row in mixed.rows()] == [(1, "1"), (1, "1"), (2, "2")]
    assert mixed.operator_versions == {"1": 2, "2": 1}
    assert caplog.text.count(f"sweep 'diode' on {jobs} mixes operator versions 1, 2") == 1

    caplog.clear()
    refused = [point.error for point in bus.map(jobs, parameters, name="diode")]
    assert ['pass operator_version="2"' in str(error) for error in refused] == [True, True, False]
    for version in ("2", None, "2"):
        sweep = bus.map(jobs, parameters, name="diode", operator_version=version)
        assert [point.json() for point in sweep] == [{"y": 2}] * 3
    assert len(list(bus.consume(jobs.replace(".jobs", ".results"), stop_at_end=True))) == 5
    assert not caplog.records

    bus.map(jobs, parameters, name="diode", operator_version="3").rows()
    assert "has results of operator version 2, expected 3" in caplog.text

    serve(bus, jobs, lambda _, job: {"y": 4}, version="4")
    longer = bus.map(jobs, [*parameters, {"x": 3}], name="diode", under_way=2)
    assert ['pass operator_version="4"' in str(point.error) for point in longer] == [True, True, True, False]


def test_a_named_sweep_finds_jobs_whose_ids_the_bus_has_forgotten(
    bus: BusClient, jobs: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    serve(bus, jobs, lambda _, job: {"y": 1})
    bus.map(jobs, [{"x": 1}], name="diode").rows()
    # Every submission becomes a new job, as it does after a day.
    monkeypatch.setattr(sweep_base, "new_event", lambda payload, **_: new_event(payload))
    assert bus.map(jobs, [{"x": 1}], name="diode").rows()[0]["y"] == 1
    assert len(list(bus.list_jobs(jobs))) == 1
