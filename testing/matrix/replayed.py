"""Pipeline replays and evaluation sets: each job is the first of two steps, which an edge connects."""

import json
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from copy import copy
from pathlib import Path

import workers
from arqonbus import NotFound
from arqonbus.testing import LocalBus

CONTENT_HEADERS = ("arqonbus-dtype", "arqonbus-shape", "arqonbus-job-id", "arqonbus-needs")


def second_step(run):
    step = copy(run)
    step.name, step.queue_kind = f"{run.name}-next", "plain"
    step.jobs, step.results = f"{step.name}.jobs", f"{step.name}.results"
    return step


def start_workers(run, **options):
    """Returns what the first step's handler sees of each job, once for each time that it runs."""
    seen = defaultdict(list)

    def respond(event):
        case = event.headers["case"]
        headers = [event.headers.get(name) for name in CONTENT_HEADERS]
        artifacts = [run.bus.get_artifact(name) for name in event.artifacts]
        members = [it.result.payload for it in run.bus.joined_jobs(event)] if case.startswith("follow-up") else []
        seen[case].append((event.payload, event.key, headers, artifacts, members))
        return workers.answer(event.payload)

    workers.operator(run, respond=respond, **options)
    workers.operator(second_step(run), **options)
    return seen


def record(run):
    step = second_step(run)
    run.create_queue()
    step.create_queue()
    run.apply_circuit(
        [
            {"name": "first", "from": run.jobs, "to": run.results, "operator": run.name},
            {"name": "next", "from": run.results, "to": step.jobs, "job_options": "drop", "start": "earliest"},
        ]
    )
    run.submit_all()
    seen = start_workers(run)
    step.wait_for_results()
    return seen


def check(run, report, live, replayed):
    """An exclusive queue does not run, although it has a worker. The second step gets its recorded results."""
    step = second_step(run)
    is_run = run.queue_kind != "exclusive"
    assert report["summary"]["counts"]["equal"] == run.job_count, report["summary"]
    job_counts = {it["topic"]: it["jobs"] for it in report["about"]["steps"]}
    assert job_counts == {run.jobs: run.job_count * is_run, step.jobs: run.job_count}, job_counts
    for topic in run.results, step.jobs, step.results:
        assert run.admin.offset_at(topic, 0, "latest") == run.job_count, f"the replay wrote to {topic}"
    for kind, jobs in run.sent.items():
        for job in jobs:
            if replayed[job.case] != (live[job.case] if is_run else []):
                run.refused[kind] = AssertionError(f"{replayed[job.case]!s:.500}, but live: {live[job.case]!s:.500}")


def pipeline_replay(run):
    live = record(run)
    replayed = start_workers(run, version="2", replays="only")
    versions = [f"--operator={step.name}@2" for step in (run, second_step(run)) if step.queue_kind != "exclusive"]
    run.arqon("replay", "start", "--circuit", run.name, "--name", run.name, *versions)
    check(run, json.loads(run.arqon("replay", "diff", run.name, "--json")), live, replayed)


def has_queues(run):
    try:
        return all(run.admin.queue_settings(step.jobs).large_payloads for step in (run, second_step(run)))
    except NotFound:
        return False


def evaluation_set(run):
    """The set runs on an empty bus, so it must bring its artifacts, and the command must create its queues."""
    live = record(run)
    run.arqon("eval", "save", run.directory / "set", "--circuit", run.name)
    local = copy(run)
    local.use(run.stack.enter_context(LocalBus()))
    bus = ["--bus", local.cluster.url, "--token-file", Path(local.cluster.info["data"], "token")]
    with ThreadPoolExecutor(1) as pool:
        report = pool.submit(local.arqon, "eval", "run", run.directory / "set", "--json", *bus)
        run.wait_until(lambda: report.result() if report.done() else has_queues(local))
        replayed = start_workers(local, version="2", replays="only")
    check(run, json.loads(report.result()), live, replayed)
