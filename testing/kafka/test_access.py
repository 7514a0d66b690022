"""Authentication, and the rules that the native port applies too."""

import json
import time
import tomllib

import pytest
from brokers import ROOT
from clients import alter, answer, check, receive, refused, result, send, settings_of, settle, stored, values
from cluster import TIMEOUT, wait_until
from confluent_kafka import OFFSET_INVALID, KafkaError, KafkaException, TopicPartition
from confluent_kafka.admin import NewPartitions

# The table of docs/reference/kafka.md: a request on the topic T and group G, what allows it, and what does not.
PERMISSIONS = {
    "produce": (lambda it, t, g: it.write(t, b"a"), "publish:T", "read:T subscribe:T"),
    "fetch": (lambda it, t, g: it.read(t, 1, offset=0), "read:T subscribe:T", "publish:T"),
    "look up offsets": (lambda it, t, g: it.offset(t), "read:T subscribe:T", "publish:T"),
    "join": (lambda it, t, g: receive(it.member(t, g)), "subscribe:T subscribe:T/G", "read:T subscribe:T/other"),
    "commit": (lambda it, t, g: it.commit(t, g, 0), "subscribe:T subscribe:T/G admin:T", "read:T subscribe:T/other"),
    "describe a topic": (lambda it, t, g: settings_of(it, t), "publish:T read:T", ""),
    "describe a group": (lambda it, t, g: it.describe(g), "publish:T read:T", ""),
    "fetch offsets": (lambda it, t, g: it.committed(t, g), "publish:T read:T", ""),
    "create": (lambda it, t, g: it.create(f"{t}-new"), "admin:T-new", "publish:T-new"),
    "alter": (lambda it, t, g: alter(it, t, {"retention.ms": "3600000"}), "admin:T", "publish:T"),
    "grow": (lambda it, t, g: result(it.admin.create_partitions([NewPartitions(t, 2)])), "admin:T", "publish:T"),
    "trim": (lambda it, t, g: result(it.admin.delete_records([TopicPartition(t, 0, 1)])), "admin:T", "publish:T"),
    "delete a topic": (lambda it, t, g: result(it.admin.delete_topics([t])), "admin:T", "publish:T"),
    "delete a group": (
        lambda it, t, g: result(it.admin.delete_consumer_groups([g])),
        "admin:T admin:T/G",
        "subscribe:T admin:T/other",
    ),
}


def block_all(brokers, topic):
    """Binds a transform that writes no record. A development build needs many seconds to compile a real policy."""
    body = b"\0\x03\x40" + b"\x41\0" * 10 + b"\x10\0\x0c\0\x0b\x0b"  # loop { read_batch_header(0, ...) }
    sections = {
        1: b"\x02\x60\x0a" + b"\x7f" * 10 + b"\x01\x7f\x60\0\0",  # types
        2: b"\x01\x12redpanda_transform\x11read_batch_header\0\0",  # imports
        3: b"\x01\x01",  # functions
        5: b"\x01\0\x01",  # memory
        7: b"\x02\x06memory\x02\0\x06_start\0\x01",  # exports
        10: bytes([1, len(body)]) + body,  # code
    }
    file = brokers.directory / "block.wasm"
    file.write_bytes(b"\0asm\x01\0\0\0" + b"".join(bytes([key, len(it)]) + it for key, it in sections.items()))
    brokers.run("overseer", "add", file)
    brokers.run("overseer", "bind", "block", topic)


def wait_for_rejection(clients, producer):
    def is_rejected():
        producer.poll(0)
        return KafkaError._AUTHENTICATION in [error.code() for error in clients.errors]

    wait_until(is_rejected, "an authentication error")


@pytest.mark.parametrize("operation", PERMISSIONS)
def test_a_request_needs_its_permission(kafka, brokers, bus, connect, topic, group, operation):
    def attempt(*permissions):
        kafka.commit(topic, group, 0)
        token = brokers.issue(*(it.replace("T", topic).replace("G", group) for it in permissions))
        with connect(brokers, token) as clients:
            request(clients, topic, group)

    request, allowed, denied = PERMISSIONS[operation]
    bus.publish(topic, b"a")
    with pytest.raises(KafkaException, match="AUTHORIZATION_FAILED"):
        attempt("admin:other", *denied.split())
    for permission in allowed.split():
        attempt(permission)


def test_a_member_needs_permission_for_every_topic_of_its_group(kafka, brokers, connect, topic, group):
    kafka.write(f"{topic}-secret", b"a")
    receive(kafka.member(f"{topic}-secret", group))
    with pytest.raises(KafkaException, match="AUTHORIZATION_FAILED"):
        receive(connect(brokers, brokers.issue(f"subscribe:{topic}")).member(topic, group))


