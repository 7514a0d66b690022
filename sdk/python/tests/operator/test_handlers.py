"""The result of a job, for everything that a handler can do."""

import json
import logging
import os
import subprocess
import threading
from collections.abc import Callable, Iterator
from typing import Any

import numpy
import pytest

from arqonbus import BusClient, Invalid, JobFailed, JobMessage, JobOver, NoJob, Receipt, Retry
from arqonbus.testing import LocalBus

Handler = Callable[[BusClient, JobMessage], object]
Serve = Callable[..., BusClient]


@pytest.fixture
def serve(local_bus: LocalBus, jobs: str) -> Iterator[Serve]:
    """Starts an operator with the given handler on the test's queue."""
    with local_bus.connect() as bus:

        def begin(handler: Handler, thread_count: int = 4, **options: Any) -> BusClient:
            bus.register_operator("test-1", resource_limits={"max_parallel_jobs": thread_count})
            bus.subscribe(jobs, handler, **options)
            bus.start()
            return bus

        yield begin
        bus.stop()


def error_of(bus: BusClient, jobs: str, payload: Any, **options: Any) -> str:
    """The error in the result of a job."""
    with pytest.raises(JobFailed) as failed:
        bus.submit(jobs, payload, **options).result(timeout=30)
    result = failed.value.result.json()
    assert set(result) == {"job_id", "error"}
    return str(result["error"])


def test_non_object_payload_fails_without_reaching_the_handler(bus: BusClient, jobs: str, serve: Serve) -> None:
    seen: list[dict[str, Any]] = []

    def handle(_: BusClient, job: JobMessage) -> dict[str, Any]:
        seen.append(job.payload)
        return job.payload

    serve(handle)
    payload = {"job_id": "é", "n": 2**70, "nested": [{"x": None}]}
    result = bus.submit(jobs, payload).result()
    assert result.payload == json.dumps(payload, ensure_ascii=False, separators=(",", ":")).encode()
    for other, error in [
        (b"[1]", "not a JSON object"),
        (b"{", "not JSON"),
        (b'{"x": NaN}', "not JSON"),
        (b"\xff", "not JSON"),
        (b"[" * 100_000, "not JSON"),
    ]:
        assert error in error_of(bus, jobs, other)
    assert seen == [payload]


def test_an_unencodable_result_is_rejected(bus: BusClient, jobs: str, serve: Serve) -> None:
    def handle(own: BusClient, job: JobMessage) -> object:
        if job.payload["publishes"]:
            with pytest.raises(Invalid, match="payload"):
                own.publish(jobs.replace(".jobs", ".results"), {"x": object()})
        return {"x": object()}

    serve(handle)
    for publishes in (True, False):
        assert "the result was rejected: payload is not valid JSON" in error_of(bus, jobs, {"publishes": publishes})


def test_schema_mismatch_fails_without_reaching_the_handler(bus: BusClient, jobs: str, serve: Serve) -> None:
    serve(lambda _, job: job.payload, schema="test.job.v1")
    assert bus.submit(jobs, {}, schema="test.job.v1").result().json() == {}
    assert bus.submit(jobs, {}).result().json() == {}
    assert error_of(bus, jobs, {}, schema="test.job.v2") == (
        "the job has schema test.job.v2, but this operator expects test.job.v1"
    )


def test_publishing_to_the_results_topic_completes_the_job(bus: BusClient, jobs: str, topic: str) -> None:
    results = jobs.replace(".jobs", ".results")

    def handle(own: BusClient, job: JobMessage) -> str:
        own.publish(topic, "an ordinary event")
        # The global client works as well as the handler's argument.
        client = bus if job.payload["client"] == "global" else own
        receipt = client.publish(topic=results, schema="test.result.v2", payload={"by": job.payload["client"]})
        assert (receipt.topic, receipt.duplicate) == (results, False)
        return "not the result"

    bus.register_operator("test-1")
    bus.subscribe(jobs, handle)
    bus.start()
    submitted = {client: bus.submit(jobs, {"client": client}, key="k") for client in ("argument", "global")}
    for client, job in submitted.items():
        result = job.result()
        assert (result.json(), result.schema, result.key) == ({"by": client}, "test.result.v2", b"k")
        assert result.event_type == "job_result"
    bus.stop()
    assert {job.describe().state for job in submitted.values()} == {"done"}
    assert [event.text() for event in bus.consume(topic, stop_at_end=True)] == ["an ordinary event"] * 2


