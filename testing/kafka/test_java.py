"""The Java client, through Kafka's command-line tools and the example."""

import json
import re
import shlex
import subprocess

import pytest
from brokers import ROOT, java_with
from clients import receive, stored
from cluster import TIMEOUT, wait_until

pytestmark = pytest.mark.full

GROUPS = "consumer.group.ConsumerGroupCommand"


@pytest.fixture(scope="module")
def tool(brokers, tmp_path_factory):
    """Runs the class behind a script such as kafka-topics.sh, with the settings that the guide shows."""

    def run(name, arguments="", input=""):
        command = [*java, f"org.apache.kafka.tools.{name}", *shlex.split(arguments)]
        command += ["--bootstrap-server", brokers.bootstrap, "--command-config", directory / "client.properties"]
        done = subprocess.run(command, input=input, capture_output=True, text=True, timeout=TIMEOUT, check=False)
        # Several tools exit with 0 after an error.
        if done.returncode or re.search("Exception|Error", done.stdout + done.stderr):
            raise RuntimeError(done.stdout + done.stderr)
        return " ".join(done.stdout.split())

    directory = tmp_path_factory.mktemp("java")
    java = java_with(ROOT / "testing/kafka", directory)
    shown = re.search(r"```properties\nbootstrap.*\n([^`]*)", (ROOT / "docs/guides/kafka.md").read_text())[1]
    (directory / "client.properties").write_text(shown.replace("TOKEN", brokers.token))
    return run


def test_cluster_tools(tool, topic):
    assert tool("BrokerApiVersionsCommand").count("ShareFetch(78): 1 to 2") == 3
    assert "Cluster ID" in tool("ClusterTool", "cluster-id")
    assert f'"{topic}-0"' in tool("LogDirsCommand", f"--describe --topic-list {topic}")


def test_topic_tools(tool, kafka, name, tmp_path):
    tool("TopicCommand", f"--create --topic {name} --config retention.ms=3600000")
    tool("TopicCommand", f"--alter --topic {name} --partitions 2")
    tool("ConfigCommand", f"--alter --topic {name} --add-config compression.type=lz4")
    assert name in tool("TopicCommand", "--list").split()
    assert "compression.type=lz4" in tool("ConfigCommand", f"--describe --topic {name}")
    described = tool("TopicCommand", f"--describe --topic {name}")
    assert "PartitionCount: 2 ReplicationFactor: 3" in described and "retention.ms=3600000" in described

    kafka.write(name, b"a", partition=0)
    file = tmp_path / "offsets.json"
    file.write_text(json.dumps({"version": 1, "partitions": [{"topic": name, "partition": 0, "offset": 1}]}))
    assert "low_watermark: 1" in tool("DeleteRecordsCommand", f"--offset-json-file {file}")
    assert tool("GetOffsetShell", f"--topic {name} --time earliest") == f"{name}:0:1 {name}:1:0"
    tool("TopicCommand", f"--delete --topic {name}")


def test_console_and_group_tools(tool, kafka, topic, group):
    tool("ConsoleProducer", f"--topic {topic}", input="a\nb\nc\n")
    assert (
        tool("consumer.ConsoleConsumer", f"--topic {topic} --group {group} --from-beginning --max-messages 2") == "a b"
    )
    assert group in tool(GROUPS, "--list").split()
    assert f"{group} {topic} 0 2 3 1" in tool(GROUPS, f"--describe --group {group}")
    tool(GROUPS, f"--reset-offsets --group {group} --topic {topic} --to-earliest --execute")
    assert kafka.committed(topic, group) == 0
    assert "Successful" in tool(GROUPS, f"--delete-offsets --group {group} --topic {topic}")
    assert kafka.committed(topic, group) < 0
    kafka.commit(topic, group, 1)
    assert "successful" in tool(GROUPS, f"--delete --group {group}")


@pytest.mark.parametrize("codec", ["gzip", "snappy", "lz4", "zstd"])
def test_the_producer_benchmark_with_each_codec(tool, bus, topic, codec):
    load = "--num-records 20000 --payload-monotonic --throughput -1"
    tool("ProducerPerformance", f"--topic {topic} {load} --command-property compression.type={codec}")
    assert [int(event.payload) for event in stored(bus, topic)] == list(range(20_000))


def test_share_group_tools(tool, kafka, bus, jobs, group):
    handle = bus.submit(jobs, b"job")
    assert tool("consumer.ConsoleShareConsumer", f"--topic {jobs} --group {group} --max-messages 1") == "job"
    wait_until(lambda: handle.status().state == "done", "the acknowledgement")
    bus.submit(jobs, b"job")
    receive(kafka.worker(jobs, group))
    assert f"{jobs}:0" in tool("consumer.group.ShareGroupCommand", f"--describe --group {group} --members")


def test_transactions_and_the_new_group_protocol_fail_instead_of_timing_out(tool, topic):
    with pytest.raises(RuntimeError, match="TransactionalIdAuthorizationException"):
        tool(
            "ProducerPerformance",
            f"--topic {topic} --num-records 1 --record-size 1 --throughput -1 --transactional-id a",
        )
    with pytest.raises(RuntimeError, match="UnsupportedVersionException"):
        tool("ConsumerPerformance", f"--topic {topic} --num-records 1 --command-property group.protocol=consumer")


def test_the_example(check_example, tmp_path):
    check_example(*java_with(ROOT / "examples/kafka", tmp_path), ROOT / "examples/kafka/Worker.java")
