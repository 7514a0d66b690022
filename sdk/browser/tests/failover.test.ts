/** A client leaves a frozen Shield, and only a frozen one. All times are on a simulated clock. */
import assert from "node:assert/strict";
import { test, type TestContext } from "node:test";
import { install } from "@sinonjs/fake-timers";
import { connect } from "../src/index.js";
import { Broker, randomFrom } from "./broker.js";

const NEVER_MS = 1e9;

/** A client with a pending event, on a connection that its Shield has just stopped reading. */
async function stalled(t: TestContext, hosts = ["a", "b"], frozen: string[] = []) {
  const clock = install({ now: 1, toFake: ["setTimeout", "clearTimeout", "Date"] });
  t.after(() => {
    clock.uninstall();
  });
  const broker = new Broker((Math.random = randomFrom(1)), 1);
  for (const host of frozen) broker.openMs.set(host, NEVER_MS);
  const seen = { losses: 0, isWritten: false };
  const client = connect({
    url: hosts.map((host) => `ws://${host}`),
    getToken: () => "a.b.c",
    WebSocket: broker.WebSocket,
    onStatus: ({ state }) => (seen.losses += Number(state === "waiting")),
  });
  await clock.tickAsync(2_000);
  assert.equal(client.status.state, "open");
  assert.equal(broker.sockets.size, 1);
  await Promise.all([client.publish("t.events", "before"), clock.tickAsync(100)]);
  const [socket] = broker.sockets;
  const resume = socket.stall();
  void client.publish("t.events", "after").then(() => (seen.isWritten = true));
  return { clock, broker, seen, resume, host: new URL(socket.url).host };
}

test("a frozen Shield is left within 5 s, and the event is written once", async (t) => {
  const { clock, broker, seen, resume, host } = await stalled(t);
  broker.openMs.set(host, NEVER_MS);
  await clock.tickAsync(5_000);
  assert.deepEqual(seen, { losses: 1, isWritten: true });
  resume();
  await clock.tickAsync(1_000);
  assert.deepEqual([broker.partitions[0].end, broker.sockets.size], [2, 1]);
});

test("a new client does not wait for frozen addresses", async (t) => {
  assert.equal((await stalled(t, ["a", "b", "c"], ["b", "c"])).host, "a");
});

for (const [cause, openMs] of Object.entries({ backpressure: 1, "a saturated link": 6_000 })) {
  test(`${cause} is not taken for a frozen Shield`, async (t) => {
    const { clock, broker, seen, resume } = await stalled(t);
    broker.openMs.set("a", openMs).set("b", openMs);
    await clock.tickAsync(25_000);
    resume();
    await clock.tickAsync(60_000);
    assert.deepEqual(seen, { losses: 0, isWritten: true });
  });
}

test("a page that is suspended during a probe keeps its connection", async (t) => {
  const { clock, broker, seen, resume, host } = await stalled(t);
  broker.openMs.set(host, NEVER_MS);
  await clock.tickAsync(2_500);
  clock.jump(600_000);
  await clock.tickAsync(100);
  resume();
  await clock.tickAsync(60_000);
  assert.deepEqual(seen, { losses: 0, isWritten: true });
});

test("a dead connection is replaced although its Shield responds to probes", async (t) => {
  const { clock, seen } = await stalled(t);
  await clock.tickAsync(32_000);
  assert.deepEqual(seen, { losses: 1, isWritten: true });
});

test("the only Shield is reported as lost when a probe times out", async (t) => {
  const { clock, broker, seen } = await stalled(t, ["a"]);
  broker.openMs.set("a", NEVER_MS);
  await clock.tickAsync(16_000);
  assert.deepEqual(seen, { losses: 1, isWritten: false });
});
