"""The responses to single requests, at the edges of what is valid."""

import time

import pytest
from protocol import APPEND, DELETE, EARLIEST, HIGHEST_TIME, batch_of, error_in

pytestmark = [pytest.mark.full, pytest.mark.reference]

NOW = int(time.time() * 1000)
RECORD = (NOW, b"k", b"v", [])
# Values of every topic setting, valid or not.
VALUES = {
    "cleanup.policy": ["delete", "compact", "delete,compact", "compact, delete", "", "keep"],
    "compression.type": ["uncompressed", "gzip", "snappy", "lz4", "zstd", "none"],
    "compression.gzip.level": ["9", "10"],
    "compression.lz4.level": ["17", "18"],
    "compression.zstd.level": ["-5", "23"],
    "delete.retention.ms": ["0", "100", "-1"],
    "errors.deadletterqueue.group.enable": ["true"],
    "file.delete.delay.ms": ["0", "-1"],
    "flush.messages": ["1", "0"],
    "flush.ms": ["1000", "often"],
    "follower.replication.throttled.replicas": ["*"],
    "index.interval.bytes": ["1024", "4294967296"],
    "leader.replication.throttled.replicas": ["0:1"],
    "local.retention.bytes": ["1000000", "-1", "-3"],
    "local.retention.ms": ["3600000", "-1", "-3"],
    "max.compaction.lag.ms": ["1", "1500", "0"],
    "max.decompressed.message.bytes": ["1000000"],
    "max.message.bytes": ["0", "1048576", "2147483647", "-1"],
    "message.timestamp.after.max.ms": ["0", "9223372036854775807", "-1"],
    "message.timestamp.before.max.ms": ["86400000"],
    "message.timestamp.type": ["LogAppendTime", "Now", "createtime"],
    "min.cleanable.dirty.ratio": ["0.01", "1", "2"],
    "min.compaction.lag.ms": ["60000", "-1"],
    "min.insync.replicas": ["2", "0"],
    "preallocate": ["true", "yes"],
    "remote.copy.lag.bytes": ["1000"],
    "remote.copy.lag.ms": ["1000"],
    "remote.log.copy.disable": ["true"],
    "remote.log.delete.on.disable": ["true"],
    "remote.storage.enable": ["true"],
    "retention.bytes": ["0", "1", "1073741824"],
    "retention.ms": ["-1", "0", "1", "9223372036854775807", "-2"],
    "segment.bytes": ["1048576", "1000"],
    "segment.index.bytes": ["1048576"],
    "segment.jitter.ms": ["1000"],
    "segment.ms": ["1", "0"],
    "unclean.leader.election.enable": ["true"],
}


def default_settings(side, topic):
    side.prepare(topic)
    defaults = side.settings(topic, with_defaults=True)
    yield "are all tested", all(name in VALUES or name.startswith("arqonbus.") for name in defaults)
    for name in VALUES:
        yield name, defaults.get(name)
    copied = {name: value for name, value in defaults.items() if name in VALUES}
    yield "can be copied", side.create(f"{topic}-copy", settings=copied) or side.settings(f"{topic}-copy") == copied


def each_setting(side, topic):
    side.prepare(topic)
    for name, values in VALUES.items():
        for number, value in enumerate(values):
            if name == "cleanup.policy":
                error = side.create(changed := f"{topic}-{number}", settings={name: value})
            else:
                error = side.alter(changed := topic, name, value)
            yield f"{name}={value}", error or side.settings(changed).get(name)
        yield f"delete {name}", side.alter(topic, name, None, DELETE) or side.settings(topic)
    lags = {"min.compaction.lag.ms": "9000", "max.compaction.lag.ms": "2000"}
    yield "conflicting lags without compaction", side.create(f"{topic}-lags", settings=lags)
    yield "removed in Kafka 4", side.alter(topic, "message.format.version", "3.0-IV1")
    yield "delete an unknown one", side.alter(topic, "no.such.setting", None, DELETE)
    yield "append to a number", side.alter(topic, "retention.ms", "1", APPEND)
    yield "add compaction", side.alter(topic, "cleanup.policy", "compact", APPEND)