def test_a_token_for_another_topic_uses_an_idle_group_until_its_owner_returns(kafka, brokers, connect, topic, group):
    other = f"{topic}-other"
    kafka.write(topic, b"old", b"new")
    owner = connect(brokers, brokers.issue(f"subscribe:{topic}/{group}"))
    guest = connect(brokers, brokers.issue(f"subscribe:{other}"))
    # As after a migration, it has offsets and has never had members. In the second round, the guest has offsets too.
    kafka.commit(topic, group, 1)
    for _ in range(2):
        kafka.write(other, b"a")
        with guest.member(other, group) as evicted:
            evicted.commit(receive(evicted)[0], asynchronous=False)
            with refused("TOPIC_AUTHORIZATION_FAILED"):
                guest.committed(topic, group)
            with pytest.raises(KafkaException, match="AUTHORIZATION_FAILED"):
                evicted.commit(offsets=[TopicPartition(topic, 0, 0)], asynchronous=False)
            with owner.member(topic, group) as member:
                assert values(receive(member)) == [b"new"]
                with refused("GROUP_AUTHORIZATION_FAILED"):
                    receive(evicted)
        wait_until(lambda: not kafka.describe(group).members, "the members to leave")


def test_a_worker_needs_permission_and_a_result_needs_its_lease(brokers, bus, connect, jobs, results):
    bus.submit(jobs, b"job")
    with pytest.raises(KafkaException, match="(?i)authorization"):
        receive(connect(brokers, brokers.issue(f"subscribe:{jobs}/other", f"publish:{results}")).worker(jobs))
    clients = connect(brokers, brokers.issue(f"subscribe:{jobs}/workers", f"publish:{results}"))
    [job] = receive(clients.worker(jobs))
    for headers in {}, {"arqonbus-lease": "AAAA"}:
        with pytest.raises(KafkaException):
            clients.write(results, b"without a lease", headers=headers)
    answer(clients.producer(), job, b"result")
    assert [it.payload for it in stored(bus, results)] == [b"result"]


def test_a_client_sees_only_permitted_topics_and_creates_none(brokers, connect, topic):
    admin = connect(brokers, brokers.issue(f"read:{topic}", "publish:absent")).admin
    with pytest.raises(KafkaException):
        check(admin.list_topics("absent", TIMEOUT).topics["absent"].error)
    assert list(wait_until(lambda: admin.list_topics(timeout=TIMEOUT).topics, "the topic")) == [topic]


def test_tenants_share_neither_topics_nor_groups(kafka, brokers, connect, topic, group):
    kafka.write(topic, b"ours")
    kafka.commit(topic, group, 1)
    other = connect(brokers, brokers.issue(tenant="other", role="admin"))
    assert other.admin.list_topics(timeout=TIMEOUT).topics == {}
    assert other.admin.list_consumer_groups().result(TIMEOUT).valid == []
    other.write(topic, b"theirs")
    assert other.committed(topic, group) == OFFSET_INVALID
    assert values(receive(other.member(topic, group))) == [b"theirs"]


@pytest.mark.parametrize("mechanism", ["PLAIN", "OAUTHBEARER", "SCRAM-SHA-256"])
def test_an_invalid_token_or_mechanism_is_rejected(brokers, connect, mechanism):
    token = brokers.issue(role="admin", audience="another-service")
    oauth = {"oauth_cb": lambda _: (token, time.time() + 3_600)} if mechanism == "OAUTHBEARER" else {}
    clients = connect(brokers, token, sasl_mechanism=mechanism, **oauth)
    wait_for_rejection(clients, clients.producer())


def test_oauthbearer_takes_the_same_tokens(brokers, connect, topic):
    clients = connect(brokers, sasl_mechanism="OAUTHBEARER", oauth_cb=lambda _: (brokers.token, time.time() + 3_600))
    clients.write(topic, b"a")
    assert values(clients.read(topic, 1)) == [b"a"]


@pytest.mark.full
def test_only_a_client_that_renews_its_token_outlives_it(brokers, connect, topic):
    def renew(_):
        return brokers.issue(role="admin", ttl="10s"), time.time() + 5

    def has_expired():
        send(renewing, topic, {})
        expiring.poll(0)
        return KafkaError._AUTHENTICATION in [error.code() for error in fixed.errors]

    renewing = connect(brokers, sasl_mechanism="OAUTHBEARER", oauth_cb=renew).producer()
    fixed = connect(brokers, brokers.issue(role="admin", ttl="15s"))
    expiring = fixed.producer()
    send(expiring, topic, {})
    wait_until(has_expired, "the token to expire")
    send(renewing, topic, {})


def test_a_revocation_closes_the_connection(brokers, connect, topic):
    clients = connect(brokers, brokers.issue(f"publish:{topic}", subject="leaver"))
    producer = clients.producer(enable_sparse_connections=False)
    send(producer, topic, {})
    brokers.run("token", "revoke", "--subject", "leaver")
    wait_for_rejection(clients, producer)


