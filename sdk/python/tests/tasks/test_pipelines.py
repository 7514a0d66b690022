"""Final outcomes, retries and cancellations of whole pipelines, in Python and the CLI."""

import json
import subprocess
import time
from collections import Counter
from types import SimpleNamespace

import pytest

from arqonbus import App, BusClient, BusError, Call, CancelledPipeline, JobFailed, Retry, current_job
from arqonbus.tasks import handles


def eventually(condition):
    deadline = time.monotonic() + 120
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.05)


def states(bus, task):
    return Counter(job.state for job in bus.list_jobs(task.topic, pipeline=False))


@pytest.fixture
def arqon(local_bus):
    return lambda line, **options: json.loads(local_bus.run(*line.split(), "--json", **options))


@pytest.fixture
def tree(app, bus):
    """`split` turns nested lists into nested joins, and hands each number over to `leaf`. 100 and more are shared."""
    ran = []
    broken = {}

    @app.task
    def leaf(x: int) -> int:
        ran.append(x)
        if x in broken:
            raise broken[x]
        return x

    @app.task
    def total(parts: list[int]) -> int:
        return sum(parts)

    @app.task(partitions=2)
    def split(x: int | list) -> Call[int]:
        if isinstance(x, list):
            return total.join(split.call(part) for part in x)
        return (leaf.options(job_id=f"shared-{x}") if x >= 100 else leaf).call(x)

    bus.create_topic(leaf.topic, attempts_max=1)
    return SimpleNamespace(leaf=leaf, total=total, split=split, ran=ran, broken=broken)


def test_listings_histories_and_waits_have_the_final_outcome(app, bus, local_bus, arqon, tree):
    topic = tree.split.topic
    tree.broken[2] = ValueError("two")
    app.start(tree.split.name)
    own = arqon(f"publish {topic} --key k --wait --pipeline=false", input='{"x": 1}')
    assert own["outcome"] == "succeeded" and "last_step" not in own
    assert [job.state for job in bus.list_jobs(topic, state="open")] == ["waiting"]
    assert not list(bus.list_jobs(topic, state=["running", "done"]))
    assert bus.history(topic).to_pandas().outcome.tolist() == ["unfinished"]
    shown = arqon(f"job show {topic}/{own['partition']}/0")
    assert (shown["state"], shown["outcome"], shown["result"]) == ("waiting", None, None)

    app.start(tree.leaf.name)
    with pytest.raises(BusError, match="ValueError: two"):
        arqon(f"publish {topic} --key k --wait", input='{"x": 2}')
    assert bus.job_at(topic, own["partition"], 0).result().json() == 1
    shield = f"--server {local_bus.info['shield']}"
    assert not arqon(f"job list {topic} --state failed --pipeline=false")["jobs"]
    assert not list(bus.list_jobs(topic, state="failed", pipeline=False))
    (failed,) = arqon(f"job list {topic} --state failed {shield}")["jobs"]
    assert (failed["state"], failed["error"]) == ("failed", "ValueError: two")
    assert arqon(f"job list {topic} --state failed --pipeline")["jobs"] == [failed]
    shown = arqon(f"job show {failed['job']} {shield}")
    assert (shown["outcome"], shown["error"]) == ("failed", "ValueError: two")
    assert arqon(f"job show {failed['job']} --pipeline=false")["outcome"] == "succeeded"

    bus.submit(topic, {"x": 3}, key="k", delay=600).cancel()
    table = bus.history(topic).to_pandas()
    assert table[["outcome", "result"]].values.tolist() == [["succeeded", 1], ["failed", None], ["cancelled", None]]
    assert (table.error[1], table.last_step[1]) == ("ValueError: two", f"{tree.leaf.topic}/0/1")
    both = bus.history(topic, pipeline=True).to_pandas()
    assert both[["outcome", "final_outcome", "final_result"]].values.tolist() == [
        ["handed-over", "succeeded", 1],
        ["handed-over", "failed", None],
        ["cancelled", "cancelled", None],
    ]
    assert bus.history(topic, pipeline=False).to_pandas().outcome[0] == "handed-over"


