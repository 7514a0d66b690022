"""Kafka Streams, at least once."""

import re
import shutil

import pytest
from brokers import ROOT, java_with, wait_for_line
from clients import alter, latest, send, settings_of, written_count
from cluster import wait_until

pytestmark = [pytest.mark.full, pytest.mark.frameworks]

PROJECT = ROOT / "testing/kafka/streams"
CHANGELOG, REPARTITION = "app-pages-changelog", "app-users-repartition"
SETTINGS = """
application.id=app
group.instance.id=only
bootstrap.servers={brokers.bootstrap}
security.protocol=SASL_PLAINTEXT
sasl.mechanism=PLAIN
sasl.jaas.config=org.apache.kafka.common.security.plain.PlainLoginModule required \
  username="token" password="{brokers.token}";
state.dir={state}
default.key.serde=org.apache.kafka.common.serialization.Serdes$StringSerde
default.value.serde=org.apache.kafka.common.serialization.Serdes$StringSerde
statestore.cache.max.bytes=0
commit.interval.ms=500
repartition.purge.interval.ms=500
"""


def test_a_store_is_rebuilt_from_its_compacted_changelog(own_brokers, connect, tmp_path):
    """The changelog's leader is killed under load. Then the application is killed, and loses its state directory."""

    def start(log):
        process = brokers.spawn([*java, PROJECT / "Visits.java", tmp_path / "app.properties"], log)
        return process, wait_for_line(process, log, "end of the store")

    def visit(pages, step=1):
        visits = [(f"user-{number}", page) for page in pages for number in range(0, 500, step)]
        send(producer, "visits", *({"key": user, "value": f"{user} {page}"} for user, page in visits))
        for user, page in visits:
            known = expected.pop(user, "")
            if page != "-":
                expected[user] = known + page

    def catch_up():
        wait_until(lambda: latest(kafka.read_all(CHANGELOG)) == expected, "the changelog to have every visit")

    java, brokers, expected, state = java_with(PROJECT, tmp_path), own_brokers(), {}, tmp_path / "state"
    (tmp_path / "app.properties").write_text(SETTINGS.format(brokers=brokers, state=state))
    kafka = connect(brokers)
    kafka.create("visits")
    producer = kafka.producer(enable_idempotence=True)
    application, _ = start(tmp_path / "first.log")
    assert settings_of(kafka, CHANGELOG)["cleanup.policy"] == "compact"
    assert settings_of(kafka, "app-hourly-changelog")["cleanup.policy"] == "compact,delete"
    assert settings_of(kafka, "app-versions-changelog")["min.compaction.lag.ms"] == str(25 * 3_600_000)
    # A short delay also gets the log trimmed.
    alter(kafka, CHANGELOG, {"max.compaction.lag.ms": "2000"})

    visit("abc")
    catch_up()
    leader = brokers.nodes[kafka.leader(CHANGELOG) - 1]
    visit("defg")
    leader.kill()
    visit("hi", step=3)
    visit("-", step=10)
    catch_up()
    wait_until(lambda: not kafka.read_all(REPARTITION), "Streams to purge what it has processed")
    application.kill()
    application.wait()
    shutil.rmtree(state)
    brokers.run("topic", "compact", CHANGELOG, "--yes")
    records = kafka.read_all(CHANGELOG)
    assert len(records) == 500

    _, output = start(tmp_path / "second.log")
    assert "restored pages 500\n" in output
    assert dict(re.findall(r"(?m)^stored (\S+) (\S+)$", output)) == expected
    print(f"{len(expected)} keys restored from {len(records)} of {written_count(records)} records")
    visit("j")
    catch_up()
