"""Runs the commands of docs/guides/kafka-migration.md: from Apache Kafka to ArqonBus, and back."""

import os
import re
import shlex
import shutil
import subprocess
import sys
import tomllib
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from random import Random
from threading import Event

import pytest
from apache_kafka import ApacheKafka
from brokers import ROOT, java_with, wait_for_line
from clients import alter, check, latest, receive, refused, result, send, settings_of
from cluster import TIMEOUT, wait_until
from confluent_kafka import TopicPartition
from confluent_kafka.admin import AclBinding

pytestmark = [pytest.mark.full, pytest.mark.migration]

GUIDE = (ROOT / "docs/guides/kafka-migration.md").read_text()
YEAR_2020_MS = 1_577_836_800_000
DAY_MS = 86_400_000
TOPICS = {
    "orders": (3, {"retention.ms": "259200000", "compression.type": "snappy", "min.insync.replicas": "1"}),
    "invoices": (1, {}),
    "customers": (2, {"cleanup.policy": "compact", "segment.ms": "600000", "min.cleanable.dirty.ratio": "0.1"}),
    "ledger": (1, {"retention.ms": "-1", "remote.storage.enable": "false"}),
    "documents": (1, {"max.message.bytes": "5242880"}),
    "orders.DLT": (1, {"max.message.bytes": "1048576"}),
    "_schemas": (1, {"cleanup.policy": "compact"}),
}
KAFKA_SETTINGS = {
    "authorizer_class_name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super_users": "User:token;User:ANONYMOUS",
    "auto_create_topics_enable": "false",
    "log_retention_ms": 30 * DAY_MS,
}


class Terminal:
    """Runs the guide's shell blocks in their order."""

    def __init__(self, brokers, apache, directory):
        self.brokers = brokers
        self.blocks = iter(re.findall(r"```sh\n([^`]*)", GUIDE))
        self.directory = shutil.copytree(ROOT / "examples/kafka/migration", directory)
        shutil.copy(brokers.directory / "token.pem", directory)
        # Maven has Kafka's jars, but not its start scripts.
        java = shlex.join(java_with(Path(__file__).with_name("mirror"), directory))
        script = directory / "connect-mirror-maker.sh"
        script.write_text(f'#!/bin/sh\nexec {java} -Xmx1g org.apache.kafka.connect.mirror.MirrorMaker "$@"\n')
        script.chmod(0o755)
        path = f"{directory}:{Path(brokers.program).parent}:{Path(sys.executable).parent}:{os.environ['PATH']}"
        addresses = {"KAFKA_BOOTSTRAP": apache.plain_bootstrap, "ARQON_BOOTSTRAP": brokers.bootstrap}
        brokers.environment |= addresses | {"PATH": path}

    def command(self, script):
        return ["env", "--chdir", self.directory, "bash", "-ec", script]

    def expect(self, script, code=0, text=""):
        """Repeats a command until it has this outcome."""

        def attempt():
            options = {"env": self.brokers.environment, "capture_output": True, "text": True, "timeout": 5 * TIMEOUT}
            done = subprocess.run(self.command(script), check=False, **options)
            print(f"$ {script.strip()}\n{done.stdout}{done.stderr}")
            assert code == 0 or done.returncode != 0, "the command should have failed"
            return done.returncode == code and text in done.stdout

        wait_until(attempt, script)

    def step(self):
        self.expect(next(self.blocks))

    @contextmanager
    def mirror(self, name):
        log = self.directory / f"{name}.log"
        script = next(self.blocks).replace("connect-mirror-maker.sh", "exec connect-mirror-maker.sh")
        process = self.brokers.spawn(self.command(script), log)
        for line in "Kafka MirrorMaker started", "Started MirrorSourceConnector", " replicating ":
            wait_for_line(process, log, line)
        yield log
        process.terminate()
        process.wait(2 * TIMEOUT)
        # Some versions also log this warning after a success, without an exception.
        assert not re.findall(r"Could not (?:alter configuration|create topic).*\n\S*Exception.*", log.read_text())


class Shop:
    """A producer of orders, and the group `billing`, which writes an invoice for each and falls behind."""

    def __init__(self):
        self.ordered = defaultdict(list)
        self.billed = defaultdict(list)
        self.order_count = 0
        self.invoice_count = 0

    def order(self, producer, count):
        numbers = range(self.order_count, self.order_count + count)
        for order in send(producer, "orders", *({"key": str(it % 17), "value": str(it)} for it in numbers)):
            self.ordered[order.key()].append(order.value())
        self.order_count += count

    def bill(self, consumer, producer, count):
        orders = receive(consumer, count)
        send(producer, "invoices", *({"value": order.value()} for order in orders))
        for order in orders:
            self.billed[order.key()].append(order.value())
        for partition in consumer.commit(asynchronous=False):
            check(partition.error)
        self.invoice_count += count

    @contextmanager
    def running(self, clients, billing):
        def run():
            orders = clients.producer(enable_idempotence=True)
            invoices = billing.producer(enable_idempotence=True)
            with billing.member("orders", "billing") as consumer:
                while not stop.wait(0.2):
                    self.order(orders, 20)
                    self.bill(consumer, invoices, 17)

        stop = Event()
        goal = self.invoice_count + 500
        with ThreadPoolExecutor() as pool:
            service = pool.submit(run)
            try:
                yield
                wait_until(lambda: service.done() or self.invoice_count >= goal, "invoices")
            finally:
                stop.set()
                service.result()
        print(f"stopped after {self.order_count} orders and {self.invoice_count} invoices")