def test_second_result_is_ignored(bus: BusClient, jobs: str, serve: Serve, caplog: pytest.LogCaptureFixture) -> None:
    receipts: list[Receipt] = []

    def handle(_: BusClient, job: JobMessage) -> None:
        receipts.extend(job.complete({"number": number}) for number in range(2))

    own = serve(handle)
    assert bus.submit(jobs, {}).result().json() == {"number": 0}
    own.stop()
    assert [receipt.duplicate for receipt in receipts] == [False, True]
    assert receipts[0].offset == receipts[1].offset
    assert "the second one was ignored" in caplog.text


def test_return_value_is_the_result_if_none_was_published(bus: BusClient, jobs: str, serve: Serve) -> None:
    values = {"dict": {"x": 1}, "text": "text", "bytes": b"\x00\xff", "list": [1, 2], "none": None, "odd": object()}
    serve(lambda _, job: values[job.payload["value"]])
    for name, payload in {"dict": b'{"x":1}', "text": b"text", "bytes": b"\x00\xff", "list": b"[1,2]"}.items():
        result = bus.submit(jobs, {"value": name}).result()
        assert (result.payload, result.schema) == (payload, "arqonbus.generic.result.v1")
    assert bus.submit(jobs, {"value": "none"}).result().payload == b"null"
    assert "the result was rejected" in error_of(bus, jobs, {"value": "odd"})


def test_returned_number_is_encoded_as_json(bus: BusClient, jobs: str, serve: Serve) -> None:
    values = [1.5, 7, True, numpy.float64(1.5), numpy.int64(7), numpy.bool_(True)]
    unencodable = [numpy.array([None])]
    serve(lambda _, job: [*values, *unencodable][job.payload["value"]])
    points = bus.map(jobs, [{"value": value} for value in range(len(values))])
    assert [point.json() for point in points] == [1.5, 7, True] * 2
    for value in range(len(values), len(values) + len(unencodable)):
        assert "the result was rejected" in error_of(bus, jobs, {"value": value})


def test_a_handler_that_raises_gives_an_error(
    bus: BusClient, jobs: str, serve: Serve, caplog: pytest.LogCaptureFixture
) -> None:
    def handle(_: BusClient, job: JobMessage) -> None:
        problem: type[BaseException] = {"value": ValueError, "exit": SystemExit}[job.payload["raises"]]
        raise problem("two\nlines of " + "secrets " * 1_000)

    serve(handle)
    for name, kind in {"value": "ValueError", "exit": "SystemExit"}.items():
        error = error_of(bus, jobs, {"job_id": 7, "raises": name})
        assert error.startswith(f"{kind}: two lines of secrets")
        assert len(error) <= 1_000
        assert f"raised {kind} at {__file__}:" in caplog.text
    assert "secrets" not in caplog.text, "job data is logged only at debug level"
    assert "KeyError: 'raises'" in error_of(bus, jobs, {})


@pytest.mark.full
def test_operator_survives_pathological_jobs_and_results(bus: BusClient, jobs: str, serve: Serve) -> None:
    class Mute(Exception):
        def __str__(self) -> str:
            raise RuntimeError("no words")

    endless: list[object] = []
    endless.append(endless)
    deep: list[object] = []
    for _ in range(100_000):
        deep = [deep]

    def handle(_: BusClient, job: JobMessage) -> object:
        match job.payload["gives"]:
            case "mute":
                raise Mute
            case name:
                return {"surrogate": "\ud800", "endless": endless, "deep": deep}[name]

    serve(handle)
    for job_id in (b"1e999", b'"\\ud800"', b"null", b"true", b"{}"):
        for gives in (b"mute", b"surrogate", b"endless", b"deep", b"nothing"):
            error_of(bus, jobs, b'{"job_id": %s, "gives": "%s"}' % (job_id, gives))


