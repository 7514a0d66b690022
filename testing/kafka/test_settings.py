"""Topic settings: what reads back, what native tools do to it, and what MirrorMaker's requests do."""

import json
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest
from clients import alter, refused, result
from cluster import TIMEOUT, wait_until
from confluent_kafka.admin import ConfigResource, ConfigSource

POLICY, RETENTION = "cleanup.policy", "retention.ms"
WEEK, FOREVER = 604_800_000, 36_500 * 86_400_000
USUAL = {
    RETENTION: str(WEEK),
    "max.message.bytes": "1048576",
    "message.timestamp.type": "LogAppendTime",
    "compression.type": "snappy",
    "delete.retention.ms": "0",
    "remote.storage.enable": "false",
    "min.cleanable.dirty.ratio": "0.10",
    "leader.replication.throttled.replicas": "",
    "message.format.version": "2.8-IV1",
}
# MirrorMaker deletes every default of its source.
SYNC = dict.fromkeys([POLICY, RETENTION, "vendor.setting"], ("DELETE", None))


def entries(kafka, topic):
    def describe():
        [future] = kafka.admin.describe_configs([ConfigResource("topic", topic)]).values()
        return not future.exception(TIMEOUT) and future.result()

    return wait_until(describe, f"the settings of {topic}").values()


def set_on(kafka, topic):
    return {it.name: it.value for it in entries(kafka, topic) if it.source == ConfigSource.DYNAMIC_TOPIC_CONFIG.value}


def native(brokers, topic):
    return json.loads(brokers.run("topic", "describe", topic, "--json"))


@pytest.fixture
def mirror(brokers, connect):
    return connect(brokers, client_id="a->b|MirrorSourceConnector|replication-target-admin")


@pytest.mark.filterwarnings("ignore:alter_configs has been deprecated")
def test_settings_read_back_as_set_until_they_are_changed(kafka, brokers, name):
    kafka.create(name, config=USUAL)
    assert set_on(kafka, name) == USUAL
    brokers.run("topic", "alter", name, "--retention", "1h", "--compression", "lz4")
    assert set_on(kafka, name) == USUAL | {RETENTION: "3600000", "compression.type": "lz4"}
    shown = brokers.run("topic", "describe", name)
    assert "delete.retention.ms=0 (no effect)\n" in shown and "retention.ms=3600000\n" in shown

    result(kafka.admin.alter_configs([ConfigResource("topic", name, set_config={"flush.ms": "1"})]))
    assert native(brokers, name)["kafka_settings"] == {"flush.ms": {"value": "1", "has_effect": False}}
    alter(kafka, name, SYNC | {"flush.ms": ("DELETE", None)})
    assert set_on(kafka, name) == {}


def test_concurrent_changes_are_all_kept(kafka, brokers, connect, name):
    changes = {"flush.ms": "1", "segment.ms": "2", "min.compaction.lag.ms": "3", "delete.retention.ms": "4"}
    kafka.create(name, config={POLICY: "compact"})
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda key: alter(connect(brokers), name, {key: changes[key]}), changes))
    assert set_on(kafka, name) == changes | {POLICY: "compact"}


def test_settings_survive_apply_export_and_a_backup(own_brokers, connect, tmp_path):
    brokers = own_brokers(node_count=1)
    kafka = connect(brokers)
    topics = {"plain": USUAL, "table": USUAL | {POLICY: "compact", "min.insync.replicas": "2"}}
    for topic, settings in topics.items():
        kafka.create(topic, config=settings)
    kafka.write("plain", b"a")
    brokers.run("topic", "backup", "plain", "--out", tmp_path / "backup")
    brokers.run("export", tmp_path / "files")
    for topic in topics:
        result(kafka.admin.delete_topics([topic]))
    brokers.run("apply", "-f", tmp_path / "files", "--yes")
    assert {topic: set_on(kafka, topic) for topic in topics} == topics
    brokers.run("topic", "restore", tmp_path / "backup", "--as", "copy")
    assert set_on(kafka, "copy") == USUAL

    def apply(spec):
        file = tmp_path / "plain.yaml"
        file.write_text(f"apiVersion: arqonbus/v1\nkind: Topic\nmetadata: {{name: plain}}\nspec: {{{spec}}}\n")
        command = [brokers.program, "apply", "-f", file, "--yes"]
        return subprocess.run(
            command, env=brokers.environment, capture_output=True, text=True, timeout=TIMEOUT, check=False
        )

    apply("retention: 14d").check_returncode()
    assert set_on(kafka, "plain") == USUAL | {RETENTION: str(2 * WEEK)}
    assert "contradicts" in apply("retention: 14d, kafka: {retention.ms: -1}").stderr
    apply("retention: 7d, kafka: {flush.ms: 1}").check_returncode()
    assert set_on(kafka, "plain") == {"flush.ms": "1", "max.message.bytes": "1048576"}


@pytest.mark.parametrize("settings", [{POLICY: "compact"}, {POLICY: "compact,delete"}, {POLICY: ""}, {RETENTION: "-1"}])
def test_a_producer_cannot_create_a_refused_topic_with_the_default_retention(kafka, name, settings):
    with refused("INVALID_CONFIG"):
        kafka.create(name, config=settings | {"vendor.setting": "1"})
    assert kafka.producer().list_topics(name, TIMEOUT).topics[name].error.name() == "UNKNOWN_TOPIC_OR_PART"
    kafka.create(name, config=settings)
    alter(kafka, name, SYNC | settings)
    assert set_on(kafka, name) == settings


def test_a_sync_keeps_records_as_long_as_the_defaults_of_its_source_may(mirror, brokers, topic):
    for sync, retention_ms in [
        ({POLICY: SYNC[POLICY]}, FOREVER),
        (SYNC, WEEK),
        ({RETENTION: "1000"}, 1000),
        ({RETENTION: SYNC[RETENTION]}, FOREVER),
    ]:
        alter(mirror, topic, sync)
        assert native(brokers, topic)["retention_ms"] == retention_ms, sync


@pytest.mark.parametrize(
    ("before", "source", "raised"),
    [
        ({"retention.bytes": "1000000"}, {POLICY: "compact"}, {RETENTION: "-1", "retention.bytes": "-1"}),
        ({}, {POLICY: "compact,delete", RETENTION: str(2 * WEEK)}, {RETENTION: str(2 * WEEK)}),
        ({POLICY: "compact,delete"}, {POLICY: "compact", "vendor.setting": "1"}, {RETENTION: "-1"}),
        ({POLICY: "compact"}, {}, {f"{end}.compaction.lag.ms": str(2**63 - 1) for end in ("min", "max")}),
    ],
)
def test_a_refused_sync_still_keeps_what_the_source_keeps(kafka, mirror, name, before, source, raised):
    kafka.create(name, config=before)
    with refused("INVALID_CONFIG"):
        alter(kafka, name, SYNC | source)
    assert set_on(kafka, name) == before
    with refused("INVALID_CONFIG", "raised"):
        alter(mirror, name, SYNC | source)
    assert set_on(kafka, name) == before | raised


def test_mirror_maker_skips_the_settings_of_a_queue_that_kafka_lacks(kafka, brokers, jobs):
    skipped = {it.name for it in entries(kafka, jobs) if it.is_read_only}
    assert skipped == {"arqonbus.attempts.max", "arqonbus.class", "arqonbus.partitioner"}
    alter(kafka, jobs, {"arqonbus.attempts.max": "9"})
    assert native(brokers, jobs)["attempts_max"] == 9
