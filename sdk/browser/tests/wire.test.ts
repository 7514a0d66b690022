import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { decodeBatches, encodeBatch, encodeRecord } from "../src/batch.js";
import { decodeFrame, encodeFrame } from "../src/frame.js";
import { murmur2, xxh128, xxh3 } from "../src/hash.js";
import { encodePayload } from "../src/payload.js";

const fixture = (name: string): Uint8Array => new Uint8Array(readFileSync(`../../proto/fixtures/${name}.bin`));

for (const name of ["plain", "lz4", "zstd", "stamped"]) {
  test(`a batch of the first release is read: ${name}`, () => {
    const batches = [...decodeBatches(fixture(`batch-v1-${name}`), "nvm.results", 1)];
    const events = batches.flatMap((batch) => batch.events());
    assert.deepEqual(
      events.map(({ offset, payload }) => [offset, payload]),
      [0, 1, 2].map((number) => [77 + number, new Uint8Array(100 + number).fill(number)]),
    );
    const [, event] = events;
    assert.equal(event.id, "01010101-0101-0101-0101-010101010101");
    assert.deepEqual([event.key, event.schema, event.timeMs], ["k\x01", "arqonbus.nvm.job.v1", 1_700_000_000_123]);
    assert.match(event.headers.traceparent, /^00-0af7/);
    assert.equal(event.cause?.offset, name === "stamped" ? 21 : undefined);
  });
}

test("XXH3-128 agrees with libxxhash for stream ids of every size class", () => {
  const bytes = Uint8Array.from({ length: 4_096 }, (_, at) => (at * 131 + 7) % 251);
  const sizes = [...Array.from({ length: 300 }, (_, index) => index + 1), 1_024, 1_025, 4_096];
  const all = createHash("sha256");
  for (const size of sizes) all.update(xxh128(bytes.subarray(0, size)));
  assert.equal(all.digest("hex"), "e0f24e79138d35915b68a7f24cc9405a44cf2c22cc942d1e07767cd4b5953fd1");
});

test("a flipped bit is noticed", () => {
  const batch = fixture("batch-v1-plain");
  for (const at of [20, batch.length - 1]) {
    const damaged = batch.slice();
    damaged[at] ^= 1;
    assert.throws(() => [...decodeBatches(damaged, "t", 0)].flatMap((batch) => batch.events()), { code: "BAD_DATA" });
  }
});

test("a frame of the first release round-trips", () => {
  const { frame, batches } = decodeFrame(fixture("frame-v1-fetch"));
  assert.equal(frame.body?.$case === "fetch" && frame.body.value.topic, "nvm.results");
  assert.deepEqual(encodeFrame(frame, batches), fixture("frame-v1-fetch"));
});

test("a record round-trips", () => {
  const headers: [string, string][] = [
    ["language", "en"],
    ["__proto__", "Größe"],
  ];
  const record = {
    type: 0,
    schema: "example.order.v1",
    key: encodePayload("ada"),
    headers,
    payload: encodePayload([1]),
  };
  const stamp = { id: new Uint8Array(16), epoch: 1, sequence: 2 ** 40 };
  const [batch] = decodeBatches(encodeBatch([encodeRecord(record)], stamp), "t", 0);
  const [event] = batch.events();
  assert.deepEqual([event.key, event.schema, event.json()], ["ada", "example.order.v1", [1]]);
  assert.deepEqual(Object.entries(event.headers), headers);
});

test("murmur2 matches Kafka clients", () => {
  // The expected partitions were computed by kafka-python 3.0.13.
  const keys = ["", "a", "21", "abc", "four", "foobar", "größe€", "a-little-bit-long-string"];
  const partitions = keys.map((key) => murmur2(encodePayload(key)) % 1_000);
  assert.deepEqual(partitions, [681, 524, 340, 107, 654, 166, 888, 112]);
});

test("key hashes match the Rust client", () => {
  // Expected values from the Rust client's xxhash library, with one key for each size class of the algorithm.
  const hashes: [string, bigint][] = [
    ["a", 16629034431890738719n],
    ["order-17", 2543671532102667198n],
    ["customer-1234567", 14800337747643398281n],
    ["x".repeat(40), 2486594078963106252n],
    ["x".repeat(200), 5831900175964364371n],
    ["x".repeat(300), 11948529612910769492n],
  ];
  for (const [key, hash] of hashes) assert.equal(xxh3(encodePayload(key)), hash, key);
});

test("a payload that JSON cannot represent is rejected", () => {
  const refused: [unknown, RegExp][] = [
    [{ volts: [1, NaN] }, /^payload has NaN in "1"/],
    [new Map([[1, 2]]), /^payload is Map/],
    [new Blob(["x"]), /^payload is Blob/],
    [undefined, /^payload is Undefined/],
    [10n, /^payload is not valid JSON: .*BigInt/],
  ];
  for (const [payload, message] of refused) {
    assert.throws(() => encodePayload(payload), { code: "INVALID", field: "payload", message });
  }
  assert.deepEqual(encodePayload({}), encodePayload("{}"));
  assert.deepEqual(encodePayload(new Uint16Array([258])), new Uint8Array([2, 1]));
});

test("only the exact form is a tombstone", () => {
  const sent = [
    { value: "true", size: 0, isTombstone: true },
    { value: "true", size: 1, isTombstone: false },
    { value: "false", size: 0, isTombstone: false },
  ];
  const records = sent.map(({ value, size }) =>
    encodeRecord({
      type: 0,
      schema: "",
      key: new Uint8Array(1),
      headers: [["arqonbus-tombstone", value]],
      payload: new Uint8Array(size),
    }),
  );
  const [batch] = decodeBatches(encodeBatch(records, { id: new Uint8Array(16), epoch: 1, sequence: 0 }), "t", 0);
  const read = batch.events().map(({ headers, payload, isTombstone }) => ({
    value: headers["arqonbus-tombstone"],
    size: payload.length,
    isTombstone,
  }));
  assert.deepEqual(read, sent);
});
