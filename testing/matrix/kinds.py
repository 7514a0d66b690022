"""How each kind of job is submitted, and what must hold once it has run.

Every job is also checked for its payload, key, headers, its one result and its history; see `Run.check`.
"""

import time
from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta

import numpy as np
from arqonbus import App, new_event
from pipelines import ends_its_pipeline, submit_step
from workers import LARGE_SIZE

DELAY_MS = 1_500
HOUR_MS = 3_600_000
ARRAY = np.arange(6, dtype=np.int8).reshape(2, 3)


@dataclass
class Kind:
    submit: Callable
    holds: Callable = lambda run, *jobs: True
    """The guarantee, given the jobs as they were delivered."""
    headers: tuple = ()
    """The job options that it covers, without their prefix."""
    queue: str = "plain"
    first_run_only: bool = False
    """Whether a retry does not have the option."""


def jobs(*options):
    return lambda run: [run.submit(**each) for each in options]


def in_sequence(*delivered):
    offsets = [job.result.offset for job in delivered]
    return offsets == sorted(offsets)


def was_delayed(run, job):
    return job.result.time_ms >= job.sent.time_ms + DELAY_MS - 1 and job.event.headers.keys() & {
        "arqonbus-due-ms",
        "arqonbus-delay-ms",
    }


def expires_in_an_hour(run, job):
    return job.sent.time_ms - 1_000 <= job.status.expires_ms - HOUR_MS <= job.result.time_ms


def is_deduplicated(run, job):
    return run.bus.publish(run.jobs, job.sent.payload, job_id="once").duplicate


def submit_artifact(run):
    run.submit(artifacts=[run.bus.put_artifact(run.jobs, b"weights")])


def has_artifact(run, job):
    run.bus.put_artifact(run.jobs, b"weights")
    return [run.bus.get_artifact(name) for name in job.event.artifacts] == [b"weights"]


def is_array(run, job):
    if run.replaced_payload:
        return "arqonbus-dtype" not in job.event.headers
    return np.array_equal(job.event.array(), ARRAY)


def submit_join(run):
    """Only the join keeps the follow-up behind its jobs, which have the lowest priority."""
    members = [run.expect("join member", priority=-9) for _ in range(2)]
    follow_up = run.expect("follow-up")
    events = [new_event(job.payload, **job.options) for job in members]
    run.bus.submit_join(
        run.jobs,
        events,
        then=run.jobs,
        then_payload=new_event(follow_up.payload, **follow_up.options),
        join_timeout=3_600,
    )


def follows_its_jobs(run, job):
    members = [member.result for member in run.bus.joined_jobs(job.event)]
    return len(members) == 2 and all(it.outcome == "succeeded" and it.time_ms <= job.result.time_ms for it in members)


def set_schedule(run):
    sent = run.expect("scheduled", priority=2, needs=run.schedule_needs)
    with run.cluster.connect() as admin:
        admin.set_schedule(run.name, run.jobs, sent.payload, cron="* * * * * *", **sent.options)
        admin.pause_schedule(run.name)


def fire_schedule(run):
    """Later firings are skipped, because the first job has no worker yet."""
    if "scheduled" not in run.sent:
        set_schedule(run)
    with run.cluster.connect() as admin:
        admin.resume_schedule(run.name)
        run.wait_until(lambda: any(it.name == run.name and it.job_count for it in admin.schedules()))
        admin.pause_schedule(run.name)


def is_scheduled(run, job):
    kept = any(it.name == run.name for it in run.admin.schedules())
    has_options = (job.status.priority, job.status.needs) == (2, run.schedule_needs)
    return kept and has_options and "arqonbus-schedule" in job.event.headers


def task_of(run):
    app = App()
    app.bus = run.bus
    return app.task(lambda point: None, name=run.jobs.removesuffix(".jobs"))


def submit_map(run):
    sent = run.expect("task map", payload=b'{"point":1}')
    task_of(run).options(**sent.options).map([1], name="matrix")


def can_attach(run, job):
    return task_of(run).attach("matrix").results() == [job.result.json()]


def is_pinned(run, job):
    """The output of an edge starts a pipeline of its own."""
    is_derived = job.event.cause is not None and job.event.cause.circuit
    return job.event.headers.get("arqonbus-app-version") == (None if is_derived else "matrix@1")


KINDS = {
    "scheduled": Kind(fire_schedule, is_scheduled),
    "large payload": Kind(jobs({"payload": b'{"text":"%s"}' % (b"x" * LARGE_SIZE)})),
    "large result": Kind(jobs({"payload": b'{"please":"answer at length"}'})),
    "artifact": Kind(submit_artifact, has_artifact),
    "array": Kind(jobs({"payload": ARRAY}), is_array),
    "TTL": Kind(jobs({"ttl": 3_600}), expires_in_an_hour, ("ttl-ms",)),
    "expiry time": Kind(
        lambda run: run.submit(headers={"arqonbus-expires-ms": str(int(time.time() * 1_000) + HOUR_MS)}),
        expires_in_an_hour,
        ("expires-ms",),
        first_run_only=True,
    ),
    "priority": Kind(
        jobs({}, {"priority": 5}),
        lambda run, plain, urgent: urgent.status.priority == 5 and (run.is_replay or in_sequence(urgent, plain)),
        ("priority",),
    ),
    "job id": Kind(jobs({"job_id": "once"}), is_deduplicated, ("job-id",)),
    "in order": Kind(
        jobs(*[{"key": "k", "in_order": True}] * 2),
        lambda run, *both: in_sequence(*both) and all("arqonbus-in-order" in job.event.headers for job in both),
        ("in-order",),
    ),
    "needs": Kind(jobs({"needs": ["gpu"]}), lambda run, job: job.status.needs == ["gpu"], ("needs",)),
    "fairness key": Kind(
        jobs(*[{"fairness_key": key} for key in "aaab"]),
        lambda run, *all_: run.is_replay or sum(in_sequence(job, all_[3]) for job in all_[:3]) <= 1,
        ("fairness-key",),
    ),
    "task map": Kind(submit_map, can_attach),
    "pipeline step": Kind(submit_step, ends_its_pipeline),
    "app version": Kind(jobs({"headers": {"arqonbus-app-version": "matrix@1"}}), is_pinned, ("app-version",)),
    "join member": Kind(submit_join),
    "follow-up": Kind(jobs(), follows_its_jobs, ("after", "after-timeout-ms")),
    "delay": Kind(jobs({"delay": DELAY_MS / 1_000}), was_delayed, ("delay-ms",), first_run_only=True),
    "due time": Kind(
        lambda run: run.submit(at=datetime.now(UTC) + timedelta(milliseconds=DELAY_MS)),
        was_delayed,
        ("due-ms",),
        first_run_only=True,
    ),
    "batched": Kind(jobs({}, {}, {}), queue="batched"),
    "compressed": Kind(
        jobs({"payload": b'{"text":"%s"}' % (b"again " * 200)}),
        lambda run, job: run.bus.describe_topic(run.jobs).compression == "zstd",
        queue="compressed",
    ),
    "exclusive": Kind(
        jobs({}, {}),
        lambda run, *both: in_sequence(*both) and run.bus.describe_topic(run.jobs).exclusive,
        queue="exclusive",
    ),
}