def test_retry_requeues_the_job(bus: BusClient, jobs: str, serve: Serve) -> None:
    def handle(own: BusClient, job: JobMessage) -> dict[str, object]:
        if job.attempt == 1:
            raise Retry(0.2, "the printer is out of paper")
        # The queue forgets the reasons when the job is acknowledged.
        state = own.job_at(jobs, job.event.partition, job.event.offset).describe()
        return {"attempt": job.attempt, "reasons": state.reasons}

    serve(handle)
    assert bus.submit(jobs, {}).result().json() == {"attempt": 2, "reasons": ["the printer is out of paper"]}


def test_results_can_be_published_only_while_the_handler_runs(bus: BusClient, jobs: str, serve: Serve) -> None:
    results = jobs.replace(".jobs", ".results")
    late: list[tuple[BusClient, JobMessage]] = []

    def handle(own: BusClient, job: JobMessage) -> None:
        late.append((own, job))
        helper = threading.Thread(target=job.complete, args=({"from": "another thread"},))
        helper.start()
        helper.join()

    # The only thread ends the first job before it starts the second.
    serve(handle, thread_count=1)
    assert bus.submit(jobs, {}).result().json() == {"from": "another thread"}
    assert bus.submit(jobs, {}).result().json() == {"from": "another thread"}
    own, job = late[0]
    with pytest.raises(JobOver):
        job.complete({})
    with pytest.raises(JobOver) as over:
        own.publish(results, {})
    assert over.value.code == "JOB_OVER"
    bus.subscribe(jobs, handle)
    for publish in (bus.publish, bus.send, bus.submit):
        with pytest.raises(NoJob):
            publish(results, {})


def test_handlers_run_concurrently_up_to_the_limit(bus: BusClient, jobs: str, local_bus: LocalBus) -> None:
    together, go = threading.Barrier(3), threading.Event()

    def handle(_: BusClient, job: JobMessage) -> dict[str, str]:
        job.complete({"thread": threading.current_thread().name})
        together.wait(30)
        go.wait(30)
        return {}

    with local_bus.connect() as own:
        own.register_operator("test-1", "nvm", resource_limits={"max_parallel_jobs": 2})
        own.subscribe(jobs, handle)
        own.start()
        submitted = [bus.submit(jobs, {}) for _ in range(3)]
        together.wait(30)
        # Both handlers have published but still occupy their slots, so the third job goes to another worker.
        with bus.worker(jobs, group="nvm") as other:
            third = other.next(timeout=30)
            assert third is not None
            third.complete(b"")
        go.set()
        for job in submitted:
            job.result(timeout=30)
        own.stop()


@pytest.mark.full
def test_prefetched_jobs_behind_a_slow_one_are_requeued(bus: BusClient, jobs: str, local_bus: LocalBus) -> None:
    """A fast handler makes the operator prefetch many jobs, and then one job is slow."""
    begun, go = threading.Event(), threading.Event()
    # Counted in the handler, because jobs that were put back may run out of order.
    numbers = iter(range(400))

    def handle(_: BusClient, job: JobMessage) -> dict[str, bool]:
        if next(numbers) == 300:
            begun.set()
            go.wait(120)
        return {}

    with local_bus.connect() as own:
        own.register_operator("test-1", "nvm", resource_limits={"max_parallel_jobs": 1})
        own.subscribe(jobs, handle)
        own.start()
        bus.publish_many(jobs, [{}] * 400)
        assert begun.wait(60)
        with bus.worker(jobs, group="nvm", parallelism=1) as other:
            for _ in range(99):
                job = other.next(timeout=30)
                assert job is not None
                assert job.attempt == 1, "the job was not started"
                job.ack()
        go.set()
        own.stop()


@pytest.mark.full
def test_a_queue_with_one_attempt_is_not_prefetched(bus: BusClient, jobs: str, local_bus: LocalBus) -> None:
    """A crash then costs only the running jobs their attempt."""
    queue = bus.create_topic(f"once-{jobs}", attempts_max=1).name
    receipts = bus.publish_many(queue, [{"number": number} for number in range(300)])
    leased_ahead = []

    def handle(_: BusClient, job: JobMessage) -> dict[str, bool]:
        if job.payload["number"] == 200:
            leased_ahead.append(len(list(bus.list_jobs(queue, state="running"))) - 1)
        return {}

    with local_bus.connect() as own:
        own.register_operator("test-1", "nvm", resource_limits={"max_parallel_jobs": 1})
        own.subscribe(queue, handle)
        own.start()
        bus.job(receipts[-1]).result(60)
        own.stop()
    assert leased_ahead == [0]


