// Creates a topic, produces to it, consumes it in a group, and prints what it has read.
const { CompressionTypes, Kafka, Partitioners, logLevel } = require("kafkajs");

async function main(bootstrap, topic, groupId) {
  const sasl = { mechanism: "plain", username: "token", password: process.env.ARQON_TOKEN };
  const kafka = new Kafka({ brokers: bootstrap.split(","), sasl, logLevel: logLevel.NOTHING });
  const admin = kafka.admin();
  const producer = kafka.producer({ idempotent: true, createPartitioner: Partitioners.DefaultPartitioner });
  const consumer = kafka.consumer({ groupId, maxWaitTimeInMs: 100 });
  await Promise.all([admin, producer, consumer].map((client) => client.connect()));

  await admin.createTopics({ topics: [{ topic, numPartitions: 1 }] });
  const messages = [{ key: "key", value: "value", headers: { a: "b" } }];
  await producer.send({ topic, messages, compression: CompressionTypes.GZIP });
  await consumer.subscribe({ topic, fromBeginning: true });
  const committed = new Promise((resolve) => consumer.on(consumer.events.COMMIT_OFFSETS, resolve));
  await consumer.run({
    eachMessage: async ({ message }) => console.log(`${message.key} ${message.value} a=${message.headers.a}`),
  });
  await committed;
  await Promise.all([admin, producer, consumer].map((client) => client.disconnect()));
}

main(...process.argv.slice(2));
