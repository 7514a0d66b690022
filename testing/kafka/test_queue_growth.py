"""Kafka clients on a queue that gets partitions while it is in use."""

from clients import receive, refused, result, settle, values
from cluster import wait_until
from confluent_kafka.admin import NewPartitions


def test_producers_and_workers_continue_and_a_reader_gets_all_jobs_or_an_error(brokers, kafka, bus, jobs):
    kafka.write(jobs, b"once", headers={"arqonbus-job-id": "a"})
    with refused("INVALID_PARTITIONS", "arqon topic alter"):
        result(kafka.admin.create_partitions([NewPartitions(jobs, 2)]))
    brokers.run("topic", "alter", jobs, "--partitions", "2")
    assert list(kafka.partitions(jobs)) == [0]
    kafka.write(jobs, b"once", headers={"arqonbus-job-id": "a"})
    assert values(kafka.read(jobs, 2)) == [b"once", b"once"]

    visible = [b"once"]
    while bus.publish(jobs, b"plain").partition == 0:
        visible.append(b"plain")
        assert len(visible) < 10_000, "no job reaches the added partition"
    with refused("INVALID_REQUEST"):
        kafka.read(jobs, 1)
    worker = kafka.worker(jobs)
    for value in visible:
        [job] = receive(worker)
        assert job.value() == value
        settle(worker, job)

    brokers.run("topic", "alter", jobs, "--spread-keys", "--forget-job-ids", "--yes")
    assert receive(worker)[0].partition() == 1
    wait_until(lambda: len(kafka.partitions(jobs)) == 2, "the added partition")
    kafka.write(jobs, b"last", partition=1)
    assert len(kafka.read_all(jobs)) == len(visible) + 3
