/** The JSON API and its guards, as a script uses them. */
import assert from "node:assert/strict";
import { once } from "node:events";
import { readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { request as http, type IncomingMessage } from "node:http";
import { request as https } from "node:https";
import { connect } from "node:net";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { text } from "node:stream/consumers";
import { after, before, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { gzipSync } from "node:zlib";
import type { Output, Schemas } from "../ui/api";
import { Cluster, lines } from "./cluster";
import { Contract } from "./contract";

type Failure = { code: string; message: string };
type Job = Output<"/queues/{topic}/jobs", "post">;
type Jobs = Output<"/queues/{topic}/jobs">;
type Events = Output<"/topics/{topic}/events">;

const cluster = new Cluster();
let contract: Contract;

async function call<T = Failure>(
  method: string,
  path: string,
  body?: unknown,
  token = cluster.up.token,
): Promise<T & { http: number }> {
  const url = `${cluster.up.console_url}/api/v1${path}`;
  const headers = { authorization: `Bearer ${token}` };
  const response = await fetch(url, {
    method,
    headers,
    body: typeof body === "object" ? JSON.stringify(body) : (body as string | undefined),
  });
  const document = (await response.json()) as T;
  contract.check(method, url, response.status, document);
  return { ...document, http: response.status };
}

/** `fetch` does not let a caller choose the Host header. */
async function raw(url: string, method: string, headers: Record<string, string>, body = "", ca?: Buffer) {
  const request = (ca ? https : http)(url, { method, headers, ca, servername: "localhost" }).end(body);
  const [response] = (await once(request, "response")) as [IncomingMessage];
  return { status: response.statusCode, headers: response.headers, body: await text(response) };
}

/** Repeats a request until its response is as expected. */
async function until<T>(path: string, isExpected: (response: T) => unknown): Promise<T> {
  const deadline = Date.now() + 120_000;
  for (;;) {
    const response = await call<T>("GET", path);
    if (response.http === 200 && isExpected(response)) return response;
    assert.ok(Date.now() < deadline, `${path}: ${JSON.stringify(response)}`);
    await sleep(100);
  }
}

async function untilVersion(
  name: string,
  isExpected: (version: Schemas["AppReport"]["versions"][number]) => unknown,
): Promise<void> {
  await until<Output<"/apps">>("/apps", ({ apps }) =>
    apps.some((app) => app.versions.some((it) => `${app.name}@${it.version}` === name && isExpected(it))),
  );
}

async function startBooks(version: string): Promise<void> {
  cluster.app("books", version);
  await untilVersion(`books@${version}`, ({ queues }) => queues.filter((queue) => queue.workers > 0).length === 3);
}

/** Returns the path of a new job, once its pipeline is in this state. */
async function submitBook(text: string, state: string): Promise<string> {
  const { position } = await call<Job>("POST", "/queues/book.jobs/jobs", { text });
  const path = `/queues/${position.replace("/", "/jobs/")}`;
  await until<Job>(path, (job) => job.pipeline?.state === state);
  return path;
}

type Message = Partial<Record<"id" | "event" | "data", string>>;

/** Opens the event stream of a job. `until` returns the messages up to the next one of that name, or to the last. */
async function follow(position: string, headers: Record<string, string> = {}, origin = cluster.up.console_url) {
  const url = `${origin}/api/v1/queues/${position.replace("/", "/jobs/")}/events`;
  const request = http(url, { headers: { authorization: `Bearer ${cluster.up.token}`, ...headers } }).end();
  const [response] = (await once(request, "response")) as [IncomingMessage];
  const lines = createInterface(response)[Symbol.asyncIterator]();
  const until = async (name?: string): Promise<Message[]> => {
    const messages: Message[] = [];
    for (let message: Message = {}, line; !(line = await lines.next()).done;) {
      const [, field, value] = /^(\w+): (.*)/.exec(line.value) ?? [];
      if (field) message = { ...message, [field]: value };
      if (field || !message.event) continue;
      contract.checkEvent(message.event, JSON.parse(message.data ?? ""));
      messages.push(message);
      if (message.event === name) break;
      message = {};
    }
    return messages;
  };
  return { response, until };
}

before(async () => {
  await cluster.start(1);
  contract = await Contract.of(cluster.up.console_url);
});
after(() => cluster.stop());

test("a compacted topic is browsed over its gaps in both directions", async () => {
  await cluster.arqon(["topic", "create", "table", "--compact"]);
  for (const key of "abc") await cluster.arqon(["publish", "table", "--key", key], "x\n".repeat(2_000));
  await call("POST", "/topics/table/events?key=b&tombstone=true");
  await cluster.arqon(["topic", "compact", "table", "--yes"]);
  for (const order of ["oldest", "newest"]) {
    const seen = [];
    for (let cursor: string | null = "0:0-6001"; cursor !== null;) {
      const page: Events = await call<Events>("GET", `/topics/table/events?limit=2&order=${order}&cursor=${cursor}`);
      seen.push(...page.events.map((event) => event.tombstone ?? event.offset));
      cursor = page.cursor;
    }
    assert.deepEqual(order === "oldest" ? seen : seen.toReversed(), ["1999", "5999", true]);
  }
  assert.match((await call("GET", "/topics/table/events/0/7")).message, /removed by compaction/);
  await cluster.arqon(["topic", "delete", "table", "--yes"]);
});

test("a script submits a job and waits for its result", async () => {
  await cluster.arqon(["topic", "create", "upper.jobs"]);
  const waiting = await call<Schemas["Job"]>("POST", "/queues/upper.jobs/jobs?id=first&wait=10ms", "early");
  assert.deepEqual([waiting.http, waiting.state, waiting.result], [202, "waiting", null]);

  cluster.worker("upper.jobs", "upper@1", "tr a-z A-Z");
  assert.equal((await call<Schemas["Job"]>("GET", "/queues/upper.jobs/jobs/0/0?wait=1m")).result?.payload, "EARLY");
  const job = await call<Schemas["Job"]>(
    "POST",
    "/queues/upper.jobs/jobs?wait=1m&delay=50ms",
    '{"n": 18446744073709551615}',
  );
  assert.deepEqual([job.http, job.state, job.result?.payload], [200, "succeeded", '{"N": 18446744073709551615}']);
  assert.equal((await call("POST", "/queues/upper.jobs/jobs?id=first&wait=1m", "other")).http, 409);
  const repeated = await call<Schemas["Job"]>("POST", "/queues/upper.jobs/jobs?id=first&wait=1m", "early");
  assert.deepEqual(
    [repeated.duplicate, repeated.position, repeated.result?.payload],
    [true, "upper.jobs/0/0", "EARLY"],
  );

  const blind = await call<Output<"/queues/{topic}/jobs", "post">>(
    "POST",
    "/queues/upper.jobs/jobs?wait=1m",
    "x",
    await cluster.token("blind", ["publish:upper.jobs"]),
  );
  assert.deepEqual([blind.http, blind.ended, blind.result], [200, true, null]);
  assert.match(blind.warnings.join(), /cannot read the job's result/);
});

test("a submission honours Idempotency-Key, gzip and traceparent", async () => {
  await cluster.arqon(["topic", "create", "headers.jobs"]);
  const submit = async (headers: Record<string, string>, body: Uint8Array | string, query = "") => {
    const response = await fetch(`${cluster.up.console_url}/api/v1/queues/headers.jobs/jobs${query}`, {
      method: "POST",
      headers: { authorization: `Bearer ${cluster.up.token}`, ...headers },
      body: typeof body === "string" ? body : new Uint8Array(body),
    });
    return { ...((await response.json()) as Job), http: response.status };
  };
  const traceparent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
  const gzip = { "content-encoding": "gzip" };
  const payload = lines(20_000, (n) => n);
  const first = await submit({ ...gzip, "idempotency-key": "one", traceparent, tracestate: "a=b" }, gzipSync(payload));
  assert.deepEqual([first.http, first.status?.job_id, first.input?.payload], [202, "one", payload]);
  const stored = await cluster.arqon("consume headers.jobs --from earliest --limit 1 --json".split(" "));
  const event = JSON.parse(stored) as { traceparent: string; headers: Record<string, string> };
  assert.deepEqual([event.traceparent, event.headers.tracestate], [traceparent, "a=b"]);
  const again = await submit({ "idempotency-key": '"one"' }, payload);
  assert.deepEqual([again.duplicate, again.position], [true, first.position]);
  assert.equal((await submit({ "idempotency-key": '"one"' }, payload, "?id=one")).duplicate, true);
  assert.equal((await submit({ "idempotency-key": "one" }, payload, "?id=two")).http, 400);

  assert.equal((await submit(gzip, "plain")).http, 400);
  assert.equal((await submit(gzip, gzipSync(payload).subarray(0, -1))).http, 400);
  assert.equal((await submit(gzip, gzipSync("x".repeat(2 << 20)))).http, 413);
  assert.equal((await submit({ "content-encoding": "br" }, "x")).http, 415);
});

test("a submission that waits gets its 202 when the console stops", async () => {
  await cluster.arqon(["topic", "create", "stopped.jobs"]);
  const [address, child] = await cluster.console(["--listen", "127.0.0.1:0"]);
  const headers = { authorization: `Bearer ${cluster.up.token}` };
  const waiting = raw(`http://${address}/api/v1/queues/stopped.jobs/jobs?wait=5m`, "POST", headers, "x");
  await until<Jobs>("/queues/stopped.jobs/jobs", ({ jobs }) => jobs.length === 1);
  child.kill("SIGTERM");
  const { status, body } = await waiting;
  assert.deepEqual([status, (JSON.parse(body) as Job).position], [202, "stopped.jobs/0/0"]);
});

test("events follow a handover and a restart, and resume after any id without a gap or a repeat", async () => {
  cluster.app("writer", "1");
  await untilVersion("writer@1", ({ queues }) => queues.filter((queue) => queue.workers > 0).length === 2);
  const gate = join(cluster.directory, "gate");
  const { position } = await call<Job>("POST", "/queues/outline.jobs/jobs", { gate });
  const live = await follow(position);
  const { "content-type": type, "cache-control": caching, "x-accel-buffering": buffering } = live.response.headers;
  assert.deepEqual([type, caching, buffering], ["text/event-stream", "no-store, no-transform", "no"]);
  const seen = await live.until("item");
  writeFileSync(`${gate}.fail`, "");
  seen.push(...(await live.until("item")));
  const resumed = await follow(position, { "last-event-id": seen.at(-1)?.id ?? "" });
  const resumedAt = seen.length;
  writeFileSync(`${gate}.finish`, "");
  seen.push(...(await live.until()));

  const isReport = ({ event }: Message) => event === "log" || event === "progress";
  assert.deepEqual(
    seen.filter((it) => !isReport(it)).map(({ event, data }) => /"item":(.*)}$/.exec(data ?? "")?.[1] ?? event),
    ["job", "job", '"stale"', "restart", '"<b>one</b>\\n"', "18446744073709551615", "end"],
  );
  assert.match(String(seen.filter(isReport).map(({ data }) => data)), /drafting.*half/);
  assert.equal((JSON.parse(seen.at(-1)?.data ?? "") as Schemas["JobEvents"]["end"])?.state, "succeeded");
  assert.deepEqual(await resumed.until(), seen.slice(resumedAt));

  // A late reader is spared the items of the failed attempt.
  const late = await (await follow(position)).until();
  assert.deepEqual(late.filter(({ event }) => event === "item").length, 2);
  for (const [index, { id, event }] of late.entries()) {
    if (!id) continue;
    const { response, until } = await follow(position, { "last-event-id": id });
    assert.deepEqual([response.statusCode, await until()], [event === "end" ? 204 : 200, late.slice(index + 1)]);
  }
  assert.equal((await call("GET", "/queues/outline.jobs/jobs/0/0/events?after=7")).http, 400);
  assert.equal((await call("GET", "/queues/outline.jobs/jobs/0/99/events")).http, 404);
  const blind = await cluster.token("blind", ["read:outline.jobs"]);
  assert.equal((await call("GET", "/queues/outline.jobs/jobs/0/0/events", undefined, blind)).http, 403);
});

test("event streams are limited, leave room for requests, and end with their token or the console", async () => {
  await cluster.arqon(["topic", "create", "watched.jobs"]);
  const { position } = await call<Job>("POST", "/queues/watched.jobs/jobs", "{}");
  const [listen, server] = await cluster.console(["--listen", "127.0.0.1:0"]);
  const origin = `http://${listen}`;
  const revoked = await follow(
    position,
    { authorization: `Bearer ${await cluster.token("guest", ["read:*"])}` },
    origin,
  );
  const streams = await Promise.all(Array.from({ length: 511 }, () => follow(position, {}, origin)));
  assert.equal((await follow(position, {}, origin)).response.statusCode, 429);
  const authorization = `Bearer ${cluster.up.token}`;
  assert.equal((await raw(`${origin}/api/v1/queues/upper.jobs/jobs?wait=10s`, "POST", { authorization })).status, 200);

  await cluster.arqon(["token", "revoke", "--subject", "guest"]);
  assert.match((await revoked.until()).at(-1)?.data ?? "", /revoked/);
  server.kill("SIGTERM");
  for (const { response, until } of streams)
    assert.deepEqual([(await until()).map(({ event }) => event), response.complete], [["job"], true]);
});

test("the first valid answer to a question is stored under its subject", async () => {
  const { position } = await call<Job>("POST", "/queues/review.jobs/jobs?id=essay", { text: "Hello" });
  const listed = () => call<Output<"/queues/{topic}/questions">>("GET", "/queues/review.jobs/questions");
  const { questions, answer_schema } = await listed();
  assert.deepEqual(
    questions.map((it) => [it.position, it.job_id, it.input.payload]),
    [[position, "essay", '{"text":"Hello"}']],
  );
  assert.match(JSON.stringify(answer_schema), /casual/);

  const path = "/queues/review.jobs/jobs/0/0";
  const review = { approved: true, tone: "formal", words: 1, tags: [] };
  const [ada, grace] = await Promise.all(["ada", "grace"].map((name) => cluster.token(name, ["answer:review.jobs"])));
  const asker = await cluster.token("asker", ["publish:review.jobs", "read:*"]);
  assert.equal((await call("POST", `${path}/answer`, review, asker)).http, 403);
  for (const wrong of [{ ...review, approved: "yes" }, "{", ""])
    assert.equal((await call("POST", `${path}/answer`, wrong, ada)).http, 400);
  assert.deepEqual(await call("POST", `${path}/answer`, review, ada), { answered_by: "ada", warnings: [], http: 200 });
  const second = await call("POST", `${path}/answer`, review, grace);
  assert.deepEqual([second.http, second.message.endsWith("answered by ada")], [409, true]);
  const job = await call<Job>("GET", path);
  assert.deepEqual([job.state, job.answered_by, (await listed()).questions], ["succeeded", "ada", []]);
});

test("another origin may submit, follow and answer jobs, with a bearer token and no cookie", async () => {
  const { console_url, token } = cluster.up;
  const [authorization, cookie] = [`Bearer ${token}`, `arqon_token_${new URL(console_url).port}=${token}`];
  const send = async (method: string, path: string, headers: Record<string, string>) => {
    const response = await raw(`${console_url}/api/v1${path}`, method, { origin: "https://shop.example", ...headers });
    assert.equal(response.headers["access-control-allow-credentials"], undefined);
    return [response.status, response.headers["access-control-allow-origin"]];
  };
  for (const { id, method: lower, path } of contract.operations) {
    const method = lower.toUpperCase();
    const filled = path.replace("{topic}", "missing.jobs").replace(/{\w+}/g, "0");
    const isShared = ["submitJob", "followJob", "listQuestions", "answerQuestion"].includes(id);
    const refused = [403, undefined];
    const preflight = await send("OPTIONS", filled, { "access-control-request-method": method });
    assert.deepEqual(preflight, isShared ? [204, "*"] : refused, id);
    assert.deepEqual(await send(method, filled, { authorization }), isShared ? [404, "*"] : refused, id);
    assert.deepEqual(await send(method, filled, { cookie }), refused, id);
    assert.deepEqual(await send(method, filled, { cookie, authorization }), refused, id);
  }
  assert.equal((await send("GET", "/queues/review.jobs/questions", { authorization, host: "shop.example" }))[0], 421);
});

test("a script can set every direct job option", async () => {
  await cluster.arqon(["topic", "create", "options.jobs"]);
  const later = String(Date.now() + 3_600_000);
  const cases: Record<string, [query: string, value: string]> = {
    "arqonbus-delay-ms": ["delay=1m", "60000"],
    "arqonbus-due-ms": [`due=${later}`, later],
    "arqonbus-ttl-ms": ["ttl=2m", "120000"],
    "arqonbus-expires-ms": [`expires=${later}`, later],
    "arqonbus-priority": ["priority=-3", "-3"],
    "arqonbus-job-id": ["id=one", "one"],
    "arqonbus-in-order": ["in_order=true&key=k", "key"],
    "arqonbus-needs": ["needs=a,b&needs=c", "a,b,c"],
    "arqonbus-fairness-key": ["fairness_key=ada", "ada"],
  };
  const all = JSON.parse(readFileSync("../proto/job-options.json", "utf8")) as { header: string; direct: boolean }[];
  for (const { header } of all.filter(({ direct }) => direct)) {
    const [query, value] = cases[header] ?? assert.fail(`${header} has no case`);
    const job = await call<Job>("POST", `/queues/options.jobs/jobs?${query}`, "x");
    assert.deepEqual(job.input?.headers, { [header]: value });
  }
});

test("a topic shows every topic and queue setting", async () => {
  await cluster.arqon("topic create set.jobs --retention 1h --attempts-max 7 --exclusive".split(" "));
  await cluster.arqon(
    "queue set set.jobs --concurrency 4 --rate 9/s --key-concurrency 2 --key-rate 3/s --fair --large-payloads --require-silence --require-idempotence --job-ids 300000".split(
      " ",
    ),
  );
  const { description } = await call<Schemas["TopicStatus"]>("GET", "/topics/set.jobs");
  assert.deepEqual([description?.retention_ms, description?.attempts_max], ["3600000", 7]);
  assert.ok(Object.values(description?.queue ?? {}).every(Boolean));

  const directory = "../proto/proto/arqonbus/v1";
  const source = readdirSync(directory)
    .map((name) => readFileSync(join(directory, name), "utf8"))
    .join("");
  const missing = (message: string, shown: object = {}): string[] | undefined =>
    new RegExp(`^message ${message} {.*?^}`, "ms")
      .exec(source)?.[0]
      .match(/\w+(?= = \d+;)/g)
      ?.filter((field) => !(field in shown));
  await cluster.arqon("topic create set.table --compact".split(" "));
  const both = { ...description, ...(await call<Schemas["TopicStatus"]>("GET", "/topics/set.table")).description };
  assert.deepEqual(missing("TopicConfig", both), ["tenant", "name"]);
  const requestOptions = ["without_companions", "spread_keys", "forget_job_ids", "release_retention", "keep_keys"];
  assert.deepEqual(missing("AlterTopicRequest", both), requestOptions);
  assert.deepEqual(missing("QueueSettingsChange", description?.queue), []);
});

test("a large payload is returned or marked, and is never empty", async () => {
  await cluster.arqon(["topic", "create", "large.jobs", "--attempts-max", "1"]);
  await cluster.arqon(["queue", "set", "large.jobs", "--large-payloads"]);
  cluster.worker("large.jobs", "large@1", "tr a-z A-Z | grep X");
  const submit = (payload: string) => call<Job & Failure>("POST", "/queues/large.jobs/jobs?wait=1m", payload);
  const assertMarked = (event?: Schemas["EventSummary"] | null): void => {
    assert.match(event?.payload_artifact ?? "", /^artifact:/);
    assert.deepEqual([event?.payload, event?.payload_size], [undefined, null]);
  };
  const [large, huge] = ["x".repeat(2 << 20), "x".repeat(9 << 20)];
  const job = await submit(large);
  assert.ok(job.result?.payload?.trim() === large.toUpperCase());
  assertMarked(job.input);
  assert.ok((await call<Schemas["Event"]>("GET", "/topics/large.jobs/events/0/0")).payload === large);

  const { result, warnings } = await submit(huge);
  assertMarked(result);
  const url = `${cluster.up.console_url}/api/v1/${warnings.join().replace(/.*download it from /, "")}`;
  assert.ok(
    (await raw(url, "GET", { authorization: `Bearer ${cluster.up.token}` })).body.trim() === huge.toUpperCase(),
  );

  assert.equal((await submit("y".repeat(2 << 20))).state, "dead");
  const listed = await call<Output<"/queues/{topic}/dead-letters">>("GET", "/queues/large.jobs/dead-letters");
  assertMarked(listed.dead_letters[0]?.event);
  assertMarked((await call<Events>("GET", "/topics/large.jobs/events")).events[0]);
  assertMarked((await call<Jobs>("GET", "/queues/large.jobs/jobs?payload_size=9")).jobs[1]?.result);
  assert.match((await call<Events>("GET", "/topics/large.jobs/events?contains=x")).warnings.join(), /skips large/);
  assert.equal((await call<Job>("POST", "/queues/large.jobs/jobs/0/2/retry")).position, "large.jobs/0/3");
  assert.match((await submit("x".repeat((64 << 20) + 1))).message, /the limit is 64 MiB/);
  // The fifth needs the permit of an earlier one.
  assert.equal((await submit(large)).state, "succeeded");
});

test("delayed jobs and joins count once, and show their run time, previews and members", async () => {
  await cluster.arqon(["topic", "create", "parts.jobs"]);
  cluster.worker("parts.jobs", "parts@1", "tr a-z A-Z");
  const delayed = await call<Job>("POST", "/queues/parts.jobs/jobs?wait=1m&delay=100ms", "later");
  await cluster.arqon(["publish", "parts.jobs", "--then", "parts.jobs", "--then-payload", "sum", "--wait"], "a\nb\n");
  const { jobs } = await call<Jobs>("GET", "/queues/parts.jobs/jobs?payload_size=4");
  assert.deepEqual(
    jobs.map(({ input, result }) => [input?.payload, result?.payload].join()),
    ["sum,SUM", "b,B", "a,A", "late,LATE"],
  );
  assert.ok(Number(delayed.run_us) > 0);
  assert.equal(jobs[3]?.run_us, delayed.run_us);
  const { joined, status } = await call<Job>("GET", "/queues/parts.jobs/jobs/0/4");
  assert.deepEqual([joined, status?.due_ms], [{ count: 2, jobs: ["parts.jobs/0/2", "parts.jobs/0/3"] }, "0"]);
  const { topics } = await call<Output<"/statistics">>("GET", "/statistics?topic=parts.jobs");
  assert.equal(topics[0]?.queue?.submitted, "4");
});

test("the latest run decides whether a job is retried", async () => {
  const fixed = join(cluster.directory, "fixed");
  await cluster.arqon(["topic", "create", "flaky.jobs"]);
  cluster.worker("flaky.jobs", "flaky@1", `test -e ${fixed} && echo ok || echo '{"error": "broken"}'`);
  const ended = (offset: number) => call<Job>("GET", `/queues/flaky.jobs/jobs/0/${offset}?wait=1m`);
  const retry = async (): Promise<unknown> => {
    const { position, duplicate } = await call<Job>("POST", "/queues/flaky.jobs/jobs/0/0/retry");
    return [position, duplicate];
  };
  assert.equal((await call<Job>("POST", "/queues/flaky.jobs/jobs?wait=1m", "x")).state, "failed");
  assert.deepEqual(await retry(), ["flaky.jobs/0/1", false]);
  assert.equal((await ended(1)).state, "failed");
  await call("POST", "/queues/flaky.jobs", { action: "pause" });
  assert.deepEqual(await retry(), ["flaky.jobs/0/2", false]);
  assert.deepEqual(await retry(), ["flaky.jobs/0/2", true]);
  writeFileSync(fixed, "");
  await call("POST", "/queues/flaky.jobs", { action: "resume" });
  const { state, retry_of } = await ended(2);
  assert.deepEqual([state, retry_of, (await ended(0)).retried_as], ["succeeded", "flaky.jobs/0/1", "flaky.jobs/0/2"]);
  assert.deepEqual(await retry(), ["flaky.jobs/0/2", true]);
  assert.equal((await call<Schemas["Selected"]>("POST", "/queues/flaky.jobs/jobs/retry", {})).matched, 0);
});

test("a pipeline has the outcome of its last step, and is retried and cancelled as one", async () => {
  for (const task of ["book", "count", "total"]) await cluster.arqon(["topic", "create", `${task}.jobs`]);
  await startBooks("1");
  const broken = join(cluster.directory, "broken");
  writeFileSync(broken, "");
  const path = await submitBook(`a b\n${broken}`, "failed");
  const { rows, partial } = await call<Schemas["Timeline"]>("GET", `${path}/pipeline`);
  assert.deepEqual(
    [
      partial,
      ...rows.map(({ depth, step }) => [depth, step.position.split(".")[0], step.handover || step.state].join()),
    ],
    [false, "0,book,true", "0,total,failed", "1,book,true", "1,count,succeeded", "1,book,true", "1,count,failed"],
  );
  const failed = "/queues/book.jobs/jobs?state=failed";
  await until<Jobs>(failed, ({ jobs }) => jobs.map((job) => job.state).join() === "failed,failed");
  assert.deepEqual((await call<Jobs>("GET", `${failed}&pipeline=false`)).jobs, []);
  assert.equal((await call<Schemas["Selected"]>("POST", "/queues/book.jobs/jobs/retry", {})).matched, 2);
  const [last, own] = [await call<Job>("GET", path), await call<Job>("GET", `${path}?pipeline=false`)];
  assert.deepEqual([last.state, last.result?.outcome, own.state], ["failed", "failed", "succeeded"]);
  assert.deepEqual(last.handover, own.result);

  // The pipeline was submitted before the time at which its join ended.
  const since = `ended_since=${last.pipeline?.last_step?.ended_ms ?? ""}`;
  for (const query of ["app=books&state=failed", `state=failed&${since}`, "app=books"]) {
    const { pipelines } = await call<Output<"/pipelines">>("GET", `/pipelines?${query}`);
    assert.deepEqual([query, ...pipelines.map((job) => job.position)], [query, last.position]);
  }
  const listed = async (state: string): Promise<string[]> =>
    (await cluster.arqon(["job", "list", "--app", "books", "--state", state])).match(/^\w+\.jobs\S+/gm) ?? [];
  assert.deepEqual([await listed("failed"), await listed("succeeded")], [[last.position], []]);

  const reader = await cluster.token("first-step", ["read:book.*"]);
  assert.equal((await call<Job>("GET", path, undefined, reader)).state, "unknown");
  assert.equal((await call<Schemas["Timeline"]>("GET", `${path}/pipeline`, undefined, reader)).rows.length, 1);

  rmSync(broken);
  assert.equal((await call<Schemas["ChangedSteps"]>("POST", `${path}/pipeline/retry`)).changed, 2);
  const repaired = await call<Job>("GET", `${path}?wait=1m`);
  assert.deepEqual([repaired.state, repaired.ended, repaired.result?.payload], ["succeeded", true, "3"]);
  for (const command of ["retry", "cancel"])
    assert.equal((await call("POST", `${path}/pipeline/${command}`)).http, 409);

  await call("POST", "/queues/count.jobs", { action: "pause" });
  const joined = await submitBook("a\nb", "open");
  await until<Schemas["Timeline"]>(`${joined}/pipeline`, ({ rows }) => rows.length === 6);
  assert.equal((await call<Schemas["ChangedSteps"]>("POST", `${joined}/pipeline/cancel`)).changed, 3);
  const single = await submitBook("c", "open");
  const open = await call<Job>("GET", `${single}?wait=10ms`);
  assert.deepEqual([open.state, open.ended, open.result], ["waiting", false, null]);
  assert.equal((await call("POST", `${single}/cancel`)).http, 200);
  const selected = await submitBook("d", "open");
  await call("POST", "/queues/book.jobs/jobs/cancel", { confirm: true });
  for (const cancelled of [joined, single, selected]) await until<Job>(cancelled, (job) => job.state === "cancelled");
});

// The app of the previous test is running, and count.jobs is paused.
test("an app is released and undone on all its queues, and its old version drains", async () => {
  const without_replay = ["count.jobs", "total.jobs"];
  const change = (command: string, body: object) =>
    call<Schemas["AppRelease"] & Failure>("POST", `/apps/books/${command}`, body);
  assert.equal((await change("promote", { version: "1" })).live, "1");
  const held = await submitBook("held", "open");
  await startBooks("2");
  assert.match((await change("promote", { version: "2" })).message, /verdict inconclusive: book: /);

  await cluster.arqon("replay start --source book.jobs --operator book@2 --name book-2 --wait".split(" "));
  assert.equal((await call<Output<"/replays/{name}">>("GET", "/replays/book-2")).app, "books");
  assert.match((await call("POST", "/replays/book-2/promote", { retire: ["1"] })).message, /arqon app/);

  const start = () => change("promote", { version: "2", without_replay, canary_percent: "5", canary_grace: "1h" });
  let trial = await start();
  // A stalled worker is between two requests.
  while (trial.message.includes("jobs from")) trial = await sleep(100).then(start);
  assert.equal(trial.canary, "2", trial.message);
  assert.equal(trial.canaries.length, 3);
  const completion = { version: "2", canary_percent: "100", drain_grace: "1h" };
  assert.match(
    (await change("promote", completion)).message,
    /unknown whether books@2 works.*needs 10.*`canary_min_jobs`/,
  );
  const completed = await change("promote", { ...completion, canary_min_jobs: "0" });
  assert.equal(completed.live, "2", completed.message);
  await untilVersion("books@1", (it) => it.phase === "draining" && !it.can_stop);
  await call("POST", "/queues/count.jobs", { action: "resume" });
  await until<Job>(held, (job) => job.pipeline?.last_step?.version === "1");
  await untilVersion("books@1", (it) => it.can_stop);
  for (const expected of [true, false]) {
    const { live, changed } = await change("undo", { version: "2" });
    assert.deepEqual([live, changed], ["1", expected]);
  }
});

test("the list of apps says when it may be stale", async () => {
  const three = new Cluster();
  const signalOthers = (signal: string) => three.up.pids.slice(1, 3).forEach((pid) => process.kill(pid, signal));
  try {
    await three.start(3);
    const first = three.up.server.replace(/,.*/, "");
    const [address] = await three.console(["--listen", "127.0.0.1:0", "--server", first]);
    const headers = { authorization: `Bearer ${three.up.token}` };
    const untilWarnings = async (expected: RegExp): Promise<void> => {
      const deadline = Date.now() + 120_000;
      for (;;) {
        const response = await fetch(`http://${address}/api/v1/apps`, { headers });
        const document = (await response.json()) as Output<"/apps">;
        if (response.ok && expected.test(document.warnings.join())) return;
        assert.ok(Date.now() < deadline, JSON.stringify(document));
        await sleep(100);
      }
    };
    await untilWarnings(/^$/);
    signalOthers("SIGSTOP");
    await untilWarnings(/may be stale/);
  } finally {
    signalOthers("SIGCONT");
    await three.stop();
  }
});

test("running a schedule submits its job, unless the token cannot read that", async () => {
  await cluster.arqon(["topic", "create", "report.jobs"]);
  await cluster.arqon(
    "schedule set report --topic report.jobs --cron @yearly --payload all --schema report.v1 --needs gpu".split(" "),
  );
  const blind = await cluster.token("blind", ["publish:report.jobs"]);
  assert.equal((await call("POST", "/schedules/report/run", undefined, blind)).http, 403);
  assert.equal((await call<Job>("POST", "/schedules/report/run")).position, "report.jobs/0/0");
  const { input, status } = await call<Job>("GET", "/queues/report.jobs/jobs/0/0");
  assert.deepEqual(
    [input?.payload, input?.schema, input?.headers["arqonbus-schedule"], status?.needs],
    ["all", "report.v1", "report", ["gpu"]],
  );
});

test("bad input is refused with the name of the parameter", async () => {
  await cluster.arqon(["topic", "create", "strict.jobs"]);
  for (const [method, path, body, expected] of [
    ["POST", "/queues/strict.jobs/jobs/cancel", { stat: "waiting", confirm: true }, /^stat: unknown parameter/],
    ["POST", "/queues/strict.jobs/jobs/cancel", { id: "", confirm: true }, /id is empty/],
    ["POST", "/queues/strict.jobs/jobs/cancel", { id: null, confirm: true }, /^id: /],
    ["POST", "/queues/strict.jobs/jobs/cancel", { id: ["a", "b"], confirm: true }, /^id: /],
    ["POST", "/queues/strict.jobs/jobs/cancel", "state=waiting", /^body: expected a JSON object/],
    ["POST", "/queues/strict.jobs/jobs?wait=1h", "", /^wait: .*the limit is 300 s/],
    ["POST", "/queues/strict.results/jobs", "", /^topic: .*not a queue/],
    ["POST", "/queues/strict.jobs/jobs", "x".repeat((1 << 20) + 1), /^body: the limit is 1 MiB/],
    ["GET", "/topics/strict.jobs/events?where=data.(", undefined, /^where: /],
    ["GET", "/topics/strict.jobs/events?cursor=7", undefined, /^cursor: /],
    ["GET", "/topics/strict.jobs/events?partition=1", undefined, /^partition: .*0 to 0/],
    ["GET", "/topics/strict.jobs/events/0/-1", undefined, /^offset: /],
    ["GET", "/topics/strict.jobs/events/0/18446744073709551615", undefined, /18446744073709551615 is not written yet/],
  ] as const) {
    const refused = await call(method, path, body);
    assert.match(refused.message, expected);
    assert.ok([400, 404, 413].includes(refused.http), `${path}: ${refused.http}`);
  }
  assert.deepEqual((await call<Events>("GET", "/topics/strict.jobs/events")).events, []);
});

test("pages of a topic hold every match once, and a tail accounts for what it skips", async () => {
  await cluster.arqon(["topic", "create", "numbers", "--partitions", "3"]);
  for (let round = 0; round < 6; round++)
    await cluster.arqon(
      ["publish", "numbers", "--key", `key-${round}`],
      lines(150, (index) => ({ n: 150 * round + index })),
    );
  const numbers = ({ events }: Events): number[] =>
    events.map(({ payload = "" }) => (JSON.parse(payload) as { n: number }).n);
  const all = async (query: string): Promise<number[]> => {
    const found = [];
    for (let cursor: string | null = ""; cursor !== null;) {
      const page: Events = await call<Events>(
        "GET",
        `/topics/numbers/events?limit=37&${query}${cursor && `&cursor=${cursor}`}`,
      );
      found.push(...numbers(page));
      cursor = page.cursor;
    }
    return found;
  };
  const expected = Array.from({ length: 900 }, (_, n) => n);
  assert.deepEqual(await all("order=oldest"), expected);
  assert.deepEqual(await all("order=newest"), expected.toReversed());
  assert.deepEqual(
    await all(`where=${encodeURIComponent("data.n % 7 == 0")}`),
    expected.filter((n) => n % 7 === 0).reverse(),
  );
  assert.deepEqual(
    await all("contains=77&order=oldest"),
    expected.filter((n) => String(n).includes("77")),
  );

  const { tail } = await call<Events>("GET", "/topics/numbers/events?limit=1");
  await cluster.arqon(
    ["publish", "numbers", "--key", "late"],
    lines(100, (index) => ({ n: 900 + index })),
  );
  const page = await call<Events>("GET", `/topics/numbers/events?limit=2&cursor=${tail}`);
  assert.deepEqual([numbers(page), page.remaining], [[999, 998], "98"]);
  const { series } = await call<Output<"/activity">>("GET", "/activity?topic=numbers&window=2m");
  assert.equal(
    series[0]?.counts.reduce((sum, count) => sum + count),
    1_000,
  );
});

test("a confirmed cancellation spares jobs that were submitted after the count", async () => {
  await cluster.arqon(["topic", "create", "idle.jobs", "--partitions", "2"]);
  await cluster.arqon(
    ["publish", "idle.jobs"],
    lines(1_200, (n) => ({ n })),
  );
  const filter = { where: "data.n >= 100" };
  const counted = await call<Schemas["Selected"]>("POST", "/queues/idle.jobs/jobs/cancel", filter);
  assert.deepEqual([counted.matched, counted.changed], [1_100, 0]);
  await cluster.arqon(["publish", "idle.jobs"], '{"n": 5000}');
  assert.equal(
    (
      await call<Schemas["Selected"]>("POST", "/queues/idle.jobs/jobs/cancel", {
        ...filter,
        until: counted.until,
        confirm: true,
      })
    ).changed,
    1_100,
  );
  assert.equal((await call<Schemas["Selected"]>("POST", "/queues/idle.jobs/jobs/cancel", {})).matched, 101);
});

test("every command refuses a read token, and every operation refuses a missing one", async () => {
  await cluster.arqon(["topic", "create", "rig.jobs", "--exclusive"]);
  await cluster.arqon(["publish", "rig.jobs"], "{}");
  await cluster.arqon(["schedule", "set", "named", "--topic", "rig.jobs", "--cron", "@yearly"]);
  await cluster.arqon(["replay", "start", "--source", "rig.jobs", "--operator", "rig@2", "--name", "named"]);
  await cluster.arqon(["topic", "create", "named.jobs"]);
  cluster.worker("named.jobs", "named@1", "cat", ["--app", "named"]);
  await untilVersion("named@1", () => true);
  const reader = await cluster.token("reader", ["read:*"]);
  const bodies: Record<string, object | undefined> = {
    changeDeadLetters: { action: "drop", positions: ["0/0"] },
    resetGroup: { to: "earliest" },
    startReplay: { source: "rig.jobs", operator: "rig@2" },
    promoteReplay: { retire: ["1"] },
    replayApp: { version: "1" },
    promoteApp: { version: "1" },
    undoApp: { version: "1" },
    changeBudget: { runs: 1 },
    acknowledgePulses: { through: "1", reason: "unplugged" },
  };
  for (const { id, method, path } of contract.operations.filter(({ id }) => !id.startsWith("sign"))) {
    const filled = path
      .replace("{topic}", "rig.jobs")
      .replace(/{partition}|{offset}/g, "0")
      .replace(/{\w+}/, "named");
    assert.equal((await call(method, filled, undefined, "")).http, 401, id);
    if (method !== "post") continue;
    const refused = await call(
      method,
      filled,
      bodies[id] ?? (id.startsWith("change") ? { action: "pause" } : undefined),
      reader,
    );
    assert.deepEqual([id, refused.http, refused.code], [id, 403, "AUTHORIZATION_DENIED"]);
  }
  assert.equal((await call("GET", "/queues/rig.jobs/jobs", undefined, reader)).http, 200);
  await cluster.arqon(["token", "revoke", "--subject", "reader"]);
  assert.equal((await call("GET", "/queues/rig.jobs/jobs", undefined, reader)).http, 401);
});

test("the login link works once, and the cookie works only from the console's own address", async () => {
  const { console_url: origin, console_login, token } = cluster.up;
  const signIn = () =>
    raw(`${origin}/api/v1/session`, "POST", { origin }, JSON.stringify({ code: console_login.split("=")[1] }));
  const cookie = `arqon_token_${new URL(origin).port}=${token}`;
  assert.deepEqual((await signIn()).headers["set-cookie"], [`${cookie}; Path=/; HttpOnly; SameSite=Strict`]);
  assert.equal((await signIn()).status, 401);

  await cluster.arqon(["topic", "create", "guarded"]);
  const publish = async (headers: Record<string, string>) =>
    (await raw(`${origin}/api/v1/topics/guarded/events`, "POST", { cookie, ...headers }, "<script>")).status;
  assert.equal(await publish({}), 403);
  for (const other of ["null", "http://other.example", "http://127.0.0.1:1"])
    assert.equal(await publish({ origin: other }), 403);
  assert.equal(await publish({ host: "other.example", origin: "http://other.example" }), 421);
  assert.equal((await raw(`${origin}/`, "GET", { host: "other.example" })).status, 421);
  assert.equal(await publish({ origin }), 201);

  const { headers, body } = await raw(`${origin}/api/v1/topics/guarded/events/0/0/payload`, "GET", { cookie });
  assert.deepEqual(
    [body, headers["content-type"], headers["x-content-type-options"]],
    ["<script>", "application/octet-stream", "nosniff"],
  );
  assert.match(String(headers["content-security-policy"]), /^default-src 'none'; script-src 'self';/);
  for (const path of ["/metrics", "/readyz"])
    assert.equal((await raw(cluster.up.console + path, "GET", {})).status, 200);
});

test("a public console needs its address, and serves HTTPS under a path", async () => {
  await assert.rejects(cluster.console(["--listen", "0.0.0.0:0"]), /--url must give the address/);
  await assert.rejects(cluster.console(["--url", "http://bus.example"]), /unencrypted/);

  const keys = join(cluster.directory, "keys");
  await cluster.arqon(["cluster", "init", "--host", "localhost", "--out", keys]);
  const files = [
    "--certificate-file",
    join(keys, "hosts/localhost/node/certificate.pem"),
    "--key-file",
    join(keys, "hosts/localhost/node/key.pem"),
  ];
  const [address] = await cluster.console(["--listen", "127.0.0.1:0", "--url", "https://bus.example/arqon", ...files]);
  const send = (path: string, body?: string) =>
    raw(
      `https://${address}${path}`,
      body ? "POST" : "GET",
      { host: "bus.example", origin: "https://bus.example" },
      body,
      readFileSync(join(keys, "ca.pem")),
    );
  assert.equal((await send("/arqon")).headers.location, "/arqon/");
  for (const path of ["/arqon/readyz", "/readyz"]) assert.equal((await send(path)).body, "ready\n");
  const signedIn = await send("/arqon/api/v1/session", JSON.stringify({ token: cluster.up.token }));
  assert.match(String(signedIn.headers["set-cookie"]), /; Path=\/arqon\/; HttpOnly; SameSite=Strict; Secure$/);
});

test("a probe displaces silent connections", async () => {
  const url = cluster.up.console_url;
  const sockets = [];
  let closedCount = 0;
  for (let index = 0; index < 1_100; index++) {
    const socket = connect(Number(new URL(url).port), new URL(url).hostname);
    await once(socket, "connect");
    sockets.push(
      socket
        .on("error", () => undefined)
        .on("close", () => closedCount++)
        .resume(),
    );
  }
  // A probe opens its own connection, whereas `fetch` would reuse one of an earlier test.
  const [response] = (await once(http(`${url}/healthz`, { agent: false }).end(), "response")) as [IncomingMessage];
  assert.equal(response.resume().statusCode, 200);
  assert.ok(closedCount < 500, "the response did not wait for their timeout");
  for (const socket of sockets) socket.destroy();
});
