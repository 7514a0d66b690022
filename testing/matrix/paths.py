"""Each path takes the jobs of a `Run` to their results."""

import json
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import kafka_paths
import pipelines
import replayed
import requests
import workers
from arqonbus import BusError
from arqonbus.testing import LocalBus
from kinds import set_schedule
from run import TIMEOUT

POLICY = Path(__file__).parents[2] / "shield/overseer/tests/policies/mask.wasm"


def direct(run, worker=workers.operator):
    run.create_queue()
    run.submit_all()
    run.work(worker)


def shield(run):
    run.use(run.cluster, run.cluster.info["shield"])
    direct(run)


def console(run):
    def call(method, path, **arguments):
        url, token = f"{run.cluster.info['console_url'].rstrip('/')}/api/v1{path}", run.cluster.token
        with requests.Session() as session:
            session.trust_env = False
            response = session.request(method, url, headers={"authorization": f"Bearer {token}"}, **arguments)
        if not response.ok:
            raise BusError(response.text)
        return response

    def send(payload, headers, artifacts=(), **options):
        headers = headers | ({"arqonbus-artifacts": " ".join(artifacts)} if artifacts else {})
        if not isinstance(payload, bytes):
            headers |= {"arqonbus-dtype": payload.dtype.str, "arqonbus-shape": ",".join(map(str, payload.shape))}
        query = {"header": [f"{name}={value}" for name, value in headers.items()]}
        for name, value in options.items():
            match name:
                case "delay" | "ttl":
                    query[name] = f"{value * 1_000:.0f}ms"
                case "at":
                    query["due"] = value.isoformat()
                case "in_order":
                    query[name] = "true"
                case _:
                    query[name.removeprefix("job_")] = value
        call("POST", f"/queues/{run.jobs}/jobs", params=query, data=bytes(payload))

    run.send = send
    run.payload_of = lambda event: call("GET", f"/topics/{event.topic}/events/0/{event.offset}/payload").content
    direct(run)


def edge(run, mapped=None):
    """The jobs pass one edge before they run, and the results of the first queue another."""
    source, target, notes = run.jobs, f"{run.name}-next", f"{run.name}.notes"
    run.create_queue()
    run.create_queue(f"{target}.jobs")
    run.admin.create_topic(notes, partitions=1)
    mapping = {"map": mapped.decode()} if mapped else {}
    edges = [
        {"name": "jobs", "from": source, "to": f"{target}.jobs", "job_options": "keep", "start": "earliest"} | mapping,
        {"name": "results", "from": run.results, "to": notes, "start": "earliest"} | mapping,
    ]
    run.apply_circuit(edges)
    run.submit_all()
    run.work(partial(workers.operator, group="first"))
    run.wait_until(lambda: run.admin.offset_at(notes, 0, "latest") == run.job_count)
    if [it.payload for it in run.read(notes)] != [mapped or it.payload for it in run.read(run.results)]:
        run.refused["large result"] = AssertionError("the derived results differ")
    run.jobs, run.results, run.replaced_payload = f"{target}.jobs", f"{target}.results", mapped
    run.wait_until(lambda: len(list(run.admin.list_jobs(run.jobs))) >= run.job_count)
    run.work()


def retry(run, dead=False):
    run.create_queue(attempts_max=1)
    run.submit_all()
    with run.bus.worker(run.jobs, group="workers", parallelism=1, labels=["gpu"]) as worker:
        for _, job in zip(range(run.job_count), worker, strict=False):
            job.fail("broken") if dead else job.complete({"error": "broken"})
    run.wait_for_results()
    run.first_offset, run.is_retry = run.admin.offset_at(run.jobs, 0, "latest"), True
    run.arqon("dead" if dead else "job", "retry", run.jobs, "--yes")
    run.work(rounds=2)
    assert run.bus.failed_jobs(run.jobs).count == 0, "finished jobs would be retried again"


def second_group(run):
    """Both groups exist, and the one that only acknowledges is far ahead."""
    run.create_queue()
    run.submit_all()
    for group in "workers", "audit":
        run.arqon("group", "create", run.jobs, group)
    with run.bus.worker(run.jobs, group="workers", parallelism=1, labels=["gpu"]) as worker:
        next(iter(worker)).put_back()
    with run.bus.worker(run.jobs, group="audit", parallelism=1, labels=["gpu"]) as worker:
        for _, job in zip(range(run.job_count - ("follow-up" in run.sent)), worker, strict=False):
            job.ack()
    run.work()


def replay(run):
    direct(run)
    workers.operator(run, version="2", replays="only")
    effects = ["--allow-effects"] if run.queue_kind == "exclusive" else []
    run.arqon(
        "replay", "start", "--source", run.jobs, "--operator", f"{run.name}@2", "--name", run.name, "--wait", *effects
    )
    counts = json.loads(run.arqon("replay", "diff", run.name, "--json"))["summary"]["counts"]
    assert counts["equal"] == run.job_count, counts
    run.results, run.is_replay = f"{run.name}.replays.results", True


def canary(run):
    """The canary gets nearly all jobs, because priorities and fairness apply within each version."""

    def has_started():
        try:
            return run.arqon("replay", "promote", run.name, "--canary", "99.9999%", "--canary-grace", "1h")
        except BusError as error:
            # A stalled worker is between two requests.
            if "jobs from" not in str(error):
                raise

    run.create_queue()
    workers.operator(run)
    workers.operator(run, version="2", replays="only")
    run.bus.submit(run.jobs, {}).result(TIMEOUT)
    operator = f"{run.name}@2"
    run.arqon(
        "replay", "start", "--source", run.jobs, "--operator", operator, "--name", run.name, "--wait", "--allow-effects"
    )
    run.wait_until(has_started)
    run.admin.pause_queue(run.jobs)
    run.first_offset = 1
    run.submit_all()
    run.admin.resume_queue(run.jobs)
    run.wait_until(lambda: run.admin.offset_at(run.results, 0, "latest") > run.job_count)
    assert {result.cause.operator_version for result in run.read(run.results)[1:]} == {"2"}