def topics(side, topic):
    for name in (
        "a..b",
        ".a",
        "b.",
        "_c",
        "__d",
        "-",
        "UPPER",
        "system.logs",
        "e.jobs",
        "e.results",
        "..",
        "a b",
        "",
        "é",
    ):
        yield f"name {name}", side.create(name)
    for length in 249, 250:
        yield f"name of {length} characters", side.create("n" * length)
    yield "names that differ in . and _", side.create("f.g") or side.create("f_g")
    yield "no partitions", side.create(topic, partitions=0)
    yield "more replicas than brokers", side.create(topic, replicas=5)
    yield "three in-sync replicas", side.create("h", settings={"min.insync.replicas": "3"}, replicas=len(side.nodes))
    yield "delete a missing one", side.delete(topic)
    yield "grow a missing one", side.grow(topic, 2)
    yield "alter a missing one", side.alter(topic, "retention.ms", "1000")
    yield "describe a missing one", side.settings(topic)
    side.prepare(topic, partitions=2, settings={"cleanup.policy": "compact"})
    yield "create twice", side.create(topic)
    yield "shrink", side.grow(topic, 1)
    yield "grow a compacted one", side.produce(topic, batch_of([RECORD])) or side.grow(topic, 3)
    yield "trim a compacted one", side.trim(topic, 1)
    yield "no key in a compacted one", side.produce(topic, batch_of([(NOW, None, b"v", [])]))
    yield "empty key in a compacted one", side.produce(topic, batch_of([(NOW, b"", b"v", [])]))


def records(side, topic):
    def round_trip(records, **options):
        offset = side.produce(topic, batch_of(records, **options))
        return offset if isinstance(offset, str) else [it[1:] for it in side.fetch(topic, offset)] == records

    side.prepare(topic)
    headers = {
        "null header": ("h", None),
        "header without a name": ("", b"v"),
        "large binary header": ("h", b"\xff" * 900_000),
        "header that looks encoded": ("h", b"arqonbus:null"),
        "malformed traceparent": ("traceparent", b"\xff"),
        "reserved header": ("arqonbus-lease", b"v"),
    }
    for label, header in headers.items():
        yield label, round_trip([(NOW, None, None, [header])])
    for size in 65_535, 65_536:
        yield f"key of {size} bytes", round_trip([(NOW, b"k" * size, b"", [])])
    for timestamp in -1, 0:
        yield f"timestamp {timestamp}", round_trip([(timestamp, b"", b"v", [])])
    yield "timestamp of tomorrow", round_trip([RECORD, (NOW + 86_400_000, b"k", b"v", [])])
    yield "20000 records", round_trip([RECORD] * 20_000)
    yield "batch of 1.2 MB", round_trip([(NOW, None, bytes(600_000), [])] * 2)
    yield "value of 2 MB, compressed", round_trip([(NOW, None, bytes(2_000_000), [])], gzip=True)
    yield "batch of 6 MB, compressed", round_trip([(NOW, None, bytes(600_000), [])] * 10, gzip=True)
    yield "wrong checksum", side.produce(topic, batch_of([RECORD])[:-2] + b"w\0")
    yield "two batches", side.produce(topic, batch_of([RECORD]) * 2)
    yield "acks=2", side.produce(topic, batch_of([RECORD]), acks=2)
    for limit, delay in ("after", 86_400_000), ("before", -86_400_000):
        side.alter(topic, f"message.timestamp.{limit}.max.ms", "43200000")
        yield f"limit of the time {limit}", [round_trip([(it, b"k", b"v", [])]) for it in (NOW + delay, NOW, -1)]


def large_request(side, topic):
    """As in a burst of Sarama's."""
    side.prepare(topic, partitions=27)
    batch = batch_of([(NOW, None, bytes(1_000_000), [])])
    data = {"name": topic, "partition_data": [{"index": index, "records": batch} for index in range(27)]}
    [response] = side.call(1, "Produce", 7, acks=1, timeout_ms=60_000, topic_data=data).responses
    stored = {it.index for it in response.partition_responses if not it.error_code}
    yield "the leader stores each batch", stored == {index for index, node in side.leaders(topic).items() if node == 1}


def sequences(side, topic):
    def send(epoch, sequence, record=RECORD, count=1):
        end = side.end(topic)
        offset = side.produce(topic, batch_of([record] * count, (producer, epoch, sequence)))
        return offset if isinstance(offset, str) else "stored" if offset == end else f"duplicate of {offset}"

    def send_once(sequence):
        data = {"name": topic, "partition_data": {"index": 0, "records": batch_of([RECORD], (producer, 0, sequence))}}
        return error_in(side.call(side.leaders(topic)[0], "Produce", 9, acks=-1, timeout_ms=60_000, topic_data=data))

    side.prepare(topic)
    producer = side.new_producer()
    yield "in order", [send(0, sequence) for sequence in range(7)]
    yield "retry", send(0, 2)
    yield "retry with a new timestamp", send(0, 6, (NOW + 1, *RECORD[1:]))
    yield "retry with more records", send(0, 6, count=2)
    yield "retry of the sixth batch from the end", send(0, 1)
    yield "gap, at first", send_once(9)
    yield "gap", send(0, 9)
    yield "new epoch with a gap", send(1, 3)
    yield "new epoch", send(1, 0)
    yield "old epoch", send(0, 20)
    yield "retry from the old epoch", send(0, 0)
    side.trim(topic, 2)
    yield "retry of an old batch that is deleted", send(0, 1)
    producer = side.new_producer()
    yield "unknown producer", send(0, 2**31 - 1)
    yield "wrap around", send(0, 0)
    side.delete(topic)
    side.prepare(topic)
    yield "unknown producer in an empty log", send(0, 7)
    yield "a sequence before its first", send(0, 3)
    yield "retry with another value", send(0, 7, (NOW, b"k", b"other", []))
    producer = side.new_producer()
    yield "unknown producer, at first", send_once(5)


