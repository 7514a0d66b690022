"""The migration guide's tool finds differences. Two tenants act as the two clusters."""

import math
import sys
from random import Random

import pytest
from brokers import ROOT
from clients import alter, receive, send
from cluster import wait_until

sys.path.append(str(ROOT / "examples/kafka/migration"))

import migrate
from alignment import Alignment, Different, Log, Policy, Record
from endpoint import Endpoint

PLAIN = Policy(compacts=False, deletes=True, expired_before_ms=-math.inf)
EXPIRED = PLAIN._replace(expired_before_ms=math.inf)
COMPACT = PLAIN._replace(compacts=True, deletes=False)
RECORD = {"key": "", "value": "", "timestamp": 1000, "headers": [("a", ""), ("b", "")]}


def log(text):
    """A word is a key and a version, or `-` for a tombstone. `_` is before the log start, and `.` is a gap."""
    words = text.split()
    records = [Record(at, 0, it[0], it.endswith("-"), it) for at, it in enumerate(words) if it not in "_."]
    return Log(words.count("_"), len(words), records)


@pytest.mark.parametrize(
    ("source", "target", "policy"),
    [
        ("a b c", "a b", PLAIN),
        ("a b c", "a c", PLAIN),
        ("a b c", "b a c", PLAIN),
        ("a b c", "a b b c", PLAIN),
        ("a b c", "x a b c", PLAIN),
        ("a b c", "_ b c", PLAIN),
        ("a b c", "b c", EXPIRED),
        ("a", "", EXPIRED),
        ("_ _ a b", "a b a b", PLAIN),
        ("a1 a2", ". a1", COMPACT),
        ("a1 a2", "a2", COMPACT),
        ("a1 b1", "a1 b1 a1 b1", COMPACT),
        ("a1 a2 a3", "a2 a1 a3", COMPACT),
        ("_ _ b1", "a1 b1", COMPACT),
        ("_ a1 b1 a-", "_ a1 b1", COMPACT._replace(deletes=True)),
    ],
)
def test_lost_repeated_and_reordered_records_are_differences(source, target, policy):
    with pytest.raises(Different):
        Alignment(log(source), log(target), policy)


@pytest.mark.parametrize(
    ("source", "target", "policy", "offsets"),
    [
        ("_ _ a . a .", "x a a", PLAIN, [1, 1, 1, 2, 2, 3, 3]),
        ("a b", "_ b", EXPIRED, [None, 1, 2, None]),
        ("a1 a- b1", ". . b1", COMPACT, [None, None, 2, 3]),
        (". b1 a1", "a1 b1 a1", COMPACT, [1, 1, 2, 3]),
    ],
)
def test_a_position_is_translated_unless_the_group_would_miss_a_record(source, target, policy, offsets):
    alignment = Alignment(log(source), log(target), policy)
    for position, offset in enumerate(offsets):
        if offset is None:
            with pytest.raises(Different):
                alignment.translate(position)
        else:
            assert alignment.translate(position) == offset


def test_a_group_reads_the_same_whichever_side_has_compacted_more():
    def compact(words, end):
        return " ".join(
            "." if any(it[0] == new[0] for new in words[at + 1 : end]) else it for at, it in enumerate(words)
        )

    random = Random(1)
    for _ in range(300):
        words = [random.choice("abcd") + random.choice("12-") for _ in range(12)]
        source, target = (log(compact(words, random.randrange(13))) for _ in range(2))
        shared = {it.offset for it in source.records} & {it.offset for it in target.records}
        position = random.randrange(12)
        assert Alignment(source, target, COMPACT).translate(position) == min(it for it in shared if it >= position)


@pytest.fixture
def target(brokers, connect):
    return connect(brokers, brokers.issue(tenant="copy", role="admin"))


@pytest.fixture
def expect(brokers, kafka, target, name, tmp_path, monkeypatch, capsys):
    """Runs the tool on the topic `name`, and checks its exit code and output."""

    def expect(command, code, text, target=target):
        lines = ["old->new.enabled=true", f"topics={name}", f"groups={name}-.*"]
        for alias, clients in ("old", kafka), ("new", target):
            lines += [f"librdkafka.{alias}.{key}={value}" for key, value in clients.config().items() if "." in key]
        file = tmp_path / "mirror.properties"
        file.write_text("\n".join(lines))
        monkeypatch.setattr(sys, "argv", ["migrate.py", *command.split(), str(file)])

        def attempt():
            outcome = migrate.main(), capsys.readouterr().out
            # A leader may change at any time.
            return "KafkaError" not in outcome[1] and outcome

        actual, output = wait_until(attempt, "an answer from both sides")
        assert actual == code and text in output, output
        assert output.splitlines()[-1].startswith(("equal", "different", "unknown")[code])

    return expect


def test_topics_and_settings_are_compared(kafka, target, name, expect):
    expect("compare", 2, "no topic on old")
    kafka.create(name, config={"retention.ms": "-1"})
    expect("compare", 1, "1 partitions on old, missing on new")
    expect("compare", 2, "two clusters", target=kafka)
    target.create(name)
    expect("switch", 1, "retention.ms is -1 on old, 604800000 on new")
    alter(target, name, {"retention.ms": "-1"})
    expect("compare", 0, "0 records")


def test_every_part_of_a_record_is_compared(kafka, target, topic, expect):
    target.create(topic)
    changes = [{"key": None}, {"value": None}, {"value": "x"}, {"timestamp": 1001}]
    changes += [{"headers": RECORD["headers"][::-1]}, {"headers": [("a", None), ("b", "")]}]
    for offset, change in enumerate(changes):
        send(kafka.producer(), topic, RECORD)
        send(target.producer(), topic, RECORD | change)
        expect("compare --up-to records", 1, f"offset {offset} differs")


def test_only_idle_groups_of_equal_topics_are_moved(kafka, target, topic, group, expect):
    target.create(topic)
    send(kafka.producer(), topic, RECORD, RECORD)
    with kafka.member(topic, group) as member:
        member.commit(receive(member)[0], asynchronous=False)
        expect("switch", 2, "is active on old")
    wait_until(lambda: not kafka.describe(group).members, "the member to leave")
    expect("switch", 1, "the target lacks offsets 0 to 1")
    send(target.producer(), topic, RECORD, RECORD)
    expect("compare", 1, "has no offset on new, and needs 1")
    target.commit(topic, group, 2)
    expect("compare", 1, "has offset 2 on new, and needs 1")
    expect("switch", 0, "moved group")
    expect("compare", 0, "2 records, 1 group positions")


def test_a_write_during_the_comparison_leaves_the_result_unknown(kafka, target, topic, expect, monkeypatch):
    def read_then_write(endpoint, partition, read=Endpoint.read):
        records = read(endpoint, partition)
        kafka.write(topic, "late")
        return records

    target.create(topic)
    monkeypatch.setattr(Endpoint, "read", read_then_write)
    expect("switch", 2, "still growing on old")
