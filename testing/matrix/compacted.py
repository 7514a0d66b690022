"""Each path takes a compacted topic through one feature, and checks the value of every key at the end."""

import json
import os
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from functools import partial
from itertools import islice
from pathlib import Path
from threading import Event

import paths
import pytest
import workers
from arqonbus import BusError
from arqonbus.testing import LocalBus

POLICY = Path(__file__).parents[2] / "staging/bus/policies/helios-limits.tar.gz"
# `None` is a tombstone. A pass leaves gaps at the start and in the middle.
WRITES = [("a", b"1"), ("b", b"2"), ("c", b"3"), ("a", b"4"), ("c", None), ("d", b"5")]
KEPT = {offset: WRITES[offset] for offset in (1, 3, 4, 5)}


def create(run, topic=None, delay=None):
    run.admin.create_topic(topic or run.name, compact=True, compaction_delay=delay)


def write(run, writes):
    for key, payload in writes:
        run.bus.publish(run.name, payload or b"", key=key, tombstone=payload is None)


def compact(run):
    run.arqon("topic", "compact", run.name, "--yes")


def by_offset(events):
    return {event.offset: (event.key.decode(), None if event.is_tombstone else event.payload) for event in events}


def fill(run):
    write(run, WRITES)
    compact(run)
    assert by_offset(run.read(run.name)) == KEPT


def direct(run, delay=None):
    create(run, delay=delay)
    fill(run)


def shield(run):
    run.use(run.cluster, run.cluster.info["shield"])
    direct(run)


def group(run):
    """The second member starts from a commit inside a gap."""
    direct(run)
    events = []
    for count in 1, len(KEPT) - 1:
        with run.bus.consume(run.name, group=run.name, commit_interval=None) as member:
            events += islice(member, count)
            member.commit()
    assert list(by_offset(events).items()) == list(KEPT.items())


def add_edge(run, **fields):
    run.apply_circuit([{"name": "edge", "from": run.name, "to": f"{run.name}.to", "start": "earliest"} | fields])


def expect_outputs(run, suffix, expected):
    topic = f"{run.name}.{suffix}"
    run.wait_until(lambda: run.admin.offset_at(topic, 0, "latest") >= len(expected))
    assert list(by_offset(run.read(topic)).values()) == expected


def circuit_source(run):
    """The edge gets the survivors, and then every update, because no pass overtakes it."""
    direct(run)
    run.admin.create_topic(f"{run.name}.to", partitions=1)
    add_edge(run, when="!event.tombstone")
    run.arqon("circuit", "pause", run.name)
    write(run, WRITES)
    with pytest.raises(BusError, match="held back"):
        compact(run)
    run.arqon("circuit", "resume", run.name)
    expect_outputs(run, "to", [it for it in [*KEPT.values(), *WRITES] if it[1]])


def circuit_target(run):
    run.admin.create_topic(run.name, partitions=1)
    create(run, f"{run.name}.to")
    add_edge(run, when="data > 2", map="data == 4 ? null : data * 2")
    write(run, [("", b"9"), *WRITES])
    expect_outputs(run, "to", [("c", b"6"), ("a", None), ("c", None), ("d", b"10")])
    expect_outputs(run, "failed", [("", b"9")])


def policy(run):
    run.arqon("overseer", "add", POLICY, "--input", "payload")
    run.arqon("overseer", "bind", "helios-limits", run.name)
    direct(run)
    with pytest.raises(BusError, match="steps"):
        write(run, [("a", b'{"steps":1000000}')])


def quota(run):
    run.use(run.clusters.limited)
    direct(run)


def export_and_apply(run):
    run.use(run.clusters.limited)
    create(run, delay=7_200)
    run.arqon("export", run.directory / "files")
    [file] = (run.directory / "files").rglob(f"{run.name}.*")
    run.use(run.clusters.other)
    run.arqon("apply", "-f", file, "--yes")
    assert run.admin.describe_topic(run.name).compaction_delay == 7_200
    fill(run)


def wait_for_backup(run):
    now_ms = time.time() * 1_000
    run.wait_until(
        lambda: (json.loads(run.arqon("archive", "status", "--json"))["backup"] or {}).get("time_ms", 0) > now_ms
    )


