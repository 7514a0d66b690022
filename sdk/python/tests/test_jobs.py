"""Submitting jobs and working on them."""

import os
import subprocess
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from arqonbus import BusClient, BusError, Invalid, Job, JobFailed, LeaseLost, NoResult, TimedOut, new_event
from arqonbus.testing import LocalBus


def test_a_job_comes_back_with_its_result(bus: BusClient, jobs: str) -> None:
    handle = bus.submit(jobs, {"n": 20}, schema="test.job.v1")
    with pytest.raises(TimedOut):
        handle.result(timeout=0.05)
    with bus.worker(jobs) as worker:
        job = worker.next()
        assert job is not None
        assert (job.json(), job.attempt, job.replay, job.is_settled) == ({"n": 20}, 1, None, False)
        assert handle.describe().state == "running"
        receipt = job.complete({"n": job.json()["n"] + 1})
        assert (receipt.topic, receipt.duplicate) == (jobs.replace(".jobs", ".results"), False)
        assert job.is_settled
        with pytest.raises(LeaseLost):
            job.complete({"n": 0})
        assert worker.next(timeout=0.05) is None
    assert handle.result().json() == {"n": 21}
    assert handle.describe().state == "done"


def test_job_of_a_recreated_queue_gets_its_own_result(local_bus: LocalBus, bus: BusClient, jobs: str) -> None:
    environment = os.environ | {"ARQON_SERVER": local_bus.url, "ARQON_TOKEN": local_bus.token}

    def arqon(*arguments: str) -> None:
        subprocess.run([local_bus.program, *arguments], env=environment, check=True, timeout=60)

    for round_number, how in enumerate([[], ["--all"], []]):
        handle = bus.submit(jobs, {"life": round_number})
        arqon("work", jobs, "--group", "g", "--limit", "1", "--exec", "cat")
        assert handle.result(timeout=60).json() == {"life": round_number}
        arqon("topic", "delete", jobs, "--yes", *how)
        arqon("topic", "create", jobs)
        if how:
            bus.describe_topic(jobs)  # refreshes the cached queue, but not its results topic


def test_job_options_are_applied(bus: BusClient, jobs: str) -> None:
    soon = datetime.now(UTC) + timedelta(seconds=1.5)
    # With the lowest priority it comes last even if it is due before the worker starts.
    bus.submit(jobs, b"scheduled", at=soon, priority=-9)
    bus.submit(jobs, b"low", priority=-5)
    bus.submit(jobs, b"high", priority=5)
    first = bus.submit(jobs, b"named", job_id="job-1")
    assert first.receipt is not None
    again = bus.submit(jobs, b"named", job_id="job-1")
    assert again.receipt is not None
    assert (again.receipt.offset, again.receipt.duplicate) == (first.receipt.offset, True)
    late = bus.submit(jobs, b"late", ttl=timedelta(milliseconds=1), needs=["absent"])
    with bus.worker(jobs, parallelism=1) as worker:
        done = []
        for job in worker:
            done.append(job.payload)
            job.ack()
            if job.payload == b"scheduled":
                assert datetime.now(UTC) >= soon
                break
    assert done == [b"high", b"named", b"low", b"scheduled"]
    with pytest.raises(JobFailed, match="EXPIRED"):
        late.result()
    with pytest.raises(Invalid, match="priority"):
        bus.submit(jobs, b"", priority=10)
    with pytest.raises(Invalid, match="at must be a datetime"):
        bus.submit(jobs, b"", at="tomorrow")  # type: ignore[arg-type]
    with pytest.raises(NoResult) as settled:
        first.result()
    assert settled.value.code == "SETTLED"


def test_jobs_of_one_key_wait_for_each_other(bus: BusClient, jobs: str) -> None:
    for number in range(2):
        bus.submit(jobs, str(number), key="machine-1", in_order=True)
    with bus.worker(jobs) as worker:
        first = worker.next()
        assert first is not None
        assert worker.next(timeout=0.3) is None
        first.ack()
        second = worker.next()
        assert second is not None
        assert second.payload == b"1"
        second.ack()


