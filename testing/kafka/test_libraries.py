"""Each library produces a record, reads it in a group, and commits."""

import asyncio
import re
from contextlib import closing
from pathlib import Path

import pytest
from aiokafka import AIOKafkaConsumer, AIOKafkaProducer
from aiokafka.admin import AIOKafkaAdminClient, NewTopic
from brokers import output_of
from clients import stored
from cluster import TIMEOUT
from kafka import KafkaAdminClient, KafkaConsumer, KafkaProducer

pytestmark = pytest.mark.full

PRODUCER = {"enable_idempotence": True, "compression_type": "gzip"}
RECORD = {"key": b"key", "value": b"value", "headers": [("a", b"b")]}


def python_settings(brokers):
    return {
        "bootstrap_servers": brokers.addresses,
        "security_protocol": "SASL_PLAINTEXT",
        "sasl_mechanism": "PLAIN",
        "sasl_plain_username": "token",
        "sasl_plain_password": brokers.token,
    }


def line_of(record):
    return f"{record.key.decode()} {record.value.decode()} a={dict(record.headers)['a'].decode()}\n"


def kafka_python(brokers, topic, group, _):
    settings = python_settings(brokers)
    with closing(KafkaAdminClient(**settings)) as admin, closing(KafkaProducer(**settings, **PRODUCER)) as producer:
        admin.create_topics([topic])
        producer.send(topic, **RECORD).get(TIMEOUT)
    settings |= {"auto_offset_reset": "earliest", "consumer_timeout_ms": TIMEOUT * 1_000}
    with closing(KafkaConsumer(topic, group_id=group, **settings)) as consumer:
        return line_of(next(consumer))


def aiokafka(brokers, topic, group, _):
    async def exchange(settings):
        admin = AIOKafkaAdminClient(**settings)
        await admin.start()
        await admin.create_topics([NewTopic(topic, 1, 3)])
        await admin.close()
        async with AIOKafkaProducer(**settings, **PRODUCER) as producer:
            await producer.send_and_wait(topic, **RECORD)
        async with AIOKafkaConsumer(topic, group_id=group, auto_offset_reset="earliest", **settings) as consumer:
            return line_of(await consumer.getone())

    return asyncio.run(asyncio.wait_for(exchange(python_settings(brokers)), TIMEOUT))


def kafkajs(brokers, topic, group, directory):
    output_of("npm", "install", "--prefix", directory, "--ignore-scripts", "--no-audit", "kafkajs@2.2.4")
    environment = brokers.environment | {"NODE_PATH": directory / "node_modules"}
    return output_of("node", Path(__file__).with_name("kafkajs.cjs"), brokers.bootstrap, topic, group, env=environment)


def kcat(brokers, topic, group, _):
    command = ["kcat", "-b", brokers.bootstrap, "-Xsecurity.protocol=SASL_PLAINTEXT", "-Xsasl.mechanism=PLAIN"]
    command += ["-Xsasl.username=token", f"-Xsasl.password={brokers.token}"]
    assert "3 brokers" in output_of(*command, "-L")
    output_of(*command, "-P", "-t", topic, "-K:", "-Ha=b", input="key:value\n")
    return output_of(*command, "-Xauto.offset.reset=earliest", "-e", "-f", r"%k %s %h\n", "-G", group, topic)


@pytest.mark.parametrize("exchange", [kafka_python, aiokafka, kafkajs, kcat])
def test_library(brokers, kafka, bus, name, group, tmp_path, exchange):
    assert exchange(brokers, name, group, tmp_path) == "key value a=b\n"
    assert [(it.key, it.payload, it.headers) for it in stored(bus, name)] == [(b"key", b"value", {"a": "b"})]
    assert kafka.committed(name, group) == 1


def test_the_first_command_of_the_guide(brokers, bus):
    guide = (Path(__file__).parents[2] / "docs/guides/kafka.md").read_text()
    command, count = re.subn(r"-b \S+", f"-b {brokers.bootstrap}", re.search(r"```text\n([^`]*)", guide)[1])
    assert count == 1
    output_of("sh", "-c", command, env=brokers.environment)
    assert [event.payload for event in stored(bus, "greetings")] == [b"hello"]