def archive(run):
    """The cluster's local retention does not take the topic off the disk."""
    run.use(run.clusters.archived)
    direct(run, delay=1)
    wait_for_backup(run)
    topics = json.loads(run.arqon("archive", "status", "--json"))["topics"]
    assert by_offset(run.read(run.name)) == KEPT
    [status] = [it for it in topics if it["topic"] == run.name]
    assert status["archived_bytes"] > 0 and status["remote_events"] == 0, status


@contextmanager
def passes(run, history):
    """Writes and compacts in the background."""

    def repeat():
        while not done.is_set():
            writes = [(key, os.urandom(8)) for key in ("a", f"once-{len(history)}", "a")]
            history.extend(writes)
            write(run, writes)
            compact(run)

    done = Event()
    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(repeat)
        try:
            run.wait_until(lambda: len(history) > 2 * len(WRITES) or writer.done())
            yield
        finally:
            done.set()
            writer.result()


def restore(run, continuous):
    run.use(run.clusters.archived if continuous else run.clusters.other)
    direct(run, delay=1)
    history, backup = list(WRITES), run.clusters.archive if continuous else run.directory / "backup"
    with passes(run, history):
        acknowledged = run.admin.offset_at(run.name, 0, "latest")
        wait_for_backup(run) if continuous else run.arqon("cluster", "backup", "--to", backup)
        restored = run.stack.enter_context(
            LocalBus(options=["--restore-from", backup, "--archive", run.directory / "new"])
        )
    run.use(restored)
    end, events = run.admin.offset_at(run.name, 0, "latest"), by_offset(run.read(run.name))
    assert end >= acknowledged and events.items() <= set(enumerate(history))
    assert dict(events.values()) == dict(history[:end])
    write(run, [("a", b"")])
    compact(run)
    assert sorted(by_offset(run.read(run.name)).values()) == sorted(dict(history[:end], a=b"").items())


def topic_backup(run):
    create(run)
    run.arqon("topic", "backup", run.name, "--out", run.directory / "backup")


def failed_events(run):
    for suffix in "", ".to", ".failed":
        create(run, run.name + suffix)
    add_edge(run)


def policy_records(run):
    run.use(run.clusters.limited)
    create(run, "overseer.quarantine")
    run.arqon("overseer", "add", paths.POLICY)
    run.arqon("overseer", "bind", "mask", run.name)


def replay_manifests(run):
    create(run, f"{run.name}.replays")
    run.create_queue()
    workers.operator(run, replays="only")
    run.bus.submit(run.jobs, {})
    run.arqon("replay", "start", "--source", run.jobs, "--operator", f"{run.name}@1")


def key_from_payload(run):
    for suffix in "", ".to":
        create(run, run.name + suffix)
    add_edge(run, key="data.id")


def trim(run):
    create(run)
    run.arqon("topic", "trim", run.name, "--before-time", "1s", "--yes")


PATHS = {
    "continuous backup": partial(restore, continuous=True),
    "cluster backup": partial(restore, continuous=False),
    "policy": policy,
    "Shield": shield,
    "consumer group": group,
    "circuit source": circuit_source,
    "circuit target": circuit_target,
    "quota": quota,
    "export and apply": export_and_apply,
    "archive": archive,
    "topic backup": topic_backup,
    "key from the payload": key_from_payload,
    "trim": trim,
    "failed events": failed_events,
    "policy records": policy_records,
    "replay manifests": replay_manifests,
}

# The explanations for the manual.
REFUSED = {
    "topic backup": "A topic backup needs consecutive offsets. Use `arqon cluster backup`.",
    "key from the payload": "An edge between compacted topics would lose deletions, unless it tests for tombstones.",
    "trim": "It would delete current values, so the topic must have a retention limit.",
    "failed events": "`CIRCUIT.failed` must keep every event, with or without a key, so the circuit is not applied.",
    "policy records": "`overseer.verdicts` and `overseer.quarantine` must keep every event, so the policy is not bound.",
    "replay manifests": "`QUEUE.replays` must keep every manifest, so the replay does not start.",
}
