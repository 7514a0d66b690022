"""Python has every job option and every topic and queue setting that `proto/` defines."""

import asyncio
import dataclasses
import json
import re
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest

from arqonbus import AsyncBusClient, BusClient, BusError, LocalBus
from arqonbus.client.queues import QueueChange
from arqonbus.values.event import JobOptions, millis

PROTO = Path(__file__).parents[3] / "proto"
DIRECT = [option for option in json.loads((PROTO / "job-options.json").read_text()) if option["direct"]]
LATER = datetime.now(UTC) + timedelta(days=1)

# By header: the keyword argument, a value, and a pattern for the header's text.
JOB_OPTIONS: dict[str, tuple[str, Any, str]] = {
    "arqonbus-delay-ms": ("delay", 600, "600000"),
    "arqonbus-due-ms": ("at", LATER, str(millis(LATER))),
    "arqonbus-ttl-ms": ("ttl", 600, "600000"),
    "arqonbus-expires-ms": ("expires", LATER, str(millis(LATER))),
    "arqonbus-priority": ("priority", 3, "3"),
    "arqonbus-job-id": ("job_id", "once", "once.*"),
    "arqonbus-in-order": ("in_order", True, "key"),
    "arqonbus-needs": ("needs", ["gpu"], "gpu"),
    "arqonbus-fairness-key": ("fairness_key", "team", "team"),
}
# The token gives the tenant, and the name the class. `put_artifact` creates a queue's artifacts topic.
# Only Kafka clients use the Kafka settings.
DERIVED_SETTINGS = {"tenant", "name", "class", "artifacts_of", "kafka_settings"}


def fields_of(message: str) -> set[str]:
    text = "".join(file.read_text() for file in PROTO.glob("proto/**/*.proto"))
    [body] = re.findall(rf"^message {message} \{{(.*?)^\}}", text, re.MULTILINE | re.DOTALL)
    return set(re.findall(r"(\w+) = \d+", re.sub("//.*", "", body)))


@pytest.fixture(params=["sync", "aio"])
def call(request: pytest.FixtureRequest, local_bus: LocalBus, bus: BusClient) -> Any:
    """Calls a method of either client by name."""

    async def call_async(method: str, *arguments: Any, **options: Any) -> Any:
        async with await AsyncBusClient.connect(local_bus.url, token=local_bus.token) as client:
            return await getattr(client, method)(*arguments, **options)

    if request.param == "aio":
        return lambda *arguments, **options: asyncio.run(call_async(*arguments, **options))
    return lambda method, *arguments, **options: getattr(bus, method)(*arguments, **options)


@pytest.mark.parametrize("method", ["submit", "publish", "send", "map", "submit_join"])
def test_every_way_of_submitting_sets_every_job_option(bus: BusClient, jobs: str, call: Any, method: str) -> None:
    fixed = {"then": bus.create_topic(f"then-{jobs}").name} if method == "submit_join" else {}
    # Where there are many jobs, their ids are derived from one name.
    id_keyword = {"map": "name", "submit_join": "join_id"}.get(method)
    with bus.consume(jobs) as stored:
        for option in DIRECT:
            keyword, value, pattern = JOB_OPTIONS[option["header"]]
            assert keyword in JobOptions.__annotations__
            given = {id_keyword if keyword == "job_id" and id_keyword else keyword: value}
            call(method, jobs, [{}] if id_keyword else {}, key="k", **fixed, **given)
            job = stored.next(timeout=30)
            assert job is not None and re.fullmatch(pattern, job.headers[option["header"]]), option


def test_a_schedule_sets_or_refuses_every_job_option(bus: BusClient, jobs: str, call: Any) -> None:
    name, allowed, headers = jobs.removesuffix(".jobs"), {}, {}
    for option in DIRECT:
        keyword, value, pattern = JOB_OPTIONS[option["header"]]
        if option["in_schedules"]:
            allowed[keyword], headers[option["header"]] = value, pattern
        else:
            with pytest.raises(BusError, match=option["header"]):
                call("set_schedule", name, jobs, cron="@daily", **{keyword: value})
    call("set_schedule", name, jobs, cron="* * * * * *", **allowed)
    with bus.consume(jobs) as stored:
        job = stored.next(timeout=30)
    bus.delete_schedule(name)
    assert job is not None and all(re.fullmatch(pattern, job.headers[header]) for header, pattern in headers.items())


def test_every_queue_setting_can_be_set_and_read(jobs: str, call: Any) -> None:
    limits = {"concurrency": 4, "rate": "10/s", "key_concurrency": 2, "key_rate": "5/m"}
    change = limits | {"fair": True, "large_payloads": True, "require_silence": False, "require_idempotence": False}
    change["job_ids"] = 300_000
    assert fields_of("QueueSettings") == change.keys() == QueueChange.__annotations__.keys()
    call("configure_queue", jobs, **change)
    assert dataclasses.asdict(call("queue_settings", jobs)) == change
    rig = call("create_topic", f"rig-{jobs}", exclusive=True).name
    for name in "require_silence", "require_idempotence":
        assert getattr(call("queue_settings", rig), name)
        call("configure_queue", rig, **{name: False})
        assert not getattr(call("queue_settings", rig), name)


def test_every_topic_setting_can_be_set(local_bus: LocalBus, jobs: str, call: Any) -> None:
    name, results = f"all-{jobs}", jobs.replace(".jobs", ".features")
    # By field of TopicConfig: the keyword argument, a value, and the stored value.
    settings = {
        "partitions": ("partitions", 1, 1),
        "replication": ("replication", 1, 1),
        "retention_ms": ("retention", 7_200, 7_200_000),
        "retention_bytes": ("retention_size", 1 << 31, 1 << 31),
        "local_retention_ms": ("local_retention", 3_600, 3_600_000),
        "local_retention_bytes": ("local_retention_size", 1 << 30, 1 << 30),
        "attempts_max": ("attempts_max", 2, 2),
        "results_topic": ("results", results, results),
        "exclusive": ("exclusive", True, True),
        "compression": ("compression", "zstd", "zstd"),
        "partitioner": ("partitioner", "xxh3", "xxh3"),
    }
    of_events = {"keep_key_order", "compaction", "message_size_max"}
    # `App.question` sets the answer's schema.
    assert fields_of("TopicConfig") - DERIVED_SETTINGS == settings.keys() | of_events | {"answer_schema"}
    assert call("create_topic", name.replace(".jobs", ".large"), max_message_size=2 << 20).max_message_size == 2 << 20
    times = {"compaction_delay": 60, "compaction_lag": 2, "tombstone_retention": 3}
    table = call("create_topic", name.replace(".jobs", ".table"), compact=True, **times)
    assert table.compact and {keyword: getattr(table, keyword) for keyword in times} == times
    assert json.loads(local_bus.run("topic", "describe", table.name, "--json"))["retention_ms"] == 0
    events = call("create_topic", name.replace(".jobs", ".events"), keep_key_order=True).name
    assert json.loads(local_bus.run("topic", "describe", events, "--json"))["keep_key_order"]
    topic = call("create_topic", name, **{keyword: value for keyword, value, _ in settings.values()})
    shown = json.loads(local_bus.run("topic", "describe", name, "--json")) | {"partitions": topic.partition_count}
    assert {field: shown[field] for field in settings} == {field: stored for field, (*_, stored) in settings.items()}
