/** A phone on a train publishes and subscribes. Its connection drops repeatedly, with responses in flight. */
import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { install } from "@sinonjs/fake-timers";
import { connect, type BusError, type Client } from "../src/index.js";
import { BAD_SCHEMA, Broker, pause, randomFrom } from "./broker.js";

const EVENTS = 600;
const KEYS = 10;
const SEEDS = Number(process.env.RESUME_SEEDS ?? 10);
const FIRST = Number(process.env.RESUME_FIRST ?? 1);
const SIMULATED_MS_MAX = 3_600_000;

describe("each event is delivered once and in order despite lost connections", () => {
  for (let seed = FIRST; seed < FIRST + SEEDS; seed++) {
    test(`RESUME_FIRST=${seed}`, () => simulate(seed));
  }
  test("also if an event is rejected while an earlier batch is unconfirmed", () => simulate(34));
  for (const seed of [1, 2, 3]) {
    test(`also if a policy is too slow for large batches, seed ${seed}`, () => simulate(seed, 20));
  }
});

/** Runs on a simulated clock with seeded backoff, so that a seed repeats its run exactly. */
async function simulate(seed: number, policyCountMax = Infinity): Promise<void> {
  const clock = install({ now: 1, toFake: ["setTimeout", "clearTimeout", "setInterval", "clearInterval", "Date"] });
  // Timers fire late on a busy device, and only once a second in a background tab.
  const [precise, resolutionMs] = [setTimeout, [1, 50, 100, 300, 1_000][seed % 5]];
  globalThis.setTimeout = ((act: () => void, ms = 0) =>
    precise(act, ms + resolutionMs - ((clock.now + Math.floor(ms)) % resolutionMs))) as typeof setTimeout;
  const broker = new Broker((Math.random = randomFrom(seed)), 1 + (seed % 3));
  broker.policyCountMax = policyCountMax;
  const client = connect({
    url: "ws://bus.example.com",
    getToken: () => "a.b.c",
    retryMs: { first: 100, longest: 1_000 },
    WebSocket: broker.WebSocket,
  });
  const journey = travel(broker, client, seed % 2 === 0).finally(() => client.close());
  const ended = journey.then(() => "ended");
  try {
    while ((await Promise.race([ended, clock.nextAsync()])) !== "ended")
      assert.ok(clock.now < SIMULATED_MS_MAX, "the subscriber still waits for events");
  } finally {
    globalThis.setTimeout = precise;
    clock.uninstall();
  }
}

async function travel(broker: Broker, client: Client, grows: boolean): Promise<void> {
  const events = client.subscribe({ topic: "train.events", from: "latest" });
  await events.started;
  broker.faultRate = 0.1;
  const receipts = publish(broker, client, grows);
  const wanted = Array.from({ length: EVENTS }, (_, number) => number).filter((number) => !isBad(number));
  const found: number[] = [];
  const places: string[] = Array.from({ length: EVENTS }, () => "VALIDATION_ERROR");
  for await (const event of events) {
    const { number } = event.json<{ number: number }>();
    places[number] = `${event.partition}/${event.offset}`;
    if (found.push(number) === wanted.length) break;
  }
  for (let key = 0; key < KEYS; key++) {
    const ofKey = (number: number): boolean => number % KEYS === key;
    assert.deepEqual(found.filter(ofKey), wanted.filter(ofKey), `key ${key}`);
  }
  assert.deepEqual(await receipts, places, "every receipt has the right position");
  const written = broker.partitions.reduce((sum, { end }) => sum + end, 0);
  assert.equal(written, wanted.length);
  assert.ok(broker.cuts > 1, "connections were lost");
}

/** Returns each event's partition and offset, or its error code. */
async function publish(broker: Broker, client: Client, grows: boolean): Promise<string[]> {
  const places: Promise<string>[] = [];
  for (let number = 0; number < EVENTS; number++) {
    if (broker.random() < 0.2) await pause(broker.random() * 30);
    if (grows && number === EVENTS / 2) broker.grow(broker.partitions.length + 2);
    const schema = isBad(number) ? BAD_SCHEMA : "";
    const receipt = client.publish("train.events", { number }, { key: `key-${number % KEYS}`, schema });
    places.push(
      receipt.then(
        ({ partition, offset }) => `${partition}/${offset}`,
        (error: unknown) => (error as BusError).code,
      ),
    );
  }
  return await Promise.all(places);
}

function isBad(number: number): boolean {
  return number % 97 === 50;
}