def policy(run):
    run.arqon("overseer", "add", POLICY)
    for topic in run.jobs, run.results:
        run.arqon("overseer", "bind", "mask", topic)
    direct(run)


def schemas(run):
    run.settings = run.settings | {"large_payloads": False}
    run.create_queue()
    definition = run.directory / "schema.json"
    definition.write_text('{"type": "object"}')
    for topic in run.jobs, run.results:
        run.arqon("schema", "add", topic, "matrix.object.v1", definition)
    run.submit_all()
    run.work()


def quota(run):
    run.use(run.clusters.limited)
    direct(run)


def archive(run):
    """A new group runs the jobs once they, their artifacts and their first results have left the disk."""

    def answer_unfired(run):
        """No gateway fires a job again that another has finished."""
        with run.bus.worker(run.jobs, group="first", parallelism=1) as worker:
            for _, job in zip(range(run.job_count), worker, strict=False):
                job.complete()

    def is_remote():
        status = json.loads(run.arqon("archive", "status", "--json"))
        topics = [it for it in status["topics"] if it["topic"].startswith(f"{run.name}.")]
        return topics and all(it["remote_events"] == run.admin.offset_at(it["topic"], 0, "latest") for it in topics)

    run.use(run.clusters.archived)
    direct(run, answer_unfired if run.queue_kind == "exclusive" else partial(workers.operator, group="first"))
    run.wait_until(is_remote)
    run.arqon("group", "create", run.jobs, "workers", "--all-jobs")
    run.work(rounds=2)


def cluster_restore(run):
    run.use(run.stack.enter_context(LocalBus()))
    run.create_queue()
    run.submit_all()
    if run.queue_kind == "exclusive":
        # An open job may have fired after the backup, so it must end without running.
        run.work()
        run.admin.pause_queue(run.jobs)
        unknown = run.bus.submit(run.jobs, "", headers={"case": "open"}).location
    run.arqon("cluster", "backup", "--to", run.directory / "backup")
    run.use(
        run.stack.enter_context(
            LocalBus(options=["--restore-from", run.directory / "backup", "--archive", run.directory / "new"])
        )
    )
    run.work()
    if run.queue_kind == "exclusive":
        run.wait_until(lambda: run.bus.job_at(*unknown).status().state == "done")
        assert b"EFFECT_UNKNOWN" in run.read(run.results)[-1].payload


def topic_backup(run):
    run.create_queue()
    run.submit_all()
    run.arqon("topic", "backup", run.jobs, "--out", run.directory / "backup")
    run.use(run.clusters.other)
    run.is_copy = True
    run.arqon("topic", "restore", run.directory / "backup", "--refire")
    if run.queue_kind == "exclusive":
        run.admin.resume_queue(run.jobs)
    run.work()


def more_partitions(run):
    """The queue grows while its jobs are waiting."""
    run.create_queue()
    run.submit_all()
    run.arqon("topic", "alter", run.jobs, "--partitions", "2")
    run.work()


def export_and_apply(run):
    run.use(run.stack.enter_context(LocalBus()))
    run.create_queue()
    if "scheduled" in run.kinds:
        set_schedule(run)
    run.arqon("export", run.directory / "files")
    run.use(run.clusters.other)
    run.arqon("apply", "-f", run.directory / "files", "--yes")
    run.submit_all()
    run.work()


PATHS = {
    "policy": policy,
    "schemas": schemas,
    "Shield": shield,
    "console API": console,
    "Python operator": direct,
    "Python task": partial(direct, worker=workers.task),
    "arqon work": partial(direct, worker=workers.command),
    "HTTP shim": partial(direct, worker=workers.http_shim),
    "gRPC shim": partial(direct, worker=workers.grpc_shim),
    "Kafka producer": kafka_paths.producer,
    "share consumer": kafka_paths.share_consumer,
    "edge that copies": edge,
    "edge that maps": partial(edge, mapped=b'{"mapped":true}'),
    "retry": retry,
    "dead-letter retry": partial(retry, dead=True),
    "handover": pipelines.handover,
    "second group": second_group,
    "replay": replay,
    "pipeline replay": replayed.pipeline_replay,
    "evaluation set": replayed.evaluation_set,
    "canary": canary,
    "quota": quota,
    "only in the archive": archive,
    "cluster restore": cluster_restore,
    "topic backup": topic_backup,
    "export and apply": export_and_apply,
    "more partitions": more_partitions,
}


class Clusters(ExitStack):
    """The clusters that the paths share."""

    def start(self, directory):
        self.main, self.other, self.limited = (self.enter_context(LocalBus()) for _ in range(3))
        self.limited.run("quota", "set", "--publish-events", "20", "--running-jobs", "3", "--stored-bytes", "1GB")
        self.main.run("up", "--prepare", "--nodes", "1", "--data", directory / "data")
        with (directory / "data/node-1.toml").open("a") as config:
            config.write('\n[archive]\nurl = "../archive"\nbackup_interval_ms = 1000\nlocal_retention_ms = 1\n')
        self.archived = self.enter_context(LocalBus(directory / "data"))
        self.archive = directory / "archive"
        # With this quota, the active segments leave the disk too.
        self.archived.run("quota", "set", "--stored-bytes", "1GB")
