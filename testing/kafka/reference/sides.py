"""What an administrator does differently in Kafka and in ArqonBus."""

import signal
import time
from contextlib import contextmanager

from brokers import output_of
from cluster import wait_until
from protocol import LATEST, TOPIC_RESOURCE, Protocol, error_in


class Side(Protocol):
    def prepare(self, topic, partitions=1, settings=None, replicas=1):
        """Creates a topic and waits for its leaders. With one replica, they cannot change."""
        error = self.create(topic, partitions, settings, replicas)
        assert not error, error
        for partition in range(partitions):
            wait_until(lambda index=partition: self.look_up(topic, LATEST, index) == (0, -1), f"a leader of {topic}")

    def end(self, topic):
        return self.look_up(topic, LATEST)[0]

    def move_leader(self, topic):
        node = self.leaders(topic)[0] % len(self.nodes) + 1
        wait_until(lambda: self.elect(topic, node), f"node {node} to lead {topic}")

    @contextmanager
    def quota(self, bytes_per_second):
        self.set_quota(bytes_per_second)
        try:
            yield
        finally:
            self.set_quota(None)

    @contextmanager
    def stalled(self):
        for process in self.processes():
            process.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            for process in self.processes():
                process.send_signal(signal.SIGCONT)
            self.close()


class Kafka(Side):
    def processes(self):
        return [self.brokers.process]

    def settle(self):
        # A broker reports a change before it has applied it, but applies it before it reports the next one.
        for _ in range(2):
            self.mark(str(time.time_ns()))

    def mark(self, value):
        self.call(1, "CreateTopics", 5, topics={"name": "marker", "num_partitions": 1, "replication_factor": 1})
        setting = {"name": "retention.ms", "value": value}
        resource = {"resource_type": TOPIC_RESOURCE, "resource_name": "marker", "configs": setting}
        self.call(1, "AlterConfigs", 2, resources=resource)
        wait_until(lambda: all(self.settings("marker", it) == {"retention.ms": value} for it in self.nodes), "metadata")

    def elect(self, topic, node):
        replicas = {"partition_index": 0, "replicas": sorted(self.nodes, key=lambda it: it != node)}
        self.call(1, "AlterPartitionReassignments", 0, topics={"name": topic, "partitions": replicas})
        self.change("ElectLeaders", 2, election_type=0, topic_partitions={"topic": topic, "partitions": [0]})
        return self.leaders(topic)[0] == node

    def set_quota(self, rate):
        change = {"key": "producer_byte_rate", "value": float(rate or 0), "remove": rate is None}
        entry = {"entity": {"entity_type": "user", "entity_name": "token"}, "ops": change}
        assert not self.change("AlterClientQuotas", 1, entries=entry)

    def expire_producers(self, topic):
        """Kafka goes by the timestamp of a producer's last record, which must be over a day old."""

        def is_empty():
            response = self.at_leader(
                topic, 0, "DescribeProducers", 0, topics={"name": topic, "partition_indexes": [0]}
            )
            return not error_in(response) and not response.topics[0].partitions[0].active_producers

        wait_until(is_empty, "the producers to expire")


class ArqonBus(Side):
    def processes(self):
        return self.brokers.nodes

    def elect(self, topic, node):
        return self.brokers.arqon("cluster", "transfer-leader", topic, f"--to={node}")[0] == 0

    def set_quota(self, rate):
        self.brokers.run("quota", "set", f"--publish-bytes={rate or 'none'}")

    def expire_producers(self, _topic):
        """Restarts the cluster eight days later. It forgets the producers at the next write."""
        library = output_of("faketime", "-m", "-f", "+0", "printenv", "LD_PRELOAD").strip()
        self.brokers.environment |= {"LD_PRELOAD": library, "FAKETIME": "+8d", "FAKETIME_DONT_FAKE_MONOTONIC": "1"}
        self.close()
        self.brokers.restart()
        self.brokers.run("cluster", "accept-time", "--yes")
