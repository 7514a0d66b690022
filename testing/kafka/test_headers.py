"""Headers and keys above the native limits."""

import json

import pytest
from arqonbus import Invalid
from brokers import ROOT
from clients import answer, receive, refused, send, settle, stored
from cluster import TIMEOUT, wait_until
from confluent_kafka import AcknowledgeType

# As Spring Kafka writes them after many attempts.
SPRING = [
    *((name, bytes([255, number])) for number in range(70) for name in ("attempt", "traceparent")),
    ("stacktrace", b"x" * 67_000),
    ("n" * 300, None),
]
# In base64, these would exceed the size of a record.
EXCESS = [*SPRING, ("binary", b"\xff" * 880_000), ("attempt", None), ("last", b"1")]


def own_headers(record):
    return [header for header in record.headers() if not header[0].startswith("arqonbus-")]


def test_both_protocols_read_all_headers(kafka, bus, topic):
    sent = [SPRING, EXCESS, [("n", None)] * 5_000, [("arqonbus-schema", b"no version"), ("a", b"")]]
    send(kafka.producer(enable_idempotence=True), topic, *({"value": b"v", "headers": it} for it in sent))
    assert [it.headers() for it in kafka.read(topic, len(sent))] == sent
    spring, excess, *_ = stored(bus, topic)
    assert (len(spring.headers["stacktrace"]), excess.headers["last"]) == (67_000, "1")
    with pytest.raises(Invalid, match="the limit is 32768"):
        bus.publish(topic, headers={"stacktrace": spring.headers["stacktrace"]})


def test_a_circuit_compaction_and_a_backup_keep_them(kafka, brokers, topic, tmp_path):
    table, copy, key = f"{topic}-table", f"{topic}-copy", b"k" * 5_000
    kafka.create(table, config={"cleanup.policy": "compact"})
    edge = {"name": "copy", "from": topic, "to": table, "when": "event.headers.last == '1'", "map": "data"}
    circuit = {"apiVersion": "arqonbus/v1", "kind": "Circuit", "metadata": {"name": topic}, "spec": {"edges": [edge]}}
    (tmp_path / "circuit.yaml").write_text(json.dumps(circuit))
    brokers.run("circuit", "apply", "-f", tmp_path / "circuit.yaml")
    kafka.write(topic, b"1", b"null", key=key, headers=EXCESS)
    wait_until(lambda: kafka.offset(table) == 2, "the circuit")
    brokers.run("topic", "compact", table, "--yes")
    assert [(it.key(), it.value(), own_headers(it)) for it in kafka.read_all(table)] == [(key, None, EXCESS)]

    brokers.run("topic", "backup", topic, "--out", tmp_path / "backup")
    brokers.run("topic", "restore", tmp_path / "backup", "--as", copy)
    assert [(it.key(), it.headers()) for it in kafka.read(copy, 2)] == [(key, EXCESS)] * 2


def test_a_dead_letter_and_its_retry_keep_them(kafka, brokers, bus, jobs):
    kafka.write(jobs, b"job", headers=EXCESS)
    worker = kafka.worker(jobs)
    for _ in range(2):
        settle(worker, *receive(worker), AcknowledgeType.RELEASE)
    [letter] = wait_until(lambda: bus.dead_letters(jobs), "the dead letter")
    assert "arqonbus-dead-reason" in letter.headers
    brokers.run("dead", "retry", jobs, "--yes")
    assert own_headers(*receive(worker)) == EXCESS


def test_the_live_retry_of_a_pinned_dead_letter_keeps_them(kafka, brokers, bus, jobs):
    headers = [("a", b"1"), ("b", b"2"), ("a", b"3")]
    kafka.write(jobs, b"job", headers=[*headers, ("arqonbus-app-version", b"app@1")])
    worker = kafka.worker(jobs)
    for _ in range(2):
        settle(worker, *receive(worker), AcknowledgeType.RELEASE)
    wait_until(lambda: bus.failed_jobs(jobs).count and bus.dead_letters(jobs), "the dead letter")
    brokers.run("job", "retry", jobs, "--live", "--yes")
    [job] = receive(worker)
    assert own_headers(job) == headers and "arqonbus-app-version" not in dict(job.headers())


def test_the_retry_of_a_failed_job_and_a_result_keep_them(kafka, bus, jobs, results):
    kafka.write(jobs, b"job", headers=SPRING)
    worker = kafka.worker(jobs)
    settle(worker, *receive(worker), AcknowledgeType.REJECT)
    assert bus.failed_jobs(jobs).retry() == 1
    [job] = receive(worker)
    assert own_headers(job) == SPRING
    answer(kafka.producer(), job, b"result", **dict(SPRING))
    assert dict(own_headers(kafka.read(results, 2)[1])) == dict(SPRING)


def test_a_native_worker_can_answer_every_job_that_is_accepted(kafka, bus, jobs):
    with refused("INVALID_RECORD"):
        kafka.write(jobs, b"job", key=bytes(5_000))
    kafka.write(jobs, b"job", headers=[*SPRING, ("tracestate", b"x" * 40_000)])
    with bus.worker(jobs, group="workers") as worker:
        worker.next(TIMEOUT).complete(b"result")
    assert bus.job_at(jobs, 0, 0).result(TIMEOUT).payload == b"result"


@pytest.mark.full
def test_a_redaction_keeps_them(kafka, brokers, topic):
    brokers.run("overseer", "add", ROOT / "shield/overseer/tests/policies/mask.wasm")
    brokers.run("overseer", "bind", "mask", topic)
    kafka.write(topic, b"card 12345678", headers=EXCESS)
    assert [(it.value(), it.headers()) for it in kafka.read(topic, 1)] == [(b"card #", EXCESS)]
