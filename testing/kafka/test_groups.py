"""Classic consumer groups."""

import shutil

import pytest
from arqonbus import BusError
from clients import receive, refused, result, send, values
from cluster import TIMEOUT, wait_until
from confluent_kafka import OFFSET_INVALID, Consumer, ConsumerGroupState, KafkaException, TopicPartition


def wait_for_assignments(members, counts):
    def is_balanced():
        assert all(member.poll(0) is None for member in members)
        return [len(member.assignment()) for member in members] == counts

    wait_until(is_balanced, f"assignments of {counts} partitions")


def test_the_lag_is_a_range_while_a_partition_has_no_commit(kafka, brokers, group):
    topic = f"{group}.events"
    brokers.run("topic", "create", topic, "--partitions", "2")
    for partition in 0, 1:
        kafka.write(topic, b"a", b"b", partition=partition)
    with kafka.member(topic, group) as member:
        receive(member)
        member.commit(offsets=[TopicPartition(topic, 0, 2)], asynchronous=False)
    _, listed = brokers.arqon("group", "list", topic)
    assert [(shown["lag"], shown["lag_max"]) for shown in listed["groups"]] == [(0, 2)]


def test_a_group_resumes_from_its_commit_and_is_shown_natively(kafka, brokers, topic, group):
    kafka.write(topic, b"a", b"b", b"c")
    with kafka.member(topic, group, client_id="billing") as member:
        receive(member)
        member.commit(offsets=[TopicPartition(topic, 0, 1, "note")], asynchronous=False)
        assert member.committed([TopicPartition(topic, 0)], TIMEOUT)[0].metadata == "note"
        _, shown = brokers.arqon("group", "describe", topic, group)
        [partition] = shown["partitions"]
        assert (partition["committed"], partition["lag"]) == (1, 2) and "billing" in partition["owner"]
        wait_until(lambda: brokers.gauge("arqon_consumer_lag_events", group) == 2, "the lag metric")
    with kafka.member(topic, group) as member:
        assert values(receive(member, 2)) == [b"b", b"c"]
    brokers.run("group", "reset", topic, group, "--to", "earliest")
    assert kafka.committed(topic, group) == 0


def test_a_group_is_listed_and_changed_only_while_empty(kafka, topic, group):
    kafka.write(topic, b"a")
    with kafka.member(topic, group) as member:
        receive(member)
        assert group in [it.group_id for it in kafka.admin.list_consumer_groups().result(TIMEOUT).valid]
        described = kafka.describe(group)
        assert described.state == ConsumerGroupState.STABLE
        assert [it.assignment.topic_partitions for it in described.members] == [[TopicPartition(topic, 0)]]
        with refused("NON_EMPTY_GROUP"):
            result(kafka.admin.delete_consumer_groups([group]))
        with refused("UNKNOWN_MEMBER_ID"):
            kafka.commit(topic, group, 1)
    kafka.commit(topic, group, 1)
    assert kafka.committed(topic, group) == 1
    result(kafka.admin.delete_consumer_groups([group]))
    assert kafka.committed(topic, group) == OFFSET_INVALID
    with refused("GROUP_ID_NOT_FOUND"):
        result(kafka.admin.delete_consumer_groups([group]))


def test_a_group_may_have_any_name_and_several_topics(kafka, topic):
    topics, group = [topic, f"{topic}-other"], f"Zürich team/{topic}"
    for each in topics:
        kafka.write(each, b"a")
    member = kafka.consumer(group)
    member.subscribe(topics)
    receive(member, 2)
    member.commit(asynchronous=False)
    assert [kafka.committed(each, group) for each in topics] == [1, 1]


def test_a_cooperative_rebalance_revokes_only_what_moves(kafka, name, group):
    kafka.create(name, 2)
    first, second = (kafka.consumer(group, partition_assignment_strategy="cooperative-sticky") for _ in range(2))
    revoked = []
    first.subscribe([name], on_revoke=lambda _, partitions: revoked.extend(partitions))
    wait_for_assignments([first], [2])
    second.subscribe([name])
    wait_for_assignments([first, second], [1, 1])
    assert revoked == second.assignment()
    second.close()
    wait_for_assignments([first], [2])


