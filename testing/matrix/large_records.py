"""Each path takes a topic with the largest possible record through one feature."""

import json
from functools import partial
from itertools import islice

import compacted
import paths
import pytest
import requests
import workers
from arqonbus import BusError
from arqonbus.testing import LocalBus

SIZE = 3 << 20


def document(size, **fields):
    padding = size - len(json.dumps(fields | {"padding": ""}))
    return json.dumps(fields | {"padding": "x" * padding}).encode()


LARGE = document(SIZE, id=1)
PAYLOADS = [b'{"id":0}', LARGE, b'{"id":2}']


def create(run, suffix="", size=SIZE, **options):
    run.admin.create_topic(run.name + suffix, max_message_size=size, **options)


def set_limit(run, size, suffix=""):
    run.arqon("topic", "alter", run.name + suffix, "--max-message-size", str(size))


def expect(run, suffix="", payloads=PAYLOADS):
    run.wait_until(lambda: run.admin.offset_at(run.name + suffix, 0, "latest") >= len(payloads))
    found = [event.payload for event in run.read(run.name + suffix)]
    assert found == payloads, [(len(payload), payload[:20]) for payload in found]


def fill(run):
    for index, payload in enumerate(PAYLOADS):
        run.bus.publish(run.name, payload, key=str(index))
    expect(run)


def direct(run, **options):
    create(run, **options)
    fill(run)


def changed_limit(run):
    """One producer sees the limit raised and lowered."""
    create(run, size=None)
    with pytest.raises(BusError, match="the limit is 1048576"):
        run.bus.publish(run.name, LARGE)
    set_limit(run, "100MB")
    fill(run)
    for setting, limit in ("100MB", SIZE), ("2MiB", 2 << 20), (0, 1 << 20), (100, 100):
        set_limit(run, setting)
        with pytest.raises(BusError, match=f"the limit is {limit}"):
            run.bus.publish(run.name, bytes(limit + 1))
    expect(run)


def shield(run):
    run.use(run.cluster, run.cluster.info["shield"])
    direct(run)


def command_line(run):
    run.arqon("topic", "create", run.name, "--max-message-size", "3MiB")
    (run.directory / "lines").write_bytes(b"\n".join(PAYLOADS))
    run.arqon("publish", run.name, "--file", run.directory / "lines")
    assert LARGE.decode() in run.arqon("consume", run.name, "--from", "earliest", "--limit", "3")


def console(run):
    create(run)
    url = f"{run.cluster.info['console_url'].rstrip('/')}/api/v1/topics/{run.name}/events"
    with requests.Session() as session:
        session.trust_env = False
        session.headers["authorization"] = f"Bearer {run.cluster.token}"
        session.post(url, data=LARGE).raise_for_status()
        session.get(url).raise_for_status()
        assert session.get(f"{url}/0/0/payload").content == LARGE


def group(run):
    direct(run)
    with run.bus.consume(run.name, group=run.name) as member:
        assert [event.payload for event in islice(member, len(PAYLOADS))] == PAYLOADS


def policy(run):
    """It redacts one event, and quarantines another in a topic without the setting."""
    create(run)
    run.arqon("overseer", "add", paths.POLICY.with_name("prompts.wasm"))
    run.arqon("overseer", "bind", "prompts", run.name)
    run.bus.publish(run.name, document(SIZE, prompt="1234 1234 1234 1234"))
    [event] = run.read(run.name)
    assert event.json()["prompt"] == "[card]" and len(event.payload) > SIZE - 100
    with pytest.raises(BusError, match="no prompt"):
        run.bus.publish(run.name, LARGE)
    assert LARGE in [event.payload for event in run.read("overseer.quarantine")]


def schemas(run):
    create(run)
    (run.directory / "schema.json").write_text('{"type": "object", "required": ["id"]}')
    run.arqon("schema", "add", run.name, "matrix.large.v1", run.directory / "schema.json")
    with pytest.raises(BusError, match="required"):
        run.bus.publish(run.name, document(SIZE))
    fill(run)


def circuit(run):
    """A large event fails at an edge while its target's limit is too low."""

    def is_copied():
        return run.admin.offset_at(f"{run.name}.to", 0, "latest") > 2

    def publish_until_copied():
        outcome_count = run.admin.offset_at(f"{run.name}.failed", 0, "latest")
        run.bus.publish(run.name, LARGE)
        run.wait_until(lambda: is_copied() or run.admin.offset_at(f"{run.name}.failed", 0, "latest") > outcome_count)
        return is_copied()

    direct(run)
    create(run, ".to", size=None)
    compacted.add_edge(run, when="size(event.payload) > 0")
    expect(run, ".failed", [LARGE])
    assert "the limit is 1048576" in run.read(f"{run.name}.failed")[0].headers["arqonbus-failed-reason"]
    expect(run, ".to", PAYLOADS[::2])
    set_limit(run, SIZE, ".to")
    run.wait_until(publish_until_copied)
    expect(run, ".to", [*PAYLOADS[::2], LARGE])


