"""Replays of circuits, and which recorded events they take as cases."""

import subprocess
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from itertools import count
from typing import Any

import pytest

from arqonbus import App, BusClient, Invalid, JobFailed, JobMessage, TimedOut
from arqonbus.circuits import Circuits
from arqonbus.replays import Diff
from arqonbus.testing import LocalBus

WAIT = 120
_numbers = count()


class Circuit:
    """A circuit whose topics have its name as their prefix. Each operator maps the field `n` of a job to its result."""

    def __init__(self, local_bus: LocalBus, bus: BusClient, stack: ExitStack) -> None:
        self.name = f"c{next(_numbers)}"
        self.local_bus, self.bus, self.stack = local_bus, bus, stack

    def __getitem__(self, topic: str) -> str:
        return f"{self.name}-{topic}"

    def apply(self, partitions: int = 1, **edges: tuple[str, str, dict[str, str]]) -> None:
        specs = []
        for name, (source, target, fields) in edges.items():
            for topic in (source, target):
                self.bus.create_topic(self[topic.replace(".results", ".jobs")], partitions=partitions)
            start = {} if "operator" in fields else {"start": "earliest"}
            specs.append({"name": name, "from": self[source], "to": self[target], **start, **fields})
        manifest = {"apiVersion": "arqonbus/v1", "kind": "Circuit", "metadata": {"name": self.name}}
        Circuits(self.bus).apply({**manifest, "spec": {"edges": specs}})

    def serve(self, operator: str, function: Callable[[int], object], **options: Any) -> None:
        """Only version 1 takes live jobs."""

        def handle(_: BusClient, job: JobMessage) -> dict[str, Any]:
            return {"n": function(job.payload["n"])}

        name, version = self[operator].split("@")
        client = self.stack.enter_context(self.local_bus.connect())
        client.register_operator(f"{name}-{version}", name, version=version)
        client.subscribe(
            f"{name}.jobs", handle, replays="also" if version == "1" else "only", replay_safe=True, **options
        )
        client.start()
        self.stack.callback(client.stop)

    def publish(self, topic: str, numbers: range) -> None:
        for n in numbers:
            self.bus.publish(self[topic], {"n": n}, key=str(n))

    def wait_for(self, topic: str, event_count: int) -> None:
        with self.bus.consume(f"{self.name}.failed" if topic == "failed" else self[topic]) as events:
            assert all(events.next(WAIT) for _ in range(event_count))

    def event_counts(self, *topics: str) -> list[int]:
        return [sum(1 for _ in self.bus.consume(self[topic], stop_at_end=True)) for topic in topics]

    def replay(self, operator: str, **options: Any) -> Diff:
        name = self.bus.replays.start_pipeline(circuit=self.name, operators=self[operator], **options)
        self.bus.replays.wait(name, timeout=WAIT, progress=False)
        return self.bus.replays.diff(name)


@pytest.fixture
def circuit(local_bus: LocalBus, bus: BusClient) -> Iterator[Circuit]:
    with ExitStack() as stack:
        yield Circuit(local_bus, bus, stack)


def found(diff: Diff) -> dict[str, int]:
    return {
        kind: number for kind, number in diff.counts.items() if number and kind not in ("jobs", "changed_calls_only")
    }


