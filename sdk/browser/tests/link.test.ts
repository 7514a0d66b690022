import assert from "node:assert/strict";
import { test } from "node:test";
import { BusError, connect, type ConnectOptions, type Status } from "../src/index.js";
import { Broker, randomFrom } from "./broker.js";

const retryMs = { first: 1, longest: 10 };

function options(broker: Broker, getToken: ConnectOptions["getToken"], statuses: Status[] = []): ConnectOptions {
  const onStatus = (status: Status): void => void statuses.push(status);
  return { url: "https://bus.example.com", getToken, retryMs, onStatus, WebSocket: broker.WebSocket };
}

test("two rejected initial tokens close the client and fail all calls", async () => {
  const broker = new Broker(randomFrom(1), 1);
  broker.tokens.add("good");
  const statuses: Status[] = [];
  let asked = 0;
  const client = connect(options(broker, () => `bad-${++asked}`, statuses));
  const refused = { name: "BusError", code: "AUTHENTICATION_FAILED", closeCode: 4401, message: /not ours/ };
  await assert.rejects(client.publish("t.events", "x"), refused);
  await assert.rejects(client.subscribe({ topic: "t.events" }).next(), refused);
  assert.equal(asked, 2, "a second token is tried");
  assert.equal(statuses.at(-1)?.state, "closed");
  assert.equal(client.status.error?.closeCode, 4401);
});

const tooOld = { code: "UNSUPPORTED_VERSION", message: /0\.6\.0 or later, then run `arqon cluster finish-upgrade`/ };

test("an outdated Shield closes the client without a second attempt", async () => {
  const broker = new Broker(randomFrom(1), 1);
  broker.isOutdated = true;
  let asked = 0;
  const client = connect(options(broker, () => `token-${++asked}`));
  await assert.rejects(client.publish("t.events", "x"), tooOld);
  assert.equal(asked, 1);
  assert.equal(client.status.state, "closed");
});

test("a cluster below the minimum format is refused until its upgrade is finished", async () => {
  const broker = new Broker(randomFrom(1), 1);
  broker.format -= 1;
  const client = connect(options(broker, () => "a.b.c"));
  await assert.rejects(client.publish("t.events", "x"), tooOld);
  await assert.rejects(client.subscribe({ topic: "t.events" }).next(), tooOld);
  broker.format += 1;
  assert.equal((await client.publish("t.events", "x")).offset, 0);
  await client.close();
});

test("a revoked token is replaced, and pending events are written", async () => {
  const broker = new Broker(randomFrom(2), 1);
  broker.tokens.add("one");
  let token = "one";
  const client = connect(options(broker, () => Promise.resolve(` ${token}\r\n`)));
  await client.publish("t.events", "before");
  broker.tokens.clear();
  broker.tokens.add("two");
  for (const socket of broker.sockets) socket.cut(4402);
  const receipt = client.publish("t.events", "after");
  // The user is logged out: every token is rejected until the next login.
  while (client.status.error?.closeCode !== 4401) await new Promise((resolve) => setTimeout(resolve, 1));
  token = "two";
  assert.equal((await receipt).offset, 1);
  await client.close();
});

test("close waits for in-flight events, and ends subscriptions", async () => {
  const broker = new Broker(randomFrom(3), 2);
  const client = connect(options(broker, () => "a.b.c"));
  const events = client.subscribe({ topic: "t.events" });
  const receipts = [1, 2, 3].map((number) => client.publish("t.events", { number }));
  await events.next();
  await client.close();
  assert.equal((await Promise.all(receipts)).length, 3);
  for await (const event of events) assert.ok(event);
  await assert.rejects(client.publish("t.events", "late"), { code: "CLOSED" });
});

test("a topic's size limit fails only the event above it, and a raised one keeps the order", async () => {
  const broker = new Broker(randomFrom(7), 1);
  broker.messageSizeMax = 100;
  const client = connect(options(broker, () => "a.b.c"));
  const publish = async (size: number) => (await client.publish("t.events", new Uint8Array(size))).offset;
  const refused = assert.rejects(publish(101), /payload has 101 bytes, the limit is 100/);
  assert.equal(await publish(100), 0);
  await refused;
  broker.messageSizeMax = 200;
  assert.deepEqual(await Promise.all([publish(200), publish(1)]), [1, 2]);
  await client.close();
});

test("an event aborted before it is sent is never written", async () => {
  const broker = new Broker(randomFrom(4), 1);
  const client = connect(options(broker, () => "a.b.c"));
  const never = new AbortController();
  const refused = assert.rejects(client.publish("t.events", "withdrawn", { signal: never.signal }), /changed my mind/);
  never.abort(new Error("changed my mind"));
  await refused;
  assert.equal((await client.publish("t.events", "next")).offset, 0);
  await client.close();
});

test("a subscription resumes from a saved position", async () => {
  const broker = new Broker(randomFrom(5), 2);
  const client = connect(options(broker, () => "a.b.c"));
  const keys = ["a", "b", "c", "d", "e", "f", "g", "h"];
  for (const key of keys) await client.publish("t.events", key, { key });
  const read: string[] = [];
  const first = client.subscribe({ topic: "t.events" });
  for await (const event of first) if (read.push(event.text()) === 3) break;
  for await (const event of client.subscribe({ topic: "t.events", from: first.position })) {
    if (read.push(event.text()) === 8) break;
  }
  assert.deepEqual(read.sort(), keys);
  await client.close();
});

test("only a subscription to the earliest events follows a log start that moves before its first fetch", async (t) => {
  const broker = new Broker(randomFrom(7), 1);
  const client = connect(options(broker, () => "a.b.c"));
  t.after(() => client.close());
  for (const text of ["expired", "kept"]) await client.publish("t.events", text);
  broker.logStart = 1;
  assert.equal((await client.subscribe({ topic: "t.events" }).next()).value?.text(), "kept");
  await assert.rejects(client.subscribe({ topic: "t.events", from: 0 }).next(), { code: "OFFSET_OUT_OF_RANGE" });
});

test("invalid arguments are rejected before anything is sent", async () => {
  const broker = new Broker(randomFrom(6), 1);
  const good = options(broker, () => "a.b.c");
  assert.throws(() => connect({ ...good, url: "bus" }), { field: "url" });
  assert.throws(() => connect({ ...good, url: "ftp://bus" }), /url has the protocol ftp:, expected wss:/);
  const client = connect(good);
  assert.throws(() => client.subscribe({ topic: "t.events", from: "yesterday" }), { field: "from" });
  assert.throws(() => client.subscribe({ topic: "t.events", from: "v1:u.events::0" }), /a position in u\.events/);
  await assert.rejects(client.publish("", "x"), { field: "topic" });
  await assert.rejects(client.publish("t", new Uint8Array(2 << 20)), /payload has 2097152 bytes, the limit is 1048576/);
  await client.close();
  const spaced = connect(options(broker, () => "<html>log in</html>"));
  await assert.rejects(spaced.publish("t.events", "x"), (error: BusError) => error.field === "getToken");
});
