"""Handovers, joins and the parents of jobs."""

import itertools
import json

import pytest

from arqonbus import App, BusClient, Call, Invalid, JobFailed, NoResult, NotFound, Retry, current_job, new_event


def tree(local_bus, reference, *options):
    """The jobs of a trace, each with its children."""

    def jobs(node):
        return node["topic"], [jobs(effect) for effect in node["effects"] if effect["parent"]]

    return jobs(json.loads(local_bus.run("trace", reference, "--json", *options)))


@pytest.mark.full
def test_recursive_joins_finish_with_one_slot_each(app):
    @app.task(parallelism=1)
    def total(parts: list[int]) -> int:
        assert current_job().attempt == 1
        return sum(parts)

    @app.task(parallelism=1, partitions=2)
    def fibonacci(n: int) -> int | Call[int]:
        return n if n < 2 else total.join([fibonacci.call(n - 1), fibonacci.call(n - 2)])

    app.start()
    assert fibonacci.map([1, 6]).results() == [1, 8]
    assert total.join([]).submit().result() == 0


@pytest.mark.full
@pytest.mark.parametrize("way", ["attempt", "job retry", "dead retry"])
def test_a_parent_that_fails_after_starting_its_step_starts_it_once(app, bus, local_bus, monkeypatch, way):
    numbers, hand_over = itertools.count(), Call._hand_over

    @app.task
    def echo(x: int) -> int:
        return x

    @app.task
    def total(parts: list[int]) -> int:
        return sum(parts)

    @app.task
    def parent() -> Call[int]:
        echo.submit(100)
        echo.map([200])
        return total.join([echo.call(7 + next(numbers))])

    def fail_once(call, job):
        monkeypatch.undo()
        hand_over(call, job)
        raise ValueError if way == "job retry" else Retry(0)

    monkeypatch.setattr(Call, "_hand_over", fail_once)
    bus.create_topic(parent.topic, attempts_max=2 if way == "attempt" else 1)
    app.start()
    job = parent.options(delay=0.01).submit()
    if way != "attempt":
        with pytest.raises(JobFailed):
            job.result()
        local_bus.run(*way.split(), parent.topic, "--yes")
    assert parent.job(job.reference).result() == 7
    assert [len(list(bus.list_jobs(task.topic))) for task in (echo, total)] == [3, 1]
    assert sorted(tree(local_bus, job.reference)[1]) == [(echo.topic, [])] * 3 + [(total.topic, [])]


@pytest.fixture
def steps(app):
    """`first` hands over to `second`, which fails while `broken` is not empty."""
    broken = []

    @app.task(version="9")
    def second(x: int) -> int:
        assert not broken
        return x + 1

    @app.task(batch_size=2)
    def first(x: list[int]) -> list[Call[int]]:
        return [second.call(one) for one in x]

    return first, second, broken


def test_a_failed_step_fails_its_callers_until_it_is_retried(app, bus, steps):
    first, second, broken = steps

    @app.task
    def total(parts: list[int], start: int) -> int:
        return sum(parts, start)

    broken.append(True)
    app.start()
    join = total.join([first.call(1)], 10).submit()
    with pytest.raises(JobFailed, match=f"joined job {first.topic}/0/0 failed: AssertionError"):
        join.result()
    assert first.map([5], name="run").rows()[0]["error"]
    broken.clear()
    assert first.map([5], name="run").results() == first.map([5], name="run").results() == [6]
    assert len(list(bus.list_jobs(first.topic))) == 2
    for task in second, total:
        bus.failed_jobs(task.topic).retry()
    assert total.job(join.reference).result() == 12


def test_a_retry_repeats_only_the_children_that_failed(app):
    ran = []

    @app.task(partitions=3)
    def flaky(x: int) -> int:
        ran.append(x)
        assert x % 2 or ran.count(x) > 2
        return x

    @app.task(partitions=3)
    def total(parts: list[int]) -> int:
        return sum(parts)

    @app.task(retries=2, backoff=0)
    def parent(x: int) -> Call[int]:
        flaky.submit(x).result()
        return total.join([flaky.call(1), flaky.call(2)])

    app.start()
    assert [parent.map([0], name="run").rows()[0].get("result") for _ in range(4)] == [None, None, 3, 3]
    assert sorted(ran) == [0, 0, 0, 1, 2, 2, 2]


