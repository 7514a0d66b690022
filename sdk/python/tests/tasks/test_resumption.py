"""Retries and repeated calls run no step that has succeeded, and give no answer to another question."""

import time
from collections import Counter
from types import SimpleNamespace

import pytest

from arqonbus import BusClient, BusError, Call, JobFailed, Retry, current_job


def wait_until(condition):
    deadline = time.monotonic() + 120
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.05)


@pytest.fixture
def chain(app, bus):
    """`first` hands over to `second`, and that to `last`, which raises what `broken` has for its argument."""
    ran = []
    broken = {}

    @app.task
    def last(x: int) -> int:
        ran.append(f"last {x}")
        if x in broken:
            raise broken[x]
        return x

    @app.task
    def second(x: int) -> Call[int]:
        ran.append(f"second {x}")
        return last.call(x)

    @app.task
    def collect(parts: list[int]) -> list[int]:
        return parts

    @app.task(partitions=2)
    def first(x: int) -> Call[int] | Call[list[int]]:
        ran.append(f"first {x}")
        return second.call(x) if x else collect.join([second.call(8), second.call(9)])

    def repeated():
        return {step: count for step, count in Counter(ran).items() if count > 1}

    bus.create_topic(last.topic, attempts_max=1)
    return SimpleNamespace(first=first, second=second, last=last, collect=collect, broken=broken, repeated=repeated)


def count(bus, task, state):
    return len(list(bus.list_jobs(task.topic, state=state, pipeline=False)))


@pytest.mark.full
@pytest.mark.parametrize("is_sweep", [False, True])
def test_a_repeated_map_resumes_at_the_failed_steps(app, bus, chain, is_sweep):
    def repeat():
        items = [{"x": x} for x in range(4)]
        return bus.map(chain.first.topic, items, name="m") if is_sweep else chain.first.map(items, name="m")

    chain.broken.update({1: ValueError(), 2: Retry(0), 9: ValueError()})
    app.start()
    for _ in range(2):
        assert [bool(row["error"]) for row in repeat().rows()] == [True, True, True, False]
    chain.broken.clear()
    assert not any(row["error"] for row in repeat().rows())
    assert chain.repeated() == {"last 1": 3, "last 2": 3, "last 9": 3}


def test_a_map_that_is_not_awaited_resumes_cancelled_steps_with_their_delay(app, bus, chain):
    @app.task
    def later(x: int) -> Call[int]:
        return chain.last.options(delay=600).call(x)

    app.start(later.name)
    jobs = later.map([1], name="m")
    wait_until(lambda: count(bus, later, "succeeded"))
    jobs.cancel_pipelines()
    assert jobs.rows()[0]["error"]
    # A slow broker may list a job without its final outcome.
    wait_until(lambda: later.map([1], name="m") and count(bus, chain.last, "scheduled"))
    assert [len(list(bus.list_jobs(task.topic))) for task in (later, chain.last)] == [1, 2]


def test_a_caller_that_may_not_retry_the_step_runs_only_the_first_job_again(app, local_bus, chain, caplog):
    permissions = ["--permission=read:*", f"--permission=publish:{chain.first.topic}"]
    key = f"--key={local_bus.info['data']}/token.pem"
    token = local_bus.run("token", key, "--tenant=local", "--subject=caller", *permissions)
    chain.broken[1] = ValueError()
    app.start()
    with BusClient.connect(local_bus.url, token=token.strip()) as caller:
        assert caller.map(chain.first.topic, [{"x": 1}], name="m").rows()[0]["error"]
        chain.broken.clear()
        assert not caller.map(chain.first.topic, [{"x": 1}], name="m").rows()[0]["error"]
    assert chain.repeated() == {"first 1": 2, "last 1": 2}
    assert "cannot be resumed" in caplog.text


@pytest.mark.full
@pytest.mark.parametrize(("is_join", "again"), [(False, 2), (True, 2), (False, 3), (True, 3)])
def test_a_retried_parent_repeats_no_step_that_succeeded(app, bus, chain, monkeypatch, caplog, is_join, again):
    arguments = [2, again]
    hand_over = Call._hand_over

    @app.task
    def parent() -> Call[int] | Call[list[int]]:
        call = chain.second.call(arguments.pop(0))
        return chain.collect.join([chain.second.call(7), call]) if is_join else call

    def fail_after(call, job):
        reference = hand_over(call, job)
        if arguments and job.event.topic == parent.topic:
            raise ValueError
        return reference

    monkeypatch.setattr(Call, "_hand_over", fail_after)
    chain.broken[2] = ValueError()
    app.start()
    job = parent.submit()
    with pytest.raises(JobFailed):
        job.result()
    wait_until(lambda: count(bus, chain.collect if is_join else chain.last, "failed"))
    wait_until(lambda: not count(bus, chain.second, "open"))
    chain.broken.clear()
    assert job.retry_pipeline() == 1
    assert job.result() == ([7, again] if is_join else 2)
    # The join has failed itself, so its retry has the new arguments.
    assert chain.repeated() == ({} if is_join and again == 3 else {"last 2": 2})
    assert ("other arguments" in caplog.text) == (again == 3 and not is_join)


def test_a_repeated_attempt_gets_a_join_in_its_own_order_and_resumes_its_members(app, bus, chain):
    @app.task(retries=2, backoff=0)
    def parent() -> list[int]:
        attempt = current_job().attempt
        if attempt > 1:
            chain.broken.clear()
        order = [1, 2] if attempt < 3 else [2, 1]
        parts = chain.collect.join(map(chain.second.call, order)).submit().result()
        assert attempt == 3
        return parts

    chain.broken[2] = ValueError()
    app.start()
    assert parent.submit().result() == [2, 1]
    assert chain.repeated() == {"last 2": 2}


def test_no_join_is_retried_above_an_expired_member(app, bus, local_bus, chain):
    @app.task
    def inner() -> Call[list[int]]:
        return chain.collect.join([chain.last.options(ttl=0.01, needs=["absent"]).call(1), chain.last.call(2)])

    chain.broken[2] = ValueError()
    app.start()
    job = chain.collect.join([inner.call()]).submit()
    with pytest.raises(JobFailed):
        job.result()
    chain.broken.clear()
    with pytest.raises(BusError, match=r"(?s)it has expired.*retried 1 job .* left out 3"):
        local_bus.run("job", "retry", job.reference, "--yes")
    with pytest.raises(BusError, match="jobs retried: 0.*it has expired"):
        job.retry_pipeline()
    assert len(list(bus.list_jobs(chain.collect.topic))) == 2
