import assert from "node:assert/strict";
import { test, type TestContext } from "node:test";
import { install } from "@sinonjs/fake-timers";
import { connect, type Client, type StreamReader } from "../src/index.js";
import { BAD_SCHEMA, Broker, pause, randomFrom } from "./broker.js";

const topic = "t.streams";

/** Runs a test on a simulated clock. */
function simulated(
  name: string,
  run: (client: Client, broker: Broker, t: TestContext) => Promise<void>,
  seed = 1,
): void {
  test(name, async (t) => {
    const clock = install({ now: 1, toFake: ["setTimeout", "clearTimeout", "Date"] });
    t.after(() => {
      clock.uninstall();
    });
    const broker = new Broker((Math.random = randomFrom(seed)), 1);
    const client = connect({ url: "ws://bus", getToken: () => "a.b.c", WebSocket: broker.WebSocket });
    const outcome = run(client, broker, t).finally(() => client.close());
    outcome.catch(() => undefined);
    while (client.status.state !== "closed" && clock.now < 3_600_000) await clock.tickAsync(100);
    assert.equal(client.status.state, "closed");
    await outcome;
  });
}

async function summarize(reader: StreamReader): Promise<string[]> {
  const items = [];
  for await (const item of reader) {
    if (item.kind === "chunk") items.push(`${item.number}=${new TextDecoder().decode(item.payload)}`);
    else if (item.kind === "gap") items.push(`${item.from}..${item.to}`);
    else if (item.kind === "end") items.push(`end ${item.count} ${item.error ?? ""}`.trim());
    else items.push(item.kind);
  }
  return items;
}

async function throughFaults(client: Client, broker: Broker): Promise<void> {
  broker.faultRate = 0.2;
  const writer = await client.beginStream(topic, "m");
  const chunks = [];
  for (let number = 0; number < 100; number++) {
    chunks.push(`${await writer.write(number)}=${number}`);
    if (number === 50) broker.grow(3);
    await pause(broker.random() * 100);
  }
  await writer.end();
  broker.faultRate = 0;
  assert.ok(broker.cuts > 0);
  assert.deepEqual(await summarize(await client.readStreams({ topic, stream: "m" })), ["start", ...chunks, "end 100"]);
}

for (const seed of [1, 2, 3]) {
  simulated(
    `chunks are written once and in order despite lost connections and added partitions, seed ${seed}`,
    throughFaults,
    seed,
  );
}

simulated("deleted chunks are a gap, and an empty chunk is not an end", async (client, broker) => {
  const writer = await client.beginStream(topic, "m");
  for (const chunk of ["a", "b", ""]) await writer.write(chunk);
  await writer.end();
  await assert.rejects(writer.write("late"), { code: "CLOSED" });
  broker.logStart = 3;
  assert.deepEqual(await summarize(await client.readStreams({ topic, stream: "m", from: 0 })), [
    "start",
    "0..2",
    "2=",
    "end 3",
  ]);
});

simulated("a reused id is read at its newest recording", async (client) => {
  for (const [text, count] of [
    ["a", 1],
    ["b", 100],
  ] as const) {
    const writer = await client.beginStream(topic, "m");
    for (let number = 0; number < count; number++) await writer.write(text);
    await writer.end();
  }
  const newest = await summarize(await client.readStreams({ topic, stream: "m" }));
  assert.deepEqual([newest[1], newest.at(-1)], ["0=b", "end 100"]);
  const oldest = await summarize(await client.readStreams({ topic, stream: "m", from: "earliest" }));
  assert.deepEqual(oldest, ["start", "0=a", "end 1"]);
});

simulated("nothing is written after a rejected chunk", async (client, broker) => {
  const writer = await client.beginStream(topic, "m");
  await Promise.all(["a", BAD_SCHEMA, "c"].map((chunk) => writer.write(chunk)));
  await assert.rejects(writer.end(), { code: "VALIDATION_ERROR" });
  await pause(10_000);
  assert.equal(broker.partitions[0].end, 2);
});

simulated("a chunk that does not fit in the send buffer is a gap", async (client) => {
  const writer = await client.beginStream(topic, "m");
  // An audio callback does not wait for its writes.
  const writes = Array.from({ length: 32 }, () => writer.write(new Uint8Array(1 << 20)));
  await assert.rejects(writes[31], { code: "OVERLOADED" });
  await writer.write("a");
  await writer.end();
  const items = await summarize(await client.readStreams({ topic, stream: "m", from: 31 }));
  assert.equal(items.at(-1), "end 33");
  assert.deepEqual(items.slice(-3, -1), ["31..32", "32=a"]);
});

simulated("a plain publish to a streams topic warns once, and is read as an event", async (client, _, t) => {
  const warn = t.mock.method(console, "warn", () => undefined);
  for (const text of ["a", "b"]) await client.publish(topic, text, { key: "m" });
  await (await client.beginStream(topic, "m")).end();
  assert.equal(warn.mock.callCount(), 1);
  assert.match(String(warn.mock.calls[0].arguments), /t\.streams.*beginStream/);
  assert.deepEqual(await summarize(await client.readStreams({ topic, stream: "m", from: "earliest" })), [
    "event",
    "event",
    "start",
    "end 0",
  ]);
});

simulated("invalid arguments leave a writer usable, and close ends a waiting reader", async (client) => {
  await assert.rejects(client.beginStream("t.events", "m"), { field: "topic" });
  await assert.rejects(client.readStreams({ topic, stream: "" }), { field: "stream" });
  await assert.rejects(client.beginStream(topic, "m", { headers: { "arqonbus-stream-x": "" } }), { field: "headers" });
  const writer = await client.beginStream(topic, "m");
  await assert.rejects(writer.write(new Uint8Array(2 << 20)), { field: "payload" });
  assert.throws(writer.skipTo.bind(writer, NaN), { field: "number" });
  await writer.write("a");
  const reader = await client.readStreams({ topic });
  const read = summarize(reader);
  await pause(1_000);
  reader.close();
  assert.deepEqual(await read, ["start", "0=a"]);
});