def test_failed_job_is_retried(bus: BusClient, jobs: str) -> None:
    handle = bus.submit(jobs, b"hard")
    with bus.worker(jobs) as worker:
        job = worker.next()
        assert job is not None
        job.put_back()
        job = worker.next()
        assert job is not None
        assert job.attempt == 1, "the job was not started"
        job.retry(0, "no luck")
        job = worker.next()
        assert job is not None
        assert job.attempt == 2
        assert handle.describe().reasons == ["no luck"]
        job.complete({"error": "too hard"})
    with pytest.raises(JobFailed, match="too hard") as failed:
        handle.result()
    assert failed.value.result.json() == {"error": "too hard"}
    assert failed.value.code == "JOB_FAILED"


def test_prefetched_job_that_expires_is_not_started(bus: BusClient, jobs: str) -> None:
    bus.submit(jobs, b"slow")
    brief = bus.submit(jobs, b"brief", ttl=1)
    bus.submit(jobs, b"patient", ttl=3600)
    with bus.worker(jobs) as worker:
        slow = worker.next()
        assert slow is not None
        time.sleep(1.2)  # Work for longer than the next job's TTL.
        slow.ack()
        job = worker.next()
        assert job is not None
        assert (job.payload, job.attempt) == (b"patient", 1)
        assert worker.next(timeout=0.2) is None
        with pytest.raises(JobFailed, match="EXPIRED"):
            brief.result(timeout=60)


def test_submit_requires_a_jobs_topic(bus: BusClient, topic: str) -> None:
    with pytest.raises(Invalid, match="is not a jobs topic"):
        bus.submit(topic, b"", delay=3600)
    assert bus.offset_at(topic, 0, "latest") == 0


def test_a_paused_group_waits_and_others_do_not(bus: BusClient, jobs: str, local_bus: LocalBus) -> None:
    for group in "slow", "other":
        local_bus.run("group", "create", jobs, group)
    bus.pause_queue(jobs, "slow")
    bus.submit(jobs, b"one")
    with bus.worker(jobs, group="slow") as slow, bus.worker(jobs, group="other") as other:
        assert other.next(timeout=60) is not None
        assert slow.next(timeout=0.2) is None
        bus.resume_queue(jobs, "slow")
        assert slow.next(timeout=60) is not None
    with pytest.raises(Invalid, match="group"):
        bus.pause_queue(jobs, "")


def test_dead_letters_are_listed_retried_and_dropped(bus: BusClient, jobs: str) -> None:
    jobs = jobs.replace(".jobs", "-once.jobs")
    bus.create_topic(jobs, partitions=2, attempts_max=1)
    handles = [bus.submit(jobs, {"n": n}, key=str(n)) for n in range(6)]
    with bus.worker(jobs) as worker:
        for _ in handles:
            job = worker.next()
            assert job is not None
            job.retry(0, "the shop is closed")
        for handle in handles:
            with pytest.raises(JobFailed, match="DEAD_LETTERED") as failed:
                handle.result(timeout=60)
        letters = sorted(bus.dead_letters(jobs), key=lambda letter: letter.json()["n"])
        assert [letter.json()["n"] for letter in letters] == list(range(6))
        assert "the shop is closed" in letters[0].headers["arqonbus-dead-reason"]
        assert len(bus.dead_letters(jobs, limit=2)) == 2
        with pytest.raises(Invalid, match="letters"):
            bus.drop_dead_letters(jobs, [letters[0], failed.value.result])
        with ThreadPoolExecutor(4) as threads:
            assert sum(threads.map(lambda _: bus.retry_dead_letters(jobs, letters[3:4]), range(4))) == 1
        assert bus.drop_dead_letters(jobs, letters[:2]) == 2
        assert sorted(letter.json()["n"] for letter in bus.dead_letters(jobs)) == [2, 4, 5]
        job = worker.next()
        assert job is not None
        assert (job.json(), job.attempt) == ({"n": 3}, 1)


def test_result_of_a_cancelled_job_is_a_duplicate(bus: BusClient, jobs: str) -> None:
    handle = bus.submit(jobs, b"")
    with bus.worker(jobs) as worker:
        job = worker.next()
        assert job is not None
        assert handle.cancel("not needed")
        assert job.complete(b"done").duplicate
        assert not handle.cancel() or handle.describe().state == "done"
    with pytest.raises(JobFailed, match="not needed") as cancelled:
        handle.result()
    assert cancelled.value.code == "CANCELLED"