@pytest.mark.full
def test_only_a_change_that_reaches_the_end_fails(circuit: Circuit) -> None:
    circuit.apply(
        enter=("in", "a.jobs", {"map": '{"n": data.n * 10}', "delay": "1ms"}),
        forward=("a.results", "b.jobs", {"job_options": "drop"}),
        leave=("b.results", "out", {"map": '{"n": data.n, "id": event.id, "at": event.offset}'}),
    )
    circuit.serve("a@1", lambda n: n)
    circuit.serve("b@1", lambda n: n // 10)
    circuit.publish("in", range(6))
    circuit.wait_for("out", 6)
    live = ("in", "a.jobs", "a.results", "b.jobs", "b.results", "out")
    before = circuit.event_counts(*live)

    circuit.serve("a@2", lambda n: n + (n == 30))
    harmless = circuit.replay("a@2")
    assert (harmless.verdict, found(harmless)) == ("pass", {"equal": 6})
    called = circuit.replay("a@2", recorded=circuit["b"])
    assert (called.verdict, found(called)) == ("fail", {"equal": 5, "changed": 1, "changed_calls": 1})

    circuit.serve("a@3", lambda n: n - (n == 30))
    harmful = circuit.replay("a@3")
    assert (harmful.verdict, found(harmful)) == ("fail", {"equal": 5, "changed": 1})
    assert (harmful.rows()[0]["offset"], harmful.rows()[0]["diverged_at"]) == (3, circuit["a.jobs"])
    assert circuit.event_counts(*live) == before


def test_another_branch_and_a_failing_edge_are_differences(circuit: Circuit) -> None:
    circuit.apply(
        low=("a.results", "low", {"when": "data.n < 2", "map": "'seen'"}),
        high=("a.results", "high", {"when": "data.n >= 2", "map": "'seen'"}),
    )
    circuit.serve("a@1", lambda n: [0, 1, 2, "text"][n])
    circuit.publish("a.jobs", range(4))
    for topic, event_count in {"low": 2, "high": 1, "failed": 2}.items():
        circuit.wait_for(topic, event_count)
    circuit.serve("a@2", lambda n: [1, 2, "text", 3][n])
    kinds = {row["offset"]: row["kind"] for row in circuit.replay("a@2", source=circuit["a.jobs"]).rows()}
    assert kinds == {0: "equal", 1: "changed", 2: "newly_failing", 3: "newly_fixed"}


def test_an_edge_that_copies_the_jobs_does_not_hide_their_results(circuit: Circuit) -> None:
    circuit.apply(audit=("a.jobs", "audit", {}))
    circuit.serve("a@1", lambda n: n)
    circuit.publish("a.jobs", range(2))
    circuit.wait_for("audit", 2)
    circuit.wait_for("a.results", 2)
    circuit.serve("a@2", lambda n: -n)
    assert found(circuit.replay("a@2")) == {"equal": 1, "changed": 1}


def test_a_job_is_one_case_however_often_it_is_in_the_log(circuit: Circuit, bus: BusClient) -> None:
    circuit.apply(copy=("a.jobs", "b.jobs", {"when": "data.n == 0", "job_options": "drop"}))
    queue = circuit["a.jobs"]
    bus.submit(queue, {"n": 1}).cancel()
    retried = bus.submit(queue, {"n": 0})
    others = [bus.submit(queue, {"n": 2}, job_id="twice") for _ in range(2)] + [bus.submit(queue, {"n": 3}, delay=0.05)]
    divisors = [1, 0]
    circuit.serve("a@1", lambda n: n or n // divisors.pop(), retries=0)
    circuit.serve("b@1", lambda n: n)
    with pytest.raises(JobFailed):
        retried.result(WAIT)
    circuit.local_bus.run("job", "retry", queue, "--yes")
    assert all(job.result(WAIT) for job in others)
    circuit.wait_for("a.results", 5)
    circuit.wait_for("b.results", 1)

    circuit.serve("a@2", lambda n: n)
    diff = circuit.replay("a@2")
    assert (diff.verdict, found(diff)) == ("pass", {"equal": 3})
    assert [step["jobs"] for step in diff.steps] == [3, 1]


@pytest.mark.full
def test_incomplete_or_ambiguous_history_is_unjudged(circuit: Circuit, bus: BusClient, local_bus: LocalBus) -> None:
    circuit.apply(
        work=("a.jobs", "a.results", {"operator": circuit["a"]}),
        forward=("a.results", "idle.jobs", {"when": "data.n == 1", "job_options": "drop"}),
    )
    circuit.serve("a@1", lambda n: n, group="first")
    circuit.serve("a@2", lambda n: n, group="first")
    circuit.publish("a.jobs", range(3))
    circuit.wait_for("a.results", 3)
    circuit.wait_for("idle.jobs", 1)
    local_bus.run("group", "create", circuit["a.jobs"], "second", "--all-jobs")
    with bus.worker(circuit["a.jobs"], group="second") as worker:
        job = worker.next(WAIT)
        assert job
        job.complete({"n": 7})

    diff = circuit.replay("a@2")
    assert (diff.verdict, found(diff)) == ("inconclusive", {"equal": 2, "unjudged": 1})
    assert "several groups" in str(diff.summary["verdict"])
    assert found(circuit.replay("a@2", group="first", filter="2 / data.n == 1")) == {"equal": 1, "unjudged": 1}
    assert found(circuit.replay("a@2", group="first", filter="data.n != 1")) == {"equal": 2}
    with pytest.raises(Invalid, match="has no results"):
        circuit.replay("a@2", group="frist")
    with pytest.raises(Invalid, match="is selected"):
        circuit.replay("a@2", filter="false")


def test_an_edge_that_is_newer_than_the_jobs_leaves_them_unjudged(circuit: Circuit, bus: BusClient) -> None:
    bus.create_topic(circuit["a.jobs"])
    circuit.serve("a@1", lambda n: n)
    circuit.publish("a.jobs", range(2))
    circuit.wait_for("a.results", 2)
    circuit.apply(late=("a.results", "out", {"when": "data.n == 1", "start": "latest"}), other=("x", "y", {}))
    circuit.serve("a@2", lambda n: n)
    with pytest.raises(Invalid, match="choose one with --source"):
        circuit.replay("a@2")
    with pytest.raises(Invalid, match="to no queue"):
        circuit.replay("a@2", source=circuit["x"])
    diff = circuit.replay("a@2", source=circuit["a.jobs"])
    assert found(diff) == {"equal": 1, "unjudged": 1}
    assert "edge late has no recorded output" in str(diff.summary["verdict"])


@pytest.mark.full
def test_a_circuit_leads_through_a_join_into_a_compacted_topic(circuit: Circuit, bus: BusClient) -> None:
    def app_of(version: str) -> App:
        app = App(replay_safe=True)
        app.bus = bus

        @app.task(name=circuit["pad"], version=version)
        def pad(n: int) -> str:
            # Two results do not fit in the follow-up's header.
            return "x" * (20_000 + (version == "2" and n == 2))

        @app.task(name=circuit["total"], version=version)
        def total(texts: list[str]) -> dict[str, int]:
            return {"n": sum(map(len, texts))}

        @app.task(name=circuit["split"], version=version)
        def split(n: int) -> Any:
            return total.join(pad.options(key=str(index)).call(index) for index in range(n))

        circuit.stack.callback(app.stop)
        return app

    app_of("1").start(replays="also")
    circuit.local_bus.run("topic", "create", circuit["state"], "--compact")
    circuit.apply(
        enter=("in", "split.jobs", {}),
        store=("total.results", "state", {"key": "'total'", "map": "data.n > 0 ? data : null"}),
    )
    circuit.publish("in", range(4))
    circuit.wait_for("state", 4)
    app_of("2").start(circuit["pad"], replays="only")
    diff = circuit.replay("pad@2", source=circuit["in"])
    assert found(diff) == {"equal": 3, "changed": 1}
    assert diff.rows()[0]["diverged_at"] == circuit["pad.jobs"]


@pytest.mark.full
def test_a_seed_selects_the_same_sample_of_all_partitions(circuit: Circuit) -> None:
    circuit.apply(partitions=2, enter=("in", "a.jobs", {"key": "string(data.n + 1)"}))
    circuit.serve("a@1", lambda n: n)
    circuit.publish("in", range(40))
    circuit.wait_for("a.results", 40)
    circuit.serve("a@2", lambda n: n)

    def sample(seed: int) -> set[tuple[int, int]]:
        diff = circuit.replay("a@2", sample=0.5, seed=seed, limit=8)
        assert found(diff) == {"equal": 8}
        return {(row["partition"], row["offset"]) for row in diff.rows()}

    first = sample(1)
    assert first == sample(1) != sample(2)
    assert {partition for partition, _ in first} == {0, 1}


def test_a_replay_continues_after_a_wait_times_out(circuit: Circuit, bus: BusClient) -> None:
    circuit.apply(leave=("a.results", "out", {}))
    circuit.serve("a@1", lambda n: n)
    circuit.publish("a.jobs", range(1))
    circuit.wait_for("out", 1)
    name = bus.replays.start_pipeline(circuit["a.jobs"], operators=f"{circuit['a.jobs']}={circuit['a@2']}")
    before = set(threading.enumerate())
    for _ in range(2):
        with pytest.raises(TimedOut):
            bus.replays.wait(name, timeout=0, progress=False)
    [driver] = [thread for thread in set(threading.enumerate()) - before if thread.name == "arqonbus-replay"]
    circuit.serve("a@2", lambda n: n)
    driver.join(WAIT)
    assert bus.replays.wait(name, timeout=0, progress=False)["phase"] == "done"


def test_the_report_names_an_edge_that_was_edited(circuit: Circuit) -> None:
    circuit.apply(leave=("a.results", "out", {"map": '{"n": data.n}'}))
    circuit.serve("a@1", lambda n: n)
    circuit.publish("a.jobs", range(3))
    circuit.wait_for("out", 3)
    circuit.serve("a@2", lambda n: -n)
    assert "edge leave" not in repr(circuit.replay("a@2", source=circuit["a.jobs"]))
    circuit.apply(leave=("a.results", "out", {"map": '{"n": data.n * 2}'}))
    report = repr(circuit.replay("a@2", source=circuit["a.jobs"]))
    assert "edge leave no longer derives the recorded output of 2 jobs" in report


@pytest.mark.full
@pytest.mark.parametrize(
    ("prefix", "job", "kind"),
    [
        ("", "/$ARQON_JOB_PARTITION/$ARQON_JOB_OFFSET", "changed"),
        ("", ' --id "$ARQON_JOB_SUBMITTED_ID"', "changed"),
        ("env -u ARQON_JOB_REPLAY_FILE", ' --id "$ARQON_JOB_SUBMITTED_ID"', "unjudged"),
    ],
)
def test_a_command_must_read_the_replayed_members_of_its_join(
    circuit: Circuit, bus: BusClient, prefix: str, job: str, kind: str
) -> None:
    app = App(replay_safe=True)
    app.bus = bus

    @app.task(name=circuit["a"])
    def member(n: int) -> Any: ...

    @app.task(name=circuit["total"])
    def total(parts: list[Any]) -> Any: ...

    @app.task(name=circuit["split"], version="1")
    def split(n: int) -> Any:
        return total.join([member.call(n)])

    for queue in ("a.jobs", "split.jobs", "total.jobs"):
        bus.create_topic(circuit[queue])
    local = circuit.local_bus
    flags = ["--group=g", f"--operator={circuit['total@1']}", "--replays=also", "--replay-safe", "--pass-token"]
    script = f"{prefix} '{local.program}' job results $ARQON_JOB_TOPIC{job}"
    command = [local.program, "work", circuit["total.jobs"], *flags, "--exec", script]
    worker = circuit.stack.enter_context(subprocess.Popen(command, env=local.environment))
    circuit.stack.callback(worker.kill)
    circuit.serve("a@1", lambda n: n)
    app.start(circuit["split"], replays="also")
    circuit.stack.callback(app.stop)
    circuit.publish("split.jobs", range(2))
    for topic in ("split.results", "total.results"):
        circuit.wait_for(topic, 2)

    circuit.serve("a@2", lambda n: -n)
    name = bus.replays.start_pipeline(circuit["split.jobs"], operators=circuit["a@2"])
    bus.replays.wait(name, timeout=WAIT, progress=False)
    assert found(bus.replays.diff(name)) == {"equal": 1, kind: 1}


@pytest.mark.full
def test_a_noisy_replay_holds_its_inputs_and_cannot_pass_without_them(circuit: Circuit, bus: BusClient) -> None:
    def run(*arguments: str) -> str:
        local = circuit.local_bus
        return subprocess.check_output([local.program, *arguments], env=local.environment, text=True)

    queue = circuit["a.jobs"]
    run("topic", "create", queue, "--partitions=1", "--retention=1h")
    runs = count()
    for operator in ("a@1", "a@2"):
        circuit.serve(operator, lambda n: n + next(runs) / 1_000)
    circuit.publish("a.jobs", range(20))
    circuit.wait_for("a.results", 20)
    name = bus.replays.start(queue, operator=circuit["a@2"], baseline="1")
    bus.replays.wait(name, timeout=WAIT, progress=False)
    assert name in run("topic", "describe", queue)
    assert "untested_groups" not in str(bus.replays.diff(name).summary["verdict"])

    run("topic", "trim", queue, "--partition=0", "--before=20", "--yes")
    diff = bus.replays.diff(name)
    assert diff.verdict != "pass"
    assert "removed the inputs of 20 of the jobs" in str(diff.summary["verdict"])