def pipeline_replay(run):
    """The event passes an edge that copies it, and one that maps it to a job."""
    direct(run)
    create(run, ".to")
    run.create_queue()
    edges = [
        {"name": "copy", "from": run.name, "to": f"{run.name}.to", "start": "earliest"},
        {"name": "map", "from": f"{run.name}.to", "to": run.jobs, "map": "{'id': data.id}", "start": "earliest"},
        {"name": "work", "from": run.jobs, "to": run.results, "operator": run.name},
    ]
    run.apply_circuit(edges)
    workers.operator(run)
    run.wait_until(lambda: run.admin.offset_at(run.results, 0, "latest") == len(PAYLOADS))
    workers.operator(run, version="2", replays="only")
    run.arqon("replay", "start", "--circuit", run.name, "--name", run.name, f"--operator={run.name}@2")
    summary = json.loads(run.arqon("replay", "diff", run.name, "--json"))["summary"]
    assert summary["counts"]["equal"] == len(PAYLOADS), summary


def compaction(run):
    direct(run, compact=True)
    set_limit(run, 0)
    run.bus.publish(run.name, b"new", key="0")
    compacted.compact(run)
    expect(run, payloads=[*PAYLOADS[1:], b"new"])


def quota(run):
    """The record is larger than a second's allowance."""
    run.use(run.stack.enter_context(LocalBus()))
    run.arqon("quota", "set", "--publish-bytes", "1MiB")
    direct(run)


def archive(run):
    def is_remote():
        topics = json.loads(run.arqon("archive", "status", "--json"))["topics"]
        return [it["remote_events"] for it in topics if it["topic"] == run.name] == [len(PAYLOADS)]

    run.use(run.clusters.archived)
    direct(run)
    run.wait_until(is_remote)
    expect(run)


def cluster_backup(run):
    run.use(run.stack.enter_context(LocalBus()))
    direct(run)
    run.arqon("cluster", "backup", "--to", run.directory / "backup")
    options = ["--restore-from", run.directory / "backup", "--archive", run.directory / "new"]
    run.use(run.stack.enter_context(LocalBus(options=options)))
    run.bus.publish(run.name, LARGE)
    expect(run, payloads=[*PAYLOADS, LARGE])


def topic_backup(run, suffix=".copy"):
    """The limit was lowered before the backup."""
    direct(run)
    set_limit(run, 100)
    run.arqon("topic", "backup", run.name, "--out", run.directory / "backup")
    run.arqon("topic", "restore", run.directory / "backup", "--as", run.name + suffix)
    expect(run, suffix)


def export_and_apply(run):
    run.use(run.clusters.limited)
    create(run)
    run.arqon("export", run.directory / "files")
    [file] = (run.directory / "files").rglob(f"{run.name}.*")
    run.use(run.clusters.other)
    create(run, size=100)
    run.arqon("apply", "-f", file, "--yes")
    fill(run)


def narrow_edge(run):
    create(run)
    create(run, ".to", size=None)
    compacted.add_edge(run)


PATHS = {
    "policy": policy,
    "archive": archive,
    "a changed limit": changed_limit,
    "Shield": shield,
    "CLI": command_line,
    "console API": console,
    "consumer group": group,
    "schemas": schemas,
    "circuit": circuit,
    "pipeline replay": pipeline_replay,
    "compaction": compaction,
    "quota": quota,
    "cluster backup": cluster_backup,
    "topic backup": topic_backup,
    "export and apply": export_and_apply,
    "queue": partial(create, suffix=".jobs"),
    "stream": partial(create, suffix=".streams"),
    "restore into a queue": partial(topic_backup, suffix=".jobs"),
    "edge to a lower limit": narrow_edge,
}

# The explanations for the manual.
REFUSED = {
    "queue": "Queues, results and dead letters have large payloads instead.",
    "stream": "Write more chunks instead.",
    "restore into a queue": "A queue takes no large records. Restore to an events topic.",
    "edge to a lower limit": "It would fail on every large event, so it needs a `map` or a `when`.",
}