def test_threads_share_a_worker_until_it_is_stopped(bus: BusClient, jobs: str) -> None:
    handles = [bus.submit(jobs, str(number)) for number in range(40)]
    worker = bus.worker(jobs, parallelism=4)
    ends = []

    def work() -> None:
        for job in worker:
            job.complete(job.payload * 2)
        ends.append(threading.current_thread().name)

    threads = [threading.Thread(target=work) for _ in range(4)]
    for thread in threads:
        thread.start()
    assert [handle.result().payload for handle in handles] == [str(number).encode() * 2 for number in range(40)]
    worker.stop()
    for thread in threads:
        thread.join(10)
    assert len(ends) == 4
    assert worker.close() == 0


def test_many_small_jobs_are_taken_and_acknowledged_together(bus: BusClient, jobs: str) -> None:
    bus.publish_many(jobs, [str(number) for number in range(500)])
    done: list[int] = []
    with bus.worker(jobs, parallelism=200) as worker:
        while len(done) < 500:
            taken = worker.next_many(200, timeout=30)
            assert taken
            assert Job.ack_all(taken) == []
            assert all(job.is_settled for job in taken)
            done += [int(job.payload) for job in taken]
        assert worker.next_many(200, timeout=1) == []
        assert Job.ack_all([]) == []
    assert sorted(done) == list(range(500))


def test_close_requeues_running_jobs(bus: BusClient, jobs: str) -> None:
    bus.submit(jobs, b"")
    worker = bus.worker(jobs)
    job = worker.next()
    assert job is not None
    assert worker.close(grace=0.05) == 1
    assert job.is_lost
    with pytest.raises(LeaseLost):
        job.ack()
    with bus.worker(jobs) as other:
        again = other.next()
        assert again is not None
        assert again.attempt == 1, "a stop uses no attempt"
        again.ack()


@pytest.mark.parametrize("closes", [closing, lambda worker: worker])
@pytest.mark.parametrize(("kind", "attempt"), [(KeyError, 2), (KeyboardInterrupt, 1)])
def test_closing_uses_an_attempt_after_an_error_and_none_after_ctrl_c(
    bus: BusClient, jobs: str, closes: Any, kind: type[BaseException], attempt: int
) -> None:
    bus.submit(jobs, b"")
    with pytest.raises(kind), closes(bus.worker(jobs)) as worker:
        job = worker.next()
        raise kind(job)
    with bus.worker(jobs) as other:
        again = other.next()
        assert again is not None and again.attempt == attempt


def test_a_loop_that_keeps_its_last_job_gets_the_next(bus: BusClient, jobs: str) -> None:
    for _ in range(3):
        bus.submit(jobs, b"")
    held = []
    with bus.worker(jobs, parallelism=1) as worker:
        for job in worker:
            job.complete(b"")
            held.append(job)
            if len(held) == 3:
                break
    assert len({job.event.offset for job in held}) == 3


def test_replayed_job_names_its_replay(bus: BusClient, local_bus: LocalBus, jobs: str) -> None:
    with pytest.raises(Invalid, match="operator_id"):
        bus.worker(jobs, replays="only")
    handle = bus.submit(jobs, b"old")
    with bus.worker(jobs) as worker:
        job = worker.next()
        assert job is not None
        job.complete(b"by version 1")
    presence = bus._core.register_operator(
        "second", "generic", version="2", stage="staging", hardware_profile="cpu"
    ).wait()
    arguments = ["replay", "start", "--source", jobs, "--operator", "generic@2"]
    environment = os.environ | {"ARQON_SERVER": local_bus.url, "ARQON_TOKEN": local_bus.token}
    subprocess.run([local_bus.program, *arguments], env=environment, check=True, capture_output=True)
    with bus.worker(jobs, operator_id="second", name=presence.instance, replays="only", replay_safe=True) as worker:
        job = worker.next(timeout=30)
        assert job is not None
        assert job.replay is not None
        assert (job.payload, job.replay.effects) == (b"old", False)
        assert job.complete(b"by version 2").topic == job.replay.results_topic
    presence.leave().wait()
    assert handle.result().payload == b"by version 1"