@pytest.mark.full
def test_status_and_history_do_not_follow_a_chain_step_by_step(app, bus, monkeypatch):
    @app.task(partitions=3)
    def down(n: int) -> int | Call[int]:
        return down.call(n - 1) if n else 7

    app.start()
    job = down.submit(30)
    assert job.result(60) == 7
    followed, later_step = [], handles._later_step
    monkeypatch.setattr(handles, "_later_step", lambda wait, at: followed.append(at.location) or later_step(wait, at))
    last = job.pipeline().steps[-1]
    assert job.status().job_id == bus.job_at(last.topic, last.partition, last.offset).status().job_id
    assert job._last_handover.pipeline().wait()["step_count"] == 2 and job.status().state == "done"
    assert set(followed) <= {(last.topic, last.partition, last.offset)}
    assert bus.history(down.topic).to_pandas().result.tolist() == [7] * 31


def test_a_circuit_passes_on_results_and_not_references(app, bus):
    @app.task(partitions=1)
    def down(n: int) -> int | Call[int]:
        return down.call(n - 1) if n else 7

    app.start()
    assert down.submit(2).result() == 7
    name = down.topic.removesuffix(".jobs")
    target = bus.create_topic(f"{name}.copies", partitions=1).name
    edge = {"name": "copy", "from": f"{name}.results", "to": target, "start": "earliest"}
    metadata = {"name": name.replace(".", "-")}
    bus.circuits.apply(
        {"apiVersion": "arqonbus/v1", "kind": "Circuit", "metadata": metadata, "spec": {"edges": [edge]}}
    )
    eventually(lambda: bus.offset_at(target, 0, "latest") > 0)
    assert [event.json() for event in bus.consume(target, start="earliest", stop_at_end=True)] == [7]


def test_a_retry_resumes_at_the_failed_members_and_then_their_joins(app, bus, local_bus, arqon, tree):
    tree.broken.update({2: ValueError(), 4: Retry(0)})
    app.start()
    jobs = tree.split.map([tree.split.call([1, [2, [3]], 4])])
    assert jobs.rows()[0]["error"]
    (root,) = arqon(f"job list {tree.split.topic} --where data.x==[1,[2,[3]],4]")["jobs"]
    job = tree.split.job(root["job"])

    retried = arqon(f"job retry {job.reference} --yes")
    assert (retried["count"], retried["queues"]) == (4, {tree.leaf.topic: 2, tree.total.topic: 2})
    with pytest.raises(JobFailed):
        job.result()
    del tree.broken[2]
    assert jobs.retry_pipelines() == 4
    with pytest.raises(JobFailed):
        job.result()
    tree.broken.clear()
    assert [job.retry_pipeline(), job.retry_pipeline(), job.result()] == [2, 0, 10]
    assert Counter(tree.ran) == {1: 1, 2: 3, 3: 1, 4: 4}
    assert states(bus, tree.split) == {"succeeded": 7}
    join = f"{tree.total.topic}/0/{job.pipeline().steps[-1].offset}"
    assert local_bus.run("job", "results", join).split() == ["1", "5", "4"]


def test_a_member_is_retried_while_its_join_waits_for_another(app, bus, tree):
    tree.broken[1] = ValueError()
    app.start(tree.leaf.name)
    join = tree.total.join([tree.leaf.call(1), tree.leaf.options(delay=600).call(2)]).submit()
    eventually(lambda: states(bus, tree.leaf)["failed"])
    tree.broken.clear()
    assert join.retry_pipeline() == 1
    eventually(lambda: states(bus, tree.leaf)["succeeded"])
    assert join.cancel_pipeline().cancelled == 2


def test_a_cancellation_ends_all_members_except_shared_ones(app, bus, arqon, tree):
    app.start(tree.split.name, tree.total.name)
    job = tree.split.submit([1, [2, 100]])
    other = tree.split.submit(100)
    mapped = tree.split.map([5])
    eventually(lambda: states(bus, tree.split) == {"succeeded": 7})
    cancelled = arqon(f"job cancel {job.reference}")
    assert [cancelled[field] for field in ("cancelled", "count", "shared")] == [True, 4, 1]
    assert job.cancel_pipeline() == CancelledPipeline(cancelled=0, shared=1)
    assert mapped.cancel_pipelines().cancelled == 1
    with pytest.raises(BusError, match="the unfinished job of its pipeline is shared"):
        arqon(f"job cancel {other.reference} --pipeline")
    with pytest.raises(BusError, match="it was cancelled"):
        arqon(f"job retry {job.reference} --yes")
    app.start(tree.leaf.name)
    assert (other.result(), tree.ran, job.pipeline().state) == (100, [100], "cancelled")