def test_subscribing_leases_nothing(bus: BusClient, jobs: str, local_bus: LocalBus) -> None:
    bus.submit(jobs, {})
    with local_bus.connect() as own:
        own.register_operator("test-1")
        own.subscribe(jobs, lambda _, job: {})
        with bus.worker(jobs, group="generic") as other:
            job = other.next(timeout=30)
            assert job is not None
            assert job.attempt == 1
            job.ack()


def test_invalid_setup_is_rejected_immediately(bus: BusClient, jobs: str) -> None:
    async def handle(_: object, __: object) -> None:
        pass

    with pytest.raises(Invalid, match="register_operator"):
        bus.run_forever()
    for wrong in (
        {"operator_type": "no spaces"},
        {"stage": "test"},
        {"hardware_profile": "abacus"},
        {"resource_limits": {"max_jobs": 4}},
        {"resource_limits": {"max_parallel_jobs": 0}},
    ):
        with pytest.raises(Invalid, match=next(iter(wrong))):
            bus.register_operator("test-1", **wrong)
    bus.register_operator("test-1")
    with pytest.raises(Invalid, match="subscribe"):
        bus.run_forever()
    with pytest.raises(Invalid, match="async def"):
        bus.subscribe(jobs, handle)


def test_debug_log_includes_the_exception(
    bus: BusClient, jobs: str, serve: Serve, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.DEBUG, logger="arqonbus")
    serve(lambda _, job: job.payload["missing"])
    error_of(bus, jobs, {})
    assert "KeyError: 'missing'" in caplog.text


def test_a_handler_that_is_not_safe_sees_only_replays_that_allow_effects(
    local_bus: LocalBus, bus: BusClient, jobs: str
) -> None:
    seen: list[bool] = []

    def handler(_: BusClient, job: JobMessage) -> object:
        seen.append(job.replay is not None and job.replay.effects)
        return {}

    bus.submit(jobs, {})
    environment = os.environ | {"ARQON_SERVER": local_bus.url, "ARQON_TOKEN": local_bus.token}
    with local_bus.connect() as candidate:
        candidate.register_operator("payer", version="2")
        candidate.subscribe(jobs, handler, replays="only", replay_safe=False)
        candidate.start()
        for more in [], ["--allow-effects"]:
            arguments = ["replay", "start", "--source", jobs, "--operator", "generic@2", "--wait", *more]
            subprocess.run([local_bus.program, *arguments], env=environment, check=True, timeout=60)
        candidate.stop()
    assert seen == [True]


@pytest.mark.parametrize(("name", "advice"), [("replay_save", "replay_safe"), ("parallelism", "max_parallel_jobs")])
def test_an_unknown_option_is_refused(local_bus: LocalBus, jobs: str, name: str, advice: str) -> None:
    options: dict[str, Any] = {name: True}
    with local_bus.connect() as bus, pytest.raises(Invalid, match=f"{name} is not an option.*{advice}"):
        bus.subscribe(jobs, lambda _, job: {}, **options)


def test_the_log_names_the_line_that_raised(
    bus: BusClient, jobs: str, serve: Serve, caplog: pytest.LogCaptureFixture
) -> None:
    def helper() -> None:
        raise ValueError

    serve(lambda *_: helper())
    error_of(bus, jobs, {})
    assert f"raised ValueError at {__file__}:{helper.__code__.co_firstlineno + 1}, called from" in caplog.text


def test_none_is_no_success_after_a_rejected_result(bus: BusClient, jobs: str, serve: Serve) -> None:
    def handle(_: BusClient, job: JobMessage) -> None:
        with pytest.raises(Invalid):
            job.complete(bytes(2 << 20))

    serve(handle)
    assert error_of(bus, jobs, {}) == "the handler returned nothing and published no result"