@pytest.mark.full
def test_tls_uses_the_certificate_of_the_client_port(brokers, own_brokers, connect, tmp_path, name, group):
    brokers.run("cluster", "init", "--host", "127.0.0.1", "--out", tmp_path / "tls")
    file = tmp_path / "tls/hosts/127.0.0.1/node.toml"
    tls = {key: file.parent / path for key, path in tomllib.loads(file.read_text())["tls"].items()}
    secure = own_brokers(tls=tls)
    kafka = connect(secure, security_protocol="SASL_SSL", ssl_ca_location=str(tls["ca_file"]))
    kafka.create(name, 3)
    send(kafka.producer(), name, *({"value": bytes(500_000), "partition": partition} for partition in range(3)))
    assert values(receive(kafka.member(name, group), 3)) == [bytes(500_000)] * 3
    with refused("_TRANSPORT"):
        connect(secure).admin.list_topics(timeout=3)


def test_a_policy_blocks(kafka, brokers, topic):
    block_all(brokers, topic)
    with refused("POLICY_VIOLATION"):
        kafka.write(topic, b"a")
    assert kafka.offset(topic) == 0


@pytest.mark.full
def test_a_producer_continues_after_a_block_and_is_redacted(kafka, brokers, topic):
    brokers.run("overseer", "add", ROOT / "shield/overseer/tests/policies/mask.wasm")
    brokers.run("overseer", "bind", "mask", topic)
    producer = kafka.producer(enable_idempotence=True)
    with refused("POLICY_VIOLATION"):
        send(producer, topic, {"value": b"a passport"})
    send(producer, topic, {"value": b"card 12345678", "timestamp": 17})
    [record] = kafka.read(topic, 1)
    assert (record.value(), record.timestamp()[1]) == (b"card #", 17)


def test_quotas_refuse_partitions_and_throttle_producers(brokers, connect):
    brokers.run("quota", "set", "--tenant", "small", "--partitions", "1", "--publish-events", "100")
    clients, throttles = connect(brokers, brokers.issue(tenant="small", role="admin")), []
    with refused("POLICY_VIOLATION", "quota"):
        clients.create("events", 2)
    clients.create("events")
    send(
        clients.producer(enable_idempotence=True, linger_ms=1_000, throttle_cb=throttles.append), "events", *[{}] * 250
    )
    assert any(event.throttle_time > 0 for event in throttles)
    assert clients.offset("events") == 250


def test_only_an_approved_version_gets_jobs(own_brokers, connect, stack, tmp_path):
    brokers = own_brokers(node_count=1, auth={"require_approval": True})
    bus = stack.enter_context(brokers.connect())
    bus.create_topic("upper.jobs")
    handle = bus.submit("upper.jobs", b"job")
    clients = connect(brokers, brokers.issue("subscribe:upper.jobs", "publish:upper.results", "execute:upper@2"))
    worker = clients.worker("upper.jobs")
    assert not worker.poll(0.5)

    brokers.run("quota", "set", "--partitions", "100")
    block_all(brokers, "upper.jobs")
    candidate = "work upper.jobs --group workers --operator upper@2 --replays only --replay-safe --exec cat"
    process = brokers.spawn([brokers.program, *candidate.split()], tmp_path / "candidate.log")
    wait_until(lambda: "upper" in brokers.run("operator", "list"), "the candidate to register")
    brokers.run("operator", "load-test", "upper@2")
    process.kill()
    assert not worker.poll(0.5)
    brokers.run("operator", "approve", "upper@2", "--stage", "production", "--slo-success", "99%")
    [job] = receive(worker)
    answer(clients.producer(), job, b"JOB")
    settle(worker, job)
    assert (job.delivery_count(), handle.result(TIMEOUT).cause.operator_version) == (1, "2")


def test_changes_and_denials_are_audited(brokers, connect, name, group):
    def audited():
        records = map(json.loads, brokers.run("audit", "--subject", name, "--json").splitlines())
        return {(it["operation"], it["outcome"], it["client"]) for it in records if name in it["object"]}

    clients = connect(brokers, brokers.issue(f"admin:{name}", subject=name))
    clients.create(name)
    clients.commit(name, group, 0)
    result(clients.admin.delete_topics([name]))
    with refused("TOPIC_AUTHORIZATION_FAILED"):
        clients.create(f"{name}-other")
    expected = {(it, "succeeded", "127.0.0.1") for it in ("CreateTopic", "ResetConsumerGroup", "DeleteTopic")}
    wait_until(lambda: audited() == expected | {("CreateTopic", "denied", "127.0.0.1")}, "the audit records")