@pytest.mark.parametrize("has_subprocess", [False, True])
def test_a_job_cancelled_between_its_step_and_its_reference_leaves_nothing(app, bus, tree, monkeypatch, has_subprocess):
    start_step = Call._start_step

    def start_and_cancel(call, running):
        link = start_step(call, running)
        job.cancel_pipeline()
        eventually(lambda: running.is_lost)
        return link

    @app.task
    def parent() -> Call[int]:
        if has_subprocess:
            subprocess.run(["true"], check=True)
        return tree.total.join([tree.leaf.call(1), tree.leaf.call(2)])

    monkeypatch.setattr(Call, "_start_step", start_and_cancel)
    job = parent.options(delay=0.01).submit()
    app.start(parent.name)
    eventually(lambda: states(bus, tree.leaf) == {"cancelled": 2})
    assert states(bus, parent) == states(bus, tree.total) == {"cancelled": 1}


@pytest.mark.parametrize("has_follow_up", [False, True])
def test_members_without_a_stored_reference_run_only_after_a_retry(app, bus, tree, monkeypatch, has_follow_up):
    submit_join = BusClient.submit_join

    def submit_and_vanish(client, topic, members, **options):
        monkeypatch.undo()
        submit_join(client, topic, members, **options) if has_follow_up else client.publish_many(topic, members)
        raise Retry(600)

    @app.task
    def parent(x: int) -> Call[int]:
        return tree.total.join([tree.leaf.call(x), tree.leaf.options(job_id="shared").call(100)])

    monkeypatch.setattr(BusClient, "submit_join", submit_and_vanish)
    app.start()
    jobs = parent.map([1], name="run")
    eventually(lambda: states(bus, parent)["retrying"])
    assert jobs.cancel_pipelines().cancelled == 1
    eventually(lambda: states(bus, tree.leaf) == {"cancelled": 1, "succeeded": 1})
    eventually(lambda: states(bus, tree.total)["cancelled"] == has_follow_up)
    assert tree.ran == [100]
    assert parent.map([1], name="run").results() == [101]


@pytest.mark.parametrize("is_member", [False, True])
def test_an_endless_chain_of_instant_steps_ends_at_the_cancelled_step(app, bus, tree, is_member):
    ran = []

    @app.task(partitions=2)
    def loop(number: int) -> Call[int]:
        ran.append(number)
        return loop.call(number + 1)

    app.start(loop.name)
    job = (tree.total.join([loop.call(1)]) if is_member else loop.call(1)).submit()
    eventually(lambda: len(ran) > 10)
    assert job.cancel_pipeline().cancelled == 1 + is_member
    eventually(lambda: not list(bus.list_jobs(loop.topic, state="open", pipeline=False)))
    (first,) = bus.list_jobs(loop.topic, filter="data.number == 1")
    pipeline = bus.job_at(loop.topic, first.partition, first.offset).pipeline()
    assert pipeline.state == "cancelled" and max(ran) <= pipeline.step_count


def test_a_child_with_the_headers_of_a_step_does_not_wait_for_that_step(app, tree):
    @app.task
    def forward(is_step: bool) -> int | Call[int]:
        if not is_step:
            return forward.call(True)
        headers = {"arqonbus-step-of": current_job().event.headers["arqonbus-step-of"]}
        return tree.leaf.options(headers=headers).submit(7).result(120)

    app.start(forward.name, tree.leaf.name)
    assert forward.submit(False).result() == 7


# One answer of the broker has 250 steps.
@pytest.mark.parametrize("count", [5, pytest.param(260, marks=pytest.mark.full)])
def test_a_task_with_one_slot_and_key_order_hands_over_to_itself_until_it_is_cancelled(app, bus, count):
    pages = []

    @app.task(concurrency=1)
    def sync(page: int) -> Call[None]:
        pages.append(page)
        eventually(lambda: page < count or current_job().is_lost)
        return sync.options(key="k", in_order=True).call(page + 1)

    app.start()
    job = sync.submit(1)
    eventually(lambda: len(pages) == count)
    assert job.cancel_pipeline().cancelled == 1
    pipeline = job.pipeline()
    assert (pipeline.state, pipeline.step_count) == ("cancelled", count)
    assert [step.offset for step in pipeline.steps] == list(range(count))


