/** The client of the HTTP API, against scripted responses. shop.test.ts runs it against a cluster. */
import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer, type IncomingMessage, type ServerResponse } from "node:http";
import type { AddressInfo } from "node:net";
import { text } from "node:stream/consumers";
import { test, type TestContext } from "node:test";
import { httpClient } from "../src/index.js";
import { EVENTS_SILENCE_MS_MAX } from "../src/limits.js";

const JOB = "a.jobs/0/7";

type Reply = (response: ServerResponse, request: IncomingMessage) => unknown;

/** Serves one reply to each request. The client's tokens are numbered. */
async function serve(context: TestContext, ...replies: Reply[]) {
  const requests: IncomingMessage[] = [];
  const server = createServer((request, response) => replies[requests.push(request) - 1](response, request));
  await once(server.listen(0, "127.0.0.1"), "listening");
  context.after(() => {
    server.close().closeAllConnections();
  });
  const url = `http://127.0.0.1:${(server.address() as AddressInfo).port}/arqon`;
  return { api: httpClient({ url, getToken: () => `token${requests.length}` }), requests };
}

function message(event: string, id: string, data: object = {}): string {
  return `${id && `id: ${id}\n`}event: ${event}\ndata: ${JSON.stringify({ job: JOB, ...data })}\n\n`;
}

function stream(ending: "end" | "reset" | "stay open", ...messages: string[]): Reply {
  return (response) => {
    response.writeHead(200, { "content-type": "text/event-stream" });
    response.write(`:\n\n${messages.join("")}`, () => ending === "reset" && response.destroy());
    if (ending === "end") response.end();
  };
}

function json(status: number, document: object): Reply {
  return (response) => response.writeHead(status).end(JSON.stringify(document));
}

function eventDocument(payload: string, fields: object = {}): object {
  const rest = { time_ms: "5", id: "", key: "", schema: "", headers: {}, cause: null, outcome: null };
  return { position: "a.results/0/3", payload, ...rest, ...fields };
}

const item = (id: string): string => message("item", id, { item: id });
const end = (payload = "[]"): string => message("end", "end", { state: "", result: eventDocument(payload) });

async function all<T>(values: AsyncIterable<T>, seen: T[] = []): Promise<T[]> {
  for await (const value of values) seen.push(value);
  return seen;
}

test("events resume after the last id, and none is lost or repeated", async (context) => {
  const log = message("log", "", { text: "é" });
  const { api, requests } = await serve(
    context,
    stream("end", message("job", "1"), log, "id: 2\nevent: prog"),
    (response) => response.writeHead(502).end("<h1>Bad Gateway</h1>"),
    json(503, { code: "TIMED_OUT", message: "" }),
    stream("reset"),
    stream("end", log, message("progress", "2", { done: "1", total: "0" }), message("of-a-later-server", "3")),
    stream("stay open", message("end", "4", { state: "gone", result: null })),
  );
  assert.deepEqual(await all(api.events({ topic: "a.jobs", partition: 0, offset: 7 })), [
    { kind: "job", job: JOB },
    { kind: "log", job: JOB, text: "é" },
    { kind: "progress", job: JOB, done: 1, total: 0 },
    { kind: "end", job: JOB, state: "gone", result: undefined },
  ]);
  assert.equal(requests[0].url, "/arqon/api/v1/queues/a.jobs/jobs/0/7/events");
  const ids = requests.map(({ headers }) => headers["last-event-id"]);
  assert.deepEqual(ids, [undefined, "1", "1", "1", "1", "3"]);
});

test("a silent connection is replaced", async (context) => {
  const silent: Reply = () => {
    context.mock.timers.tick(EVENTS_SILENCE_MS_MAX);
    context.mock.timers.reset();
  };
  const { api } = await serve(context, silent, stream("end", item("a"), end()));
  context.mock.timers.enable({ apis: ["setTimeout"] });
  assert.deepEqual(await all(api.items(JOB)), ["a"]);
});

