"""Handovers: a job that is the step of a pipeline, and the path on which every job hands over."""

from collections import Counter

import workers
from arqonbus import new_event


def reference(topic, offset, job_id):
    """The options of a result that hands over."""
    headers = {"arqonbus-handover": f"{topic}/0/{offset}/{job_id}"}
    return {"schema": "arqonbus.handover.v1", "headers": headers}


def submit_step(run):
    """A job of another queue hands over to it."""
    run.submit(job_id="step")
    [step] = run.admin.list_jobs(run.jobs, job_id="step")
    topic = f"{run.name}-first.jobs"
    run.admin.create_topic(topic, partitions=1)
    run.first_step = run.bus.submit(topic, {})
    with run.bus.worker(topic, parallelism=1) as worker:
        next(iter(worker)).complete({}, **reference(run.jobs, step.offset, "step"))
    assert run.first_step.pipeline().state == "open"


def ends_its_pipeline(run, job):
    if run.is_copy:
        # Its pipeline stays in the first cluster, where nothing has run.
        return run.first_step.pipeline().state == "open"
    first = run.bus.job_at(*run.first_step.location)
    run.wait_until(lambda: first.pipeline().state != "open")
    return first.pipeline().state == "succeeded" and len(first.pipeline().steps) > 1


def skip_a_firing(run):
    def status():
        return next(it for it in run.admin.schedules() if it.name == run.name)

    skipped_count = status().skipped_count
    run.admin.resume_schedule(run.name)
    run.wait_until(lambda: status().skipped_count > skipped_count or status().job_count > 1)
    run.admin.pause_schedule(run.name)
    assert status().job_count == 1, "the schedule fired while its pipeline was open"


def handover(run):
    """Each job hands over to a step that waits, then fails unless a join needs it, and succeeds when it is retried."""
    steps = f"{run.name}-steps.jobs"

    def hand_over(event):
        answer = workers.answer(event.payload)
        step = run.admin.submit(steps, answer, job_id=event.headers["case"])
        return new_event(answer, **reference(steps, step.location[2], event.headers["case"]))

    def run_step(_, job):
        headers = job.event.headers
        succeeds = "arqonbus-retry-of" in headers or headers["arqonbus-job-id"].startswith("join member")
        return job.event.payload if succeeds else {"error": "broken"}

    def final_states():
        return Counter(job.state for job in run.admin.list_jobs(run.jobs))

    run.create_queue()
    run.admin.create_topic(steps, partitions=1)
    run.admin.configure_queue(steps, large_payloads=True)
    run.submit_all()
    member_count = len(run.sent.get("join member", []))
    join_count = len(run.sent.get("follow-up", []))
    workers.operator(run, respond=hand_over)
    run.wait_until(
        lambda: len(list(run.admin.list_jobs(run.jobs, state="done", pipeline=False))) >= run.job_count - join_count
    )
    if "scheduled" in run.sent:
        skip_a_firing(run)
    assert run.admin.offset_at(steps, 0, "latest") == run.job_count - join_count, "the join did not wait for the steps"
    assert final_states()["succeeded"] == 0

    client = run.stack.enter_context(run.connect())
    client.register_operator(f"{run.name}-steps", f"{run.name}-steps")
    client.subscribe(steps, run_step)
    client.start()
    run.wait_until(lambda: final_states() == Counter(succeeded=member_count, failed=run.job_count - member_count))
    run.arqon("job", "retry", run.jobs, "--yes")
    run.wait_until(lambda: final_states() == Counter(succeeded=run.job_count))
