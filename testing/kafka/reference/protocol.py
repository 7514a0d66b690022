"""Single requests, encoded by kafka-python from Kafka's own message definitions."""

import socket
from contextlib import ExitStack

from cluster import TIMEOUT, wait_until
from confluent_kafka import KafkaError
from kafka.protocol import admin, consumer, metadata, producer, sasl
from kafka.record.memory_records import MemoryRecords, MemoryRecordsBuilder

MESSAGES = vars(admin) | vars(consumer) | vars(metadata) | vars(producer) | vars(sasl)
EARLIEST, LATEST, HIGHEST_TIME = -2, -1, -3
SET, DELETE, APPEND, SUBTRACT = range(4)
TOPIC_RESOURCE = 2
TOPIC_SOURCE = 1
# Every client sends the request again after one of these, so an application does not see them.
RETRIED = {
    KafkaError.LEADER_NOT_AVAILABLE,
    KafkaError.NOT_LEADER_FOR_PARTITION,
    KafkaError.NOT_ENOUGH_REPLICAS,
    KafkaError.OFFSET_NOT_AVAILABLE,
    KafkaError.COORDINATOR_LOAD_IN_PROGRESS,
    KafkaError.COORDINATOR_NOT_AVAILABLE,
    KafkaError.NOT_COORDINATOR,
}


def name_of(code):
    """librdkafka's name for an error code, or None for success."""
    return KafkaError(code).name() if code else None


def build(kind, fields):
    """A message or structure. In `fields`, a dictionary stands for an array of one structure."""
    for name, value in fields.items():
        if kind.fields[name].is_struct_array() and value is not None:
            items = [value] if isinstance(value, dict) else value
            fields = fields | {name: [build(kind.fields[name].data_class, item) for item in items]}
    return kind(**fields)


def code_in(response):
    """The first error code at any depth of a response."""
    arrays = (getattr(response, name) or [] for name, field in response.fields.items() if field.is_struct_array())
    inner = (code_in(item) for array in arrays for item in array)
    return getattr(response, "error_code", 0) or next(filter(None, inner), 0)


def error_in(response):
    return name_of(code_in(response))


def batch_of(records, sender=(-1, -1, -1), gzip=False):
    """A record is a timestamp, key, value and headers. `sender` is a producer id, epoch and sequence."""
    builder = MemoryRecordsBuilder(2, int(gzip), 1 << 30, 0, False, *sender)
    for record in records:
        builder.append(*record)
    builder.close()
    return bytes(builder.buffer())


