// The calls of libraries.py, with KafkaJS.
const { createInterface } = require("node:readline");
const { ConfigResourceTypes, ConfigSource, Kafka, Partitioners, logLevel } = require("kafkajs");

const common = {
  brokers: process.argv[2].split(","),
  sasl: { mechanism: "plain", username: "token", password: process.env.TOKEN },
  logLevel: logLevel.NOTHING,
  connectionTimeout: 30_000,
};
const admin = new Kafka(common).admin();
const clients = new Map();
const type = ConfigResourceTypes.TOPIC;
const entries = (settings) => Object.entries(settings).map(([name, value]) => ({ name, value }));

function failure(error) {
  const cause = error.cause ?? error.errors?.[0];
  return cause ? failure(cause) : { error: error.code ?? String(error) };
}

function messageOf({ headers: pairs = [], ...fields }) {
  const headers = {};
  for (const [key, value] of pairs) (headers[key] ??= []).push(value);
  return { partition: 0, headers, ...fields };
}

const calls = {
  async producer({ name, idempotent, acks, timeout_ms }) {
    const retry = { retries: 30, maxRetryTime: 1000 };
    const options = { idempotent, retry, createPartitioner: Partitioners.DefaultPartitioner };
    const client = new Kafka({ ...common, requestTimeout: timeout_ms }).producer(options);
    clients.set(name, { client, acks, outcomes: [], sent: Promise.resolve() });
    await client.connect();
  },
  // KafkaJS keeps the order only if each send waits for the one before.
  async send({ name, topic, records }) {
    const producer = clients.get(name);
    producer.sent = producer.sent
      .then(() => producer.client.send({ topic, acks: producer.acks, messages: records.map(messageOf) }))
      .then(([stored]) => records.map((_, index) => (stored ? Number(stored.baseOffset) + index : -1)))
      .catch((error) => records.map(() => failure(error)))
      .then((outcomes) => producer.outcomes.push(...outcomes));
  },
  async flush({ name }) {
    await clients.get(name).sent;
    return clients.get(name).outcomes.splice(0);
  },
  async join({ name, topic, group }) {
    const options = { groupId: group, heartbeatInterval: 200, maxWaitTimeInMs: 100, metadataMaxAge: 500 };
    const client = new Kafka(common).consumer(options);
    const member = { client, partitions: [], records: [] };
    clients.set(name, member);
    client.on(client.events.GROUP_JOIN, ({ payload }) => (member.partitions = payload.memberAssignment[topic] ?? []));
    await client.connect();
    await client.subscribe({ topic, fromBeginning: true });
    await client.run({
      async eachMessage({ partition, message: { offset, key, value, headers, timestamp } }) {
        const pairs = Object.entries(headers).flatMap(([name, all]) => [all].flat().map((it) => [name, String(it)]));
        member.records.push([partition, Number(offset), key?.toString(), value?.toString(), pairs, Number(timestamp)]);
      },
    });
  },
  poll: async ({ name }) => [clients.get(name).partitions, clients.get(name).records.splice(0)],
  async close({ name }) {
    await clients.get(name)?.client.disconnect();
    clients.delete(name);
  },
  async create({ name, settings }) {
    const topic = { topic: name, numPartitions: 1, replicationFactor: 1, configEntries: entries(settings) };
    await admin.createTopics({ topics: [topic], waitForLeaders: false });
  },
  async alter({ name, settings }) {
    await admin.alterConfigs({ resources: [{ type, name, configEntries: entries(settings) }] });
  },
  async overrides({ name }) {
    const { resources } = await admin.describeConfigs({ resources: [{ type, name }] });
    const own = resources[0].configEntries.filter((it) => it.configSource === ConfigSource.TOPIC_CONFIG);
    return Object.fromEntries(own.map((it) => [it.configName, it.configValue]));
  },
  offset_at: async ({ name, time }) => Number((await admin.fetchTopicOffsetsByTimestamp(name, time))[0].offset),
};

async function main() {
  await admin.connect();
  for await (const line of createInterface({ input: process.stdin })) {
    const call = JSON.parse(line);
    console.log(JSON.stringify((await calls[call.call](call).catch(failure)) ?? null));
  }
  process.exit();
}

main();