def offsets(side, topic):
    side.prepare(topic)
    yield "time in an empty log", side.look_up(topic, 0)
    for delays in [1, 9, 2], [3, 4, 5]:
        side.produce(topic, batch_of([(NOW + delay, b"k", b"v", []) for delay in delays]))
    [versions] = [it for it in side.call(1, "ApiVersions", 0).api_keys if it.api_key == 2]
    yield "highest timestamp", versions.max_version >= 7 and side.look_up(topic, HIGHEST_TIME, version=7)
    yield "fetch beyond the end", side.fetch(topic, 7)
    yield "fetch a negative offset", side.fetch(topic, -1)
    yield "trim inside a batch", side.trim(topic, 1)
    yield "trim a batch", side.trim(topic, 3)
    yield "time after a trim", side.look_up(topic, NOW + 4)
    yield "trim beyond the end", side.trim(topic, 7)
    yield "log start", side.look_up(topic, EARLIEST)
    yield "trim all", side.trim(topic, -1)
    for size in 4096, 4097:
        yield f"commit {size} bytes of metadata", side.commit(topic, topic, 1, text="m" * size)
    yield "commit beyond the end", side.commit(topic, topic, 99) or side.committed(topic, topic)
    yield "commit -1", side.commit(topic, topic, -1) or side.committed(topic, topic)
    yield "delete a group without offsets", side.delete_offset(topic, topic) or side.delete_group(topic)
    for group in "with space/é:*", "g" * 255, "g" * 1000:
        yield f"group name of {len(group)} characters", side.commit(group, topic, 1)


def group_members(side, topic):
    subscription = b"\0\0\0\0\0\1" + len(topic).to_bytes(2) + topic.encode() + b"\xff" * 4

    def call(api, version, **fields):
        return side.at_coordinator(topic, api, version, group_id=topic, **fields)

    def join(assignor="range", **fields):
        defaults = {"session_timeout_ms": 90_000, "rebalance_timeout_ms": 90_000, "protocol_type": "consumer"}
        return call("JoinGroup", 7, protocols={"name": assignor, "metadata": subscription}, **defaults | fields)

    def attempts(member, generation):
        fields = {"member_id": member, "group_instance_id": "a"}
        errors = [error_in(call(api, 4, generation_id=generation, **fields)) for api in ("SyncGroup", "Heartbeat")]
        return [*errors, side.commit(topic, topic, 1, generation_id_or_member_epoch=generation, **fields)]

    side.prepare(topic)
    yield "describe a missing group", side.group(topic)
    yield "delete a missing group", side.delete_group(topic)
    for timeout_ms in 100, 3_600_000:
        yield f"session of {timeout_ms} ms", error_in(join(session_timeout_ms=timeout_ms))
    yield "join with an unknown id", error_in(join(member_id="unknown"))
    first = join(group_instance_id="a")
    yield "the first member leads", first.leader == first.member_id and not first.error_code
    yield "a member", attempts(first.member_id, first.generation_id)
    yield "describe", side.group(topic)
    yield "wrong generation", attempts(first.member_id, first.generation_id + 1)
    yield "another assignor", error_in(join("sticky", group_instance_id="b"))
    yield "commit from outside", side.commit(topic, topic, 0)
    yield "delete an offset in use", side.delete_offset(topic, topic)
    yield "delete a group in use", side.delete_group(topic)
    second = join(group_instance_id="a")
    yield "a restart keeps the generation", second.generation_id == first.generation_id
    yield "the replaced member", attempts(first.member_id, first.generation_id)
    for instance in "b", "a":
        yield f"remove {instance}", error_in(call("LeaveGroup", 4, members={"group_instance_id": instance}))
    yield "the removed member", attempts(second.member_id, second.generation_id)
    yield "describe an empty group", side.group(topic)
    yield "delete its last offset", side.delete_offset(topic, topic)
    yield "delete it", side.delete_group(topic)


@pytest.mark.parametrize(
    "scenario", [default_settings, each_setting, topics, records, large_request, sequences, offsets, group_members]
)
def test_scenario(compare, scenario):
    compare(scenario)
