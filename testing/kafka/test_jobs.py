"""Producers that submit jobs, and share consumers as workers. testing/matrix covers each job option."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from clients import answer, receive, refused, send, settle, stored
from cluster import TIMEOUT, wait_until
from confluent_kafka import AcknowledgeType, KafkaException


def test_a_result_that_is_sent_twice_is_stored_once(kafka, bus, jobs, results):
    handle, worker, producer = bus.submit(jobs, b"job"), kafka.worker(jobs), kafka.producer(enable_idempotence=True)
    [job] = receive(worker)
    assert (job.value(), job.delivery_count()) == (b"job", 1)
    assert answer(producer, job, b"first").offset() == 0
    assert answer(producer, job, b"second").offset() in (None, -1)
    settle(worker, job)
    assert handle.status().state == "done"
    assert [it.payload for it in stored(bus, results)] == [b"first"]
    headers = dict(kafka.read(results, 1)[0].headers())
    assert headers == {"arqonbus-cause": f"{jobs}/0/0".encode(), "arqonbus-outcome": b"succeeded"}


def test_a_released_job_is_retried_and_then_dead_lettered(kafka, bus, jobs):
    bus.submit(jobs, b"job")
    worker = kafka.worker(jobs)
    for attempt in 1, 2:
        [job] = receive(worker)
        assert job.delivery_count() == attempt
        settle(worker, job, AcknowledgeType.RELEASE)
    assert [it.payload for it in wait_until(lambda: bus.dead_letters(jobs), "the dead letter")] == [b"job"]


def test_a_job_fails_by_rejection_or_by_its_result(kafka, bus, jobs, results):
    kafka.write(jobs, b"rejected", b"failed", b"only accepted")
    worker = kafka.worker(jobs)
    settle(worker, *receive(worker), AcknowledgeType.REJECT)
    [job] = receive(worker)
    answer(kafka.producer(), job, b"no", **{"arqonbus-outcome": "failed"})
    settle(worker, job)
    settle(worker, *receive(worker))
    assert [(it.cause.offset, it.outcome) for it in stored(bus, results)] == [(0, "failed"), (1, "failed")]
    assert [bus.job_at(jobs, 0, offset).status().state for offset in range(3)] == ["done"] * 3


def test_the_job_of_a_closed_worker_goes_to_another(kafka, bus, jobs):
    bus.submit(jobs, b"job")
    with kafka.worker(jobs) as worker:
        receive(worker)
    assert receive(kafka.worker(jobs))[0].value() == b"job"


def test_headers_are_job_options(kafka, bus, jobs):
    producer = kafka.producer(enable_idempotence=True)
    for value, headers in [
        (b"later", {"arqonbus-delay-ms": "3600000"}),
        (b"once", {"arqonbus-job-id": "order-17"}),
        (b"once", {"arqonbus-job-id": "order-17"}),
        (b"urgent", {"arqonbus-priority": "5"}),
        (b"last", {}),
    ]:
        send(producer, jobs, {"value": value, "headers": headers})
    with refused("INVALID_RECORD"):
        kafka.write(jobs, b"", headers={"arqonbus-priority": "high"})
    with refused("POLICY_VIOLATION"):
        kafka.write(jobs, b"other", headers={"arqonbus-job-id": "order-17"})
    with bus.worker(jobs, group="workers", parallelism=1) as worker:
        for expected in b"urgent", b"once", b"last":
            job = worker.next(TIMEOUT)
            assert job.event.payload == expected
            job.complete()


def test_a_job_with_an_id_is_refused_in_the_wrong_partition(kafka, bus, name):
    jobs, fields = f"{name}.jobs", {"key": "order-17", "headers": {"arqonbus-job-id": "order-17"}}
    kafka.create(jobs, 2, {"arqonbus.class": "jobs"})
    [report] = kafka.write(jobs, b"", **fields)
    with refused("INVALID_RECORD"):
        kafka.write(jobs, b"", partition=1 - report.partition(), **fields)
    assert bus.publish(jobs, b"", job_id="order-17").duplicate


def test_a_share_group_on_an_events_topic_is_refused(kafka, topic):
    with pytest.raises(KafkaException, match="Invalid request"):
        receive(kafka.worker(topic))


@pytest.mark.full
def test_heartbeats_keep_a_job_beyond_its_lease_of_30_s(kafka, bus, jobs, results):
    bus.submit(jobs, b"job")
    worker = kafka.worker(jobs)
    [job] = receive(worker)
    with bus.worker(jobs, group="workers") as rival:
        assert rival.next(45) is None
    answer(kafka.producer(), job, b"late")
    settle(worker, job)
    assert [it.payload for it in stored(bus, results)] == [b"late"]


def test_a_completed_canary_retires_a_share_consumer(brokers, connect, bus, stack, tmp_path, name, jobs, results):
    clients = connect(brokers, brokers.issue(f"subscribe:{jobs}", f"publish:{results}", f"execute:{name}@1"))
    bus.submit(jobs, b"job")
    worker = clients.worker(jobs)
    [job] = receive(worker)
    answer(clients.producer(), job, b"job")
    settle(worker, job)

    candidate = f"work {jobs} --group workers --operator {name}@2 --replays only --replay-safe --exec cat"
    stack.callback(brokers.spawn([brokers.program, *candidate.split()], tmp_path / "candidate.log").kill)
    wait_until(lambda: name in brokers.run("operator", "list"), "the candidate to register")
    brokers.run("replay", "start", "--source", jobs, "--operator", f"{name}@2", "--name", name, "--wait")
    # A canary starts only while both versions ask for jobs.
    with ThreadPoolExecutor() as pool:
        started = pool.submit(brokers.run, "replay", "promote", name, "--canary", "25%")
        while not started.done():
            assert not worker.poll(0.1)
    started.result()
    assert "retired version 1" in brokers.run("replay", "promote", name, "--canary", "100%")
