/** Deleting a key from a compacted topic whose producers use different hashes. */
import assert from "node:assert/strict";
import { test } from "node:test";
import { decodeBatches } from "../src/batch.js";
import { Partitioner } from "../src/codes.js";
import { connect, type Client } from "../src/index.js";
import { Broker, randomFrom } from "./broker.js";

const TOPIC = "t.events";

test("a tombstone deletes a key that another hash has placed", async () => {
  const broker = new Broker(randomFrom(1), 3);
  broker.compaction = {};
  const open = (): Client => connect({ url: "ws://a", getToken: () => "a.b.c", WebSocket: broker.WebSocket });
  const keys = Array.from({ length: 12 }, (_, index) => `key-${index}`);
  const writer = open();
  const values = await Promise.all(keys.map((key) => writer.publish(TOPIC, "1", { key })));
  await writer.close();

  broker.partitioner = Partitioner.MURMUR2;
  const client = open();
  const usual = await Promise.all(keys.map((key) => client.publishTombstone(TOPIC, key)));
  await client.close();

  const expected = keys.flatMap((key, index) => [values[index], usual[index]].map((at) => `${key}/${at.partition}`));
  const deleted = broker.partitions
    .flatMap(({ log }, partition) => log.flatMap(({ bytes }) => [...decodeBatches(bytes, TOPIC, partition)]))
    .flatMap((batch) => batch.events())
    .filter((event) => event.isTombstone)
    .map((event) => `${event.key}/${event.partition}`);
  assert.ok(deleted.length > keys.length);
  assert.deepEqual(deleted.sort(), [...new Set(expected)].sort());
});