def test_a_job_that_would_expire_before_it_is_due_is_refused(bus: BusClient, jobs: str) -> None:
    soon = datetime.now(UTC) + timedelta(hours=1)
    bus.submit(jobs, b"", at=soon, ttl=86_400)
    with pytest.raises(Invalid, match="ttl ends before the job is due"):
        bus.submit(jobs, b"", delay=60, ttl=60)
    with pytest.raises(Invalid, match="ttl ends before the job is due"):
        bus.submit(jobs, b"", delay=86_400, expires=soon)


@pytest.mark.parametrize("size", [10, 2 << 20])
def test_a_job_id_is_refused_for_another_payload_wherever_that_is_stored(bus: BusClient, jobs: str, size: int) -> None:
    bus.configure_queue(jobs, large_payloads=True)
    first = bus.submit(jobs, b"a" * size, job_id="order-17")
    assert bus.submit(jobs, b"a" * size, job_id="order-17").location == first.location
    with pytest.raises(BusError, match="/".join(map(str, first.location))) as refusal:
        bus.submit(jobs, b"b" * size, job_id="order-17")
    assert (refusal.value.code, refusal.value.retryable) == ("ALREADY_EXISTS", False)


def test_a_job_id_is_refused_for_the_same_bytes_with_another_meaning(bus: BusClient, jobs: str) -> None:
    zeros = np.zeros((2, 3), "f4")
    assert bus.submit(jobs, zeros, job_id="frame").location == bus.submit(jobs, zeros, job_id="frame").location
    for other in zeros.reshape(3, 2), zeros.astype("i4"):
        with pytest.raises(BusError, match="has another payload"):
            bus.submit(jobs, other, job_id="frame")
    bus.submit(jobs, {"order": 17}, job_id="order", schema="charge.v1")
    with pytest.raises(BusError, match="has another payload"):
        bus.submit(jobs, {"order": 17}, job_id="order", schema="refund.v1")


def test_a_join_id_is_refused_for_other_members(bus: BusClient, jobs: str) -> None:
    def join(member_id: str) -> tuple[str, int, int]:
        return bus.submit_join(jobs, [new_event({}, job_id=member_id)], then=jobs, join_id="run").follow_up.location

    assert join("a") == join("a")
    with pytest.raises(BusError, match='the job id "run" belongs to'):
        join("b")
    assert sorted(job.job_id for job in bus.list_jobs(jobs, pipeline=False)) == ["a", "run"]


def test_a_job_id_accepts_the_same_json_with_other_spacing_and_key_order(bus: BusClient, jobs: str) -> None:
    first = bus.submit(jobs, b'{"a":1,"b":[2,3]}', job_id="order")
    assert bus.submit(jobs, b'{"b": [2, 3], "a": 1}\n', job_id="order").location == first.location
    with pytest.raises(BusError, match="has another payload"):
        bus.submit(jobs, b'{"a":1,"b":[3,2]}', job_id="order")


def test_a_job_id_is_compared_before_a_shield_redacts_its_payload(
    local_bus: LocalBus, bus: BusClient, jobs: str
) -> None:
    local_bus.run("overseer", "add", Path(__file__).parents[3] / "shield/overseer/tests/policies/prompts.wasm")
    other = bus.create_topic(jobs.replace(".jobs", ".prompts")).name
    for topic in jobs, other:
        local_bus.run("overseer", "bind", "prompts", topic)
    ann, bob = {"prompt": "1234 1234 1234 1234"}, {"prompt": "4321 4321 4321 4321"}
    first = bus.submit(jobs, ann, job_id="card")
    with BusClient.connect(local_bus.info["shield"], token=local_bus.token) as shield:
        # A request may be resent while the Shield compiles the policy, and its receipt then has the duplicate's offset.
        shield.publish(other, ann)
        assert shield.submit(jobs, ann, job_id="card").location == first.location
        with pytest.raises(BusError, match="has another payload"):
            shield.submit(jobs, bob, job_id="card")
    with bus.consume(jobs, start="earliest", stop_at_end=True) as stored:
        assert [job.json()["prompt"] for job in stored] == ["[card]"] * 2