def test_a_step_that_may_not_be_read_is_unknown(app, bus, local_bus, tree):
    app.start(tree.split.name)
    job = tree.split.options(job_id="first").submit(1)
    eventually(lambda: job.pipeline().step_count == 2)
    permissions = [f"--permission={verb}:{tree.split.name}.*" for verb in ("read", "publish")]
    key = f"--key={local_bus.info['data']}/token.pem"
    token = local_bus.run("token", key, "--tenant=local", "--subject=reader", *permissions)
    with BusClient.connect(local_bus.url, token=token.strip()) as reader:
        with pytest.raises(BusError, match="may still run"):
            reader.job_by_id(tree.split.topic, "first").cancel_pipeline()
        with pytest.warns(UserWarning, match="unknown"):
            assert not list(reader.list_jobs(tree.split.topic, state="succeeded", pipeline=True))
        assert reader.failed_jobs(tree.split.topic, pipeline=True).skipped == 1
        assert reader.history(tree.split.topic, pipeline=True).to_pandas().final_outcome.tolist() == ["unknown"]
    assert job.pipeline().state == "open"


def test_a_schedule_skips_while_its_pipeline_is_open(app, bus, tree):
    def counts():
        return [(it.job_count, it.skipped_count) for it in bus.schedules()]

    app.start(tree.split.name, tree.total.name)
    for name, x in ("handover", 1), ("join", [1]):
        bus.set_schedule(name, tree.split.topic, {"x": x}, cron="* * * * * *", overlap="skip")
    eventually(lambda: states(bus, tree.split)["succeeded"] >= 3)
    before = max(skipped for _, skipped in counts())
    eventually(lambda: all(jobs > 1 or skipped >= before + 2 for jobs, skipped in counts()))
    assert [jobs for jobs, _ in counts()] == [1, 1]
    app.start(tree.leaf.name)
    eventually(lambda: all(jobs > 1 for jobs, _ in counts()))
    for schedule in bus.schedules():
        bus.delete_schedule(schedule.name)


def test_a_join_holds_the_results_of_its_members_later_steps(app, bus, local_bus, tree):
    app.start(tree.split.name, tree.leaf.name)
    join = tree.total.join([tree.split.call(1), tree.split.call(2)]).submit()
    eventually(lambda: states(bus, tree.leaf) == {"succeeded": 2})
    # Without a hold, this result would expire after those of the members.
    control = bus.submit(bus.create_topic("control.jobs").name, "")
    control.cancel()
    for topic in f"{tree.leaf.name}.results", f"{tree.split.name}.results", "control.results":
        local_bus.run("topic", "alter", topic, "--retention", "1s", "--yes")
    eventually(lambda: bus.offset_at("control.results", 0, "earliest") > 0)
    app.start(tree.total.name)
    assert join.result() == 3


def test_the_jobs_that_a_named_app_submits_carry_its_version(bus):
    app = App("pinned", version="7")
    app.bus = bus
    pins = {}

    @app.task
    def pinned(parts: list, role: str) -> Call[None] | None:
        pins[role] = current_job().event.headers.get("arqonbus-app-version")
        if role == "first":
            pinned.submit([], "child").result()
            pinned.map([pinned.call([], "point")]).results()
            return pinned.options(headers={"own": "header"}).call([], "step")
        return pinned.join([pinned.call([], "member")], "follow-up") if role == "step" else None

    app.start()
    try:
        pinned.submit([], "first").result()
    finally:
        app.stop()
    assert pins == {"first": None} | dict.fromkeys(["child", "point", "step", "member", "follow-up"], "pinned@7")


def test_no_attempt_hands_over_to_a_job_that_has_the_id_for_other_arguments(app, bus, tree):
    @app.task
    def parent(x: int) -> Call[int]:
        return tree.leaf.options(job_id="refund-17").call(x)

    bus.create_topic(parent.topic, attempts_max=2)
    app.start()
    assert parent.submit(1).result(60) == 1
    with pytest.raises(JobFailed, match="has another payload"):
        parent.submit(2).result(60)