class Protocol(ExitStack):
    """A connection to each broker. A method returns the name of an error, or else its result."""

    def __init__(self, brokers):
        super().__init__()
        self.brokers, self.streams = brokers, {}
        self.nodes = range(1, len(brokers.addresses) + 1)

    def call(self, node, api, version, **fields):
        if node not in self.streams:
            with socket.create_connection(self.brokers.addresses[node - 1].split(":"), TIMEOUT) as connection:
                self.streams[node] = self.enter_context(connection.makefile("rwb"))
            self.callback(self.streams.pop, node)
            self.call(node, "SaslHandshake", 1, mechanism="PLAIN")
            self.call(node, "SaslAuthenticate", 1, auth_bytes=f"\0token\0{self.brokers.token}".encode())
        request, stream = build(MESSAGES[f"{api}Request"], fields), self.streams[node]
        request.with_header()
        stream.write(request.encode(version, header=True, framed=True))
        stream.flush()
        frame = stream.read(int.from_bytes(stream.read(4)))
        assert frame, f"node {node} closed the connection after {api}"
        return MESSAGES[f"{api}Response"].decode(frame, version, header=True)

    def retrying(self, find_node, api, version, **fields):
        def attempt():
            response = self.call(find_node(), api, version, **fields)
            return code_in(response) not in RETRIED and [response]

        return wait_until(attempt, f"a final response to {api}")[0]

    def leaders(self, topic):
        fields = {"topics": {"name": topic}, "allow_auto_topic_creation": False}
        [found] = self.retrying(lambda: 1, "Metadata", 9, **fields).topics
        return {it.partition_index: it.leader_id for it in found.partitions}

    def at_leader(self, topic, partition, api, version, **fields):
        return self.retrying(lambda: self.leaders(topic).get(partition, 1), api, version, **fields)

    def at_coordinator(self, group, api, version, **fields):
        def find():
            return self.retrying(lambda: 1, "FindCoordinator", 3, key=group).node_id

        return self.retrying(find, api, version, **fields)

    def change(self, api, version, **fields):
        """Changes the cluster's metadata."""
        error = error_in(self.call(1, api, version, **fields))
        self.settle()
        return error

    def settle(self):
        """Waits until every broker knows the changes so far."""

    def create(self, topic, partitions=1, settings=None, replicas=1):
        configs = [{"name": name, "value": value} for name, value in (settings or {}).items()]
        new = {"name": topic, "num_partitions": partitions, "replication_factor": replicas, "configs": configs}
        return self.change("CreateTopics", 5, topics=new, timeout_ms=60_000)

    def delete(self, topic):
        return self.change("DeleteTopics", 4, topic_names=[topic], timeout_ms=60_000)

    def grow(self, topic, count):
        grown = {"name": topic, "count": count, "assignments": None}
        return self.change("CreatePartitions", 2, topics=grown, timeout_ms=60_000)

    def alter(self, topic, name, value, operation=SET):
        change = {"name": name, "config_operation": operation, "value": value}
        resource = {"resource_type": TOPIC_RESOURCE, "resource_name": topic, "configs": change}
        return self.change("IncrementalAlterConfigs", 1, resources=resource)

    def settings(self, topic, node=1, with_defaults=False):
        resource = {"resource_type": TOPIC_RESOURCE, "resource_name": topic, "configuration_keys": None}
        [found] = self.call(node, "DescribeConfigs", 4, resources=resource).results
        wanted = (it for it in found.configs if with_defaults or it.config_source == TOPIC_SOURCE)
        return error_in(found) or {it.name: it.value for it in wanted}

    def new_producer(self):
        return self.retrying(lambda: 1, "InitProducerId", 2, transactional_id=None).producer_id

    def produce(self, topic, batch, partition=0, version=9, acks=-1):
        data = {"name": topic, "partition_data": {"index": partition, "records": batch}}
        response = self.at_leader(topic, partition, "Produce", version, acks=acks, timeout_ms=60_000, topic_data=data)
        return error_in(response) or response.responses[0].partition_responses[0].base_offset

    def fetch(self, topic, offset=0, partition=0, version=12, size=1 << 20):
        """Reads to the end of the partition."""
        records = []
        while True:
            wanted = {"partition": partition, "fetch_offset": offset, "partition_max_bytes": size}
            response = self.at_leader(topic, partition, "Fetch", version, topics={"topic": topic, "partitions": wanted})
            if error := error_in(response):
                return error
            [found] = response.responses[0].partitions
            batches = iter(MemoryRecords(bytes(found.records or b"")).next_batch, None)
            new = [it for batch in batches for it in batch if it.offset >= offset]
            records += [(it.offset, it.timestamp, it.key, it.value, it.headers) for it in new]
            if not new or (offset := new[-1].offset + 1) >= found.high_watermark:
                return records

    def look_up(self, topic, time, partition=0, version=6):
        """An offset with its timestamp."""
        wanted = {"name": topic, "partitions": {"partition_index": partition, "timestamp": time}}
        response = self.at_leader(topic, partition, "ListOffsets", version, replica_id=-1, topics=wanted)
        [found] = response.topics[0].partitions
        return error_in(found) or (found.offset, found.timestamp)

    def trim(self, topic, offset, partition=0):
        wanted = {"name": topic, "partitions": {"partition_index": partition, "offset": offset}}
        response = self.at_leader(topic, partition, "DeleteRecords", 2, topics=wanted, timeout_ms=60_000)
        return error_in(response) or response.topics[0].partitions[0].low_watermark

    def commit(self, group, topic, offset, partition=0, text="", version=8, **member):
        new = {"partition_index": partition, "committed_offset": offset, "committed_metadata": text}
        fields = {"group_id": group, "topics": {"name": topic, "partitions": new}} | member
        return error_in(self.at_coordinator(group, "OffsetCommit", version, **fields))

    def committed(self, group, topic, partition=0, version=7):
        wanted = {"name": topic, "partition_indexes": [partition]}
        response = self.at_coordinator(group, "OffsetFetch", version, group_id=group, topics=wanted)
        return error_in(response) or [(it.committed_offset, it.metadata) for it in response.topics[0].partitions]

    def delete_offset(self, group, topic, partition=0):
        wanted = {"name": topic, "partitions": {"partition_index": partition}}
        return error_in(self.at_coordinator(group, "OffsetDelete", 0, group_id=group, topics=wanted))

    def delete_group(self, group):
        return error_in(self.at_coordinator(group, "DeleteGroups", 2, groups_names=[group]))

    def group(self, group):
        [found] = self.at_coordinator(group, "DescribeGroups", 5, groups=[group]).groups
        instances = sorted(it.group_instance_id or "" for it in found.members)
        return error_in(found) or (found.group_state, found.protocol_type, found.protocol_data, instances)