def create_topics(kafka):
    """Deleted records and transactions make Kafka's offsets differ from those of the copies."""
    for topic, (partitions, config) in TOPICS.items():
        kafka.create(topic, partitions, config)
    result(kafka.admin.create_acls([AclBinding("topic", "orders", "literal", "User:billing", "*", "read", "allow")]))
    kafka.write("orders", *["deleted"] * 50, partition=0)
    result(kafka.admin.delete_records([TopicPartition("orders", 0, 50)]))
    producer = kafka.producer(transactional_id="checkout")
    producer.init_transactions(TIMEOUT)
    producer.begin_transaction()
    send(producer, "orders", *({"value": "aborted", "partition": it % 3} for it in range(30)))
    producer.abort_transaction(TIMEOUT)
    producer.begin_transaction()
    send(producer, "ledger", {"value": "opening balance", "timestamp": YEAR_2020_MS - 1})
    producer.commit_transaction(TIMEOUT)


def write_unusual_records(clients, era):
    producer = clients.producer(enable_idempotence=True, message_max_bytes=4 << 20)
    days = range(500 * era, 500 * era + 500)
    send(producer, "ledger", *({"value": f"day {it}", "timestamp": YEAR_2020_MS + it * DAY_MS} for it in days))
    send(producer, "customers", *({"key": str(it % 100), "value": f"version {it}"} for it in days))
    send(producer, "customers", *({"key": str(it), "value": None} for it in range(era, 100, 10)))
    send(producer, "documents", {"value": Random(era).randbytes(2_500_000)}, {"key": "", "value": ""}, {"value": None})
    headers = [("trace", "at Billing.run\n" * 7000), *(("attempt", bytes([it, 255])) for it in range(100)), ("x", None)]
    send(producer, "orders.DLT", {"value": "failed", "headers": headers})
    send(producer, "_schemas", {"key": f"version {era}", "value": '{"type":"string"}'})


def contents(clients):
    """A second opinion on the guide's comparison."""
    found = defaultdict(list, customers=latest(clients.read_all("customers")))
    for topic in TOPICS.keys() - {"customers"}:
        for it in clients.read_all(topic):
            found[topic, it.partition()].append(hash((it.key(), it.value(), it.timestamp(), *(it.headers() or []))))
    return found


def test_a_live_cluster_moves_to_arqonbus_and_back(own_brokers, connect, stack, tmp_path):
    apache = stack.enter_context(ApacheKafka()).start(tmp_path / "apache", node_count=3, **KAFKA_SETTINGS)
    brokers = own_brokers(**tomllib.loads(re.search(r"```toml\n([^`]*)", GUIDE)[1]))
    terminal = Terminal(brokers, apache, tmp_path / "terminal")
    kafka = connect(apache)
    arqon = connect(brokers)
    shop = Shop()
    create_topics(kafka)
    write_unusual_records(kafka, 0)
    with kafka.member("ledger", "audit") as audit:
        audit.commit(receive(audit, 124)[-1], asynchronous=False)

    with terminal.mirror("forward") as log:
        with shop.running(kafka, kafka):
            compare_settings = next(terminal.blocks)
            terminal.expect(compare_settings, 1, f"invoices: retention.ms is {30 * DAY_MS} on kafka, -1 on arqon")
            for topic in "invoices", "documents", "orders.DLT":
                alter(kafka, topic, {"retention.ms": str(30 * DAY_MS)})
            terminal.expect(compare_settings)
            terminal.step()
            wait_until(lambda: arqon.committed("orders", "billing") >= 0, "MirrorMaker to sync the group")
        terminal.step()
        terminal.expect("python migrate.py switch mirror.properties", 2, "MirrorMaker is still connected")
        assert arqon.read("heartbeats", 1) and arqon.read("kafka.checkpoints.internal", 1)
        assert "Could not sync ACL of topic orders" in log.read_text()
    brokers.run("topic", "compact", "customers", "--yes")
    terminal.expect("python migrate.py compare mirror.properties", 1, "ledger/0: group audit has")
    terminal.step()
    terminal.expect("python migrate.py compare mirror.properties")
    assert contents(arqon) == contents(kafka)
    assert arqon.read("ledger", 1, arqon.committed("ledger", "audit"))[0].value() == b"day 123"
    [found] = arqon.consumer().offsets_for_times([TopicPartition("ledger", 0, YEAR_2020_MS + 400 * DAY_MS)], TIMEOUT)
    assert arqon.read("ledger", 1, found.offset)[0].value() == b"day 400"

    billing = connect(brokers, (terminal.directory / "billing.token").read_text().strip())
    with refused("TOPIC_AUTHORIZATION_FAILED"):
        billing.write("orders", "not allowed")
    settings = {topic: settings_of(kafka, topic) for topic in TOPICS}
    write_unusual_records(arqon, 1)
    arqon.create("refunds", config={"retention.ms": "-1"})
    arqon.write("refunds", "new topic")
    with terminal.mirror("back"):
        with shop.running(arqon, billing):
            alter(arqon, "orders", {"retention.ms": str(4 * DAY_MS)})
            settings["orders"]["retention.ms"] = str(4 * DAY_MS)
        terminal.step()
    terminal.step()
    assert next(terminal.blocks, None) is None
    assert contents(kafka) == contents(arqon)
    assert {topic: settings_of(kafka, topic) for topic in TOPICS} == settings
    assert not any(brokers.token.encode() in (it.value() or b"") for it in kafka.read_all("mm2-configs.arqon.internal"))

    shop.bill(kafka.member("orders", "billing"), kafka.producer(), shop.order_count - shop.invoice_count)
    assert shop.billed == shop.ordered
    assert sorted(int(it.value()) for it in kafka.read_all("invoices")) == list(range(shop.order_count))
    print(f"{shop.order_count} orders, each billed once and in the order of its key")