def test_a_static_member_restarts_without_a_rebalance(kafka, name, group):
    kafka.create(name, 2)
    stays, revoked = kafka.consumer(group, group_instance_id="a"), []
    stays.subscribe([name], on_revoke=lambda _, partitions: revoked.extend(partitions))
    with kafka.member(name, group, group_instance_id="b") as leaves:
        wait_for_assignments([stays, leaves], [1, 1])
        revoked.clear()
    returns = kafka.member(name, group, group_instance_id="b")
    wait_for_assignments([stays, returns], [1, 1])
    assert revoked == []

    replaces = kafka.member(name, group, group_instance_id="b")
    with pytest.raises(KafkaException, match="fenced"):
        receive(returns)
    # Closing a member that has not polled its assignment can deadlock: confluentinc/librdkafka#4884.
    wait_for_assignments([stays, replaces], [1, 1])


def test_native_and_kafka_members_exclude_each_other_and_share_offsets(kafka, bus, topic, group):
    kafka.write(topic, b"a", b"b", b"c")
    with bus.consume(topic, group=group) as native:
        assert native.next(TIMEOUT).payload == b"a"
        native.commit()
        with kafka.member(topic, group) as member, refused("INCONSISTENT_GROUP_PROTOCOL"):
            receive(member)
    with kafka.member(topic, group) as member:
        assert values(receive(member)) == [b"b"]
        member.commit(asynchronous=False)
        with pytest.raises(BusError, match="Kafka"), bus.consume(topic, group=group) as native:
            native.next(TIMEOUT)
    with bus.consume(topic, group=group) as native:
        assert native.next(TIMEOUT).payload == b"c"


def test_a_group_on_a_queue_is_refused(kafka, jobs, group):
    with refused("TOPIC_EXCEPTION"):
        receive(kafka.member(jobs, group))


def test_a_pattern_that_also_matches_a_queue_keeps_running(kafka, topic, jobs, group):
    kafka.write(topic, b"a")
    member = kafka.member(f"^{topic}([.]jobs)?$", group)
    assert values(receive(member)) == [b"a"]
    member.commit(asynchronous=False)
    assert kafka.committed(topic, group) == 1


def test_the_new_group_protocol_fails_instead_of_timing_out(kafka, stack, topic, group):
    member = stack.enter_context(Consumer(kafka.config(group_id=group, group_protocol="consumer")))
    member.subscribe([topic])
    with pytest.raises(KafkaException, match="(?i)support"):
        receive(member)


def test_a_member_keeps_its_partitions_when_the_coordinator_is_killed(own_brokers, connect, name, group):
    def exchange(value):
        send(producer, name, *({"value": value, "partition": partition} for partition in range(3)))
        assert values(receive(member, 3)) == [value] * 3

    def has_committed(offset):
        assert member.poll(0) is None
        return {(partition, offset, None) for partition in range(3)} <= commits

    def on_commit(error, partitions):
        commits.update((it.partition, it.offset, error or it.error) for it in partitions)

    brokers, commits, assignments = own_brokers(), set(), []
    kafka = connect(brokers)
    kafka.create(name, 3)
    producer = kafka.producer(enable_idempotence=True)
    member = kafka.consumer(group, enable_auto_commit=True, auto_commit_interval_ms=200, on_commit=on_commit)
    member.subscribe([name], on_assign=lambda _, partitions: assignments.append(partitions))
    exchange(b"before")
    wait_until(lambda: has_committed(1), "a commit")
    brokers.nodes[kafka.describe(group).coordinator.id - 1].kill()
    exchange(b"after")
    wait_until(lambda: has_committed(2), "a commit at the new coordinator")
    assert len(assignments) == 1


@pytest.mark.full
def test_running_consumers_miss_nothing_that_is_written_after_a_restore(own_brokers, connect, tmp_path, name, group):
    """The consumers are ahead of the backup, and the restored log grows past them before they fetch again."""
    brokers = own_brokers()
    kafka = connect(brokers)
    kafka.write(name, b"kept")
    member, standalone = kafka.member(name, group), kafka.consumer()
    standalone.assign([TopicPartition(name, 0)])
    receive(member)
    member.commit(asynchronous=False)
    brokers.run("cluster", "backup", "--to", tmp_path / "backup")
    kafka.write(name, b"lost", b"lost")
    for consumer, count in (member, 2), (standalone, 3):
        receive(consumer, count)
        consumer.pause(consumer.assignment())
    member.commit(asynchronous=False)

    brokers.kill(survivor_count=0)
    brokers.configure(archive={"url": tmp_path / "archive"})
    for file in brokers.files:
        shutil.rmtree(file.with_suffix(""))
        brokers.run("cluster", "restore", "--from", tmp_path / "backup", "--config", file)
    brokers.restart()
    kafka.write(name, b"a", b"b", b"c")
    for consumer in member, standalone:
        consumer.resume(consumer.assignment())
        assert values(receive(consumer, 3)) == [b"a", b"b", b"c"]