def test_a_worker_that_may_not_hand_over_stops_and_leaves_its_job(app, bus, local_bus, steps):
    first, *_ = steps
    job, permissions = (
        first.submit(1),
        [f"--permission={verb}:{first.name}*" for verb in ("subscribe", "publish", "execute")],
    )
    token = local_bus.run(
        "token", f"--key={local_bus.info['data']}/token.pem", "--tenant=local", "--subject=w", *permissions
    )
    with BusClient.connect(local_bus.url, token=token.strip()) as app.bus:
        app.start(first.name)
        while not (status := job.status()).reasons:
            assert status.state != "done"
        with pytest.raises(NotFound):
            app.stop()
    app.bus = bus
    app.start()
    assert job.result() == 2


def test_a_plain_join_waits_for_steps_until_its_timeout(app, bus, jobs, steps):
    first, second, _ = steps
    app.start(first.name)
    with bus.worker(jobs) as worker:
        bus.submit_join(first.topic, [{"x": 1}], then=jobs, join_timeout=1)
        timed_out = worker.next(30)
        assert [it.outcome for it in bus.joined_jobs(timed_out)] == ["unfinished"]
        join = bus.submit_join(first.topic, [{"x": 2}], then=jobs)
        while join.jobs[0].status().state != "done":
            pass
        assert join.follow_up.status().wait_reason == "join"
        app.start(second.name)
        assert [it.json() for it in bus.joined_jobs(worker.next(30))] == [3]


def test_a_handle_follows_the_step_and_no_other_job_at_its_offset(app, bus, local_bus, steps):
    first, second, _ = steps
    app.start(first.name)
    job = first.submit(1)
    reference = bus.consume(f"{first.name}.results").next(30)
    assert reference.json() == {"handover": {"topic": second.topic, "input": {"x": 1}}}
    assert tree(local_bus, f"{second.topic}/0/0", "--up") == (first.topic, [(second.topic, [])])
    assert job.status().wait_reason == "no_workers" and job.cancel()
    with pytest.raises(JobFailed, match="CANCELLED"):
        job.result()
    local_bus.run("topic", "delete", second.topic, "--yes")
    with local_bus.connect() as other:
        other.submit(other.create_topic(second.topic).name, {"x": 5})
    with pytest.raises(NoResult):
        job.result(30)


def test_a_replay_compares_handovers_without_starting_them(app, bus, steps):
    _, second, _ = steps

    def route(x: int) -> Call[int]:
        return second.call(x if current_job().has_effects else abs(x))

    old = app.task(route)
    app.start()
    old.map([1, -1]).results()
    app.task(route, version="2", replay_safe=True)
    app.start(replays="only")
    bus.replays.wait(name := bus.replays.start(old.topic, f"{old.name}@2"))
    assert [row["kind"] for row in bus.replays.diff(name).rows()] == ["changed", "equal"]
    assert bus.offset_at(second.topic, 0, "latest") == 2


def test_handlers_worker_loops_and_commands_record_parents(bus, local_bus, jobs):
    measured, second, third, fourth = (bus.create_topic(f"{prefix}-{jobs}").name for prefix in "abcd")
    edge = {"name": "on", "from": measured.replace(".jobs", ".results"), "to": jobs}
    bus.circuits.apply(
        {"apiVersion": "arqonbus/v1", "kind": "Circuit", "metadata": {"name": "parents"}, "spec": {"edges": [edge]}}
    )
    bus.register_operator("parent")
    bus.subscribe(measured, lambda *_: new_event({}, calibration="of-parents"))
    bus.subscribe(jobs, lambda own, _: own.submit(second, {}, delay=0.01) and None)
    bus.start()
    bus.submit(measured, {})
    with bus.worker(second) as worker:
        for job in worker:
            bus.publish_many(
                third, [new_event(b"x", headers={"arqonbus-parent": job.event.headers["arqonbus-parent"]})]
            )
            job.complete()
            break
    bus.submit(fourth, "no child")
    local_bus.run(
        "work",
        third,
        "--group=shell",
        "--until-empty",
        "--pass-token",
        "--exec",
        f"'{local_bus.program}' publish {fourth}",
    )
    assert tree(local_bus, f"{jobs}/0/0", "--down") == (jobs, [(second, [(third, [(fourth, [])])])])
    affected = local_bus.run("trace", "--calibration", "of-parents")
    assert f"{fourth}/0/1" in affected and f"{fourth}/0/0" not in affected


def test_a_join_of_too_many_calls_is_refused_without_reading_them_all():
    @App().task
    def total(values: list[int]) -> int:
        return sum(values)

    with pytest.raises(Invalid, match="calls of one join are limited to 200000"):
        total.join(itertools.repeat(total.call([])))