test("a rejected token is replaced once, and a permanent error ends the events", async (context) => {
  const expired = { code: "TOKEN_EXPIRED", message: "expired" };
  const { api, requests } = await serve(
    context,
    stream("end", item("a"), message("failure", "", expired)),
    stream("end", item("b"), message("failure", "", expired)),
    json(401, expired),
    stream("end", message("failure", "", { code: "AUTHORIZATION_DENIED", message: "may not read" })),
    json(200, {}),
  );
  const seen: unknown[] = [];
  await assert.rejects(all(api.items(JOB), seen), { code: "AUTHENTICATION_FAILED", exact: "TOKEN_EXPIRED" });
  assert.deepEqual(seen, ["a", "b"]);
  assert.equal(requests[2].headers.authorization, "Bearer token2");
  await assert.rejects(all(api.items(JOB)), {
    name: "BusError",
    code: "AUTHORIZATION_DENIED",
    message: "may not read",
  });
  await assert.rejects(all(api.items(JOB)), { code: "BAD_DATA" });
});

test("items report a restart and a job that did not succeed", async (context) => {
  const restarted = stream("end", item("a"), message("restart", "2"), item("b"), end());
  const failed = stream("end", item("a"), end('{"error": "no tea"}'));
  const { api } = await serve(context, restarted, restarted, failed, stream("end", message("end", "1")));
  const seen: unknown[] = [];
  assert.deepEqual(await all(api.items(JOB, { onRestart: () => seen.push("restart") }), seen), ["a", "restart", "b"]);
  await assert.rejects(all(api.items(JOB)), { code: "RESTARTED" });
  await assert.rejects(all(api.items(JOB)), { code: "JOB_FAILED", message: "no tea" });
  await assert.rejects(all(api.items(JOB)), { code: "NO_RESULT" });
});

test("aborting or leaving the loop closes the connection", async (context) => {
  const { api, requests } = await serve(context, stream("stay open", item("a")), stream("stay open", item("a")));
  const controller = new AbortController();
  for (const index of [0, 1]) {
    const items = api.items(JOB, index ? { signal: controller.signal } : {});
    await items.next();
    const closed = new Promise((resolve) => requests[index].socket.on("close", resolve));
    const next = index ? assert.rejects(items.next(), { name: "AbortError" }) : items.return();
    if (index) controller.abort();
    await Promise.all([next, closed]);
  }
});

test("questions are listed across pages, with their payloads", async (context) => {
  const page = (input: object, cursor: string | null) => json(200, { questions: [{ position: JOB, input }], cursor });
  const headers = { "arqonbus-large-payload": "name" };
  const { api, requests } = await serve(
    context,
    page(eventDocument("loaded", { headers }), "a&b"),
    json(503, { code: "NOT_LEADER" }),
    page(eventDocument("", { payload: undefined, payload_base64: "/wA=" }), "c"),
    page(eventDocument("", { headers, payload_artifact: "name" }), null),
  );
  const [loaded, binary, large] = await all(api.questions("a.jobs"));
  assert.deepEqual([loaded.job, loaded.input.text(), [...binary.input.payload]], [JOB, "loaded", [255, 0]]);
  assert.throws(() => large.input.text(), { code: "LARGE_PAYLOAD" });
  assert.equal(requests[2].url, "/arqon/api/v1/queues/a.jobs/questions?cursor=a%26b");
});

test("an answer is sent once, as JSON", async (context) => {
  const { api, requests } = await serve(
    context,
    async (response, request) => response.end(JSON.stringify({ answered_by: await text(request) })),
    json(409, { code: "ALREADY_EXISTS", message: "answered by ada" }),
    (response) => response.destroy(),
  );
  assert.equal(await api.answer(JOB, "yes"), '"yes"');
  await assert.rejects(api.answer(JOB, true), { code: "ALREADY_EXISTS", message: "answered by ada" });
  await assert.rejects(api.answer(JOB, true), { code: "CONNECTION_LOST" });
  await assert.rejects(api.answer(JOB, undefined), { code: "INVALID" });
  for (const job of ["a.jobs", "../0/7", "a.jobs/0/7/cancel"]) {
    await assert.rejects(api.answer(job, true), { code: "INVALID", field: "job" });
  }
  assert.equal(requests.length, 3);
});
