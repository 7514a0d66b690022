/** Runs the example page in a browser. It publishes, subscribes and submits a job while its Shield is killed. */
import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer, type Server } from "node:http";
import type { AddressInfo } from "node:net";
import { after, before, test } from "node:test";
import type { Browser, Page } from "playwright-core";
import { CHROMIUM, launch } from "../../../console/tests/browser.js";
import { Cluster } from "../../../console/tests/cluster.js";
import type * as Library from "../src/index.js";

const PROGRAM = process.env.ARQON_PROGRAM;
const missing = [PROGRAM ? "" : "ARQON_PROGRAM", CHROMIUM ? "" : "chromium"].filter(Boolean).join(" and ");
const options = { skip: missing ? `there is no ${missing}` : false, timeout: 60_000 };

let cluster: Cluster;
let files: Server;
let browser: Browser;

before(async () => {
  if (missing) return;
  cluster = new Cluster();
  await cluster.start(1);
  for (const topic of ["demo.numbers", "demo.jobs"]) await cluster.arqon(["topic", "create", topic]);
  const types: Record<string, string> = { html: "text/html", css: "text/css", js: "text/javascript" };
  files = createServer(({ url = "" }, response) => {
    const path = new URL(url, "http://page").pathname.replace(/\/$/, "/index.html");
    response.setHeader("content-type", types[path.split(".").at(-1) ?? ""] ?? "text/plain");
    response.end(readFileSync(`.${path}`));
  }).listen(0, "127.0.0.1");
  await once(files, "listening");
  browser = await launch();
});

after(async () => {
  if (missing) return;
  await browser.close();
  files.close();
  await cluster.stop();
});

async function open(token: string): Promise<Page> {
  const page = await browser.newPage();
  const { port } = files.address() as AddressInfo;
  await page.goto(
    `http://127.0.0.1:${port}/example/#${String(new URLSearchParams({ url: cluster.up.shield, token }))}`,
  );
  return page;
}

test("the guide's first example prints its event", options, async () => {
  const example = /```js\n([^`]*)/.exec(readFileSync("../../docs/guides/browser.md", "utf8"))?.[1] ?? "";
  await cluster.arqon(["topic", "create", "orders.events"]);
  const page = await open(cluster.up.token);
  await page.route("**/token", (route) => route.fulfill({ body: cluster.up.token }));
  const body = example.replace(/wss:[^"]*/, cluster.up.shield);
  await page.route("**/dist/guide.js", (route) => route.fulfill({ body, contentType: "text/javascript" }));
  const printed = page.waitForEvent("console", (message) => message.type() === "log");
  await page.addScriptTag({ type: "module", url: "/dist/guide.js" });
  assert.equal((await printed).text(), "ada {cups: 2}");
  await page.close();
});

test("events stay ordered and a job completes while a Shield is killed", options, async () => {
  const page = await open(cluster.up.token);
  const status = (state: string): Promise<void> => page.locator(`#status[data-state=${state}]`).waitFor();
  const received = (least: number): Promise<unknown> =>
    page.waitForFunction(
      (least) => Number(document.querySelector<HTMLOutputElement>("#received")?.value) >= least,
      least,
    );
  await status("open");
  await page.click("#send");
  await received(5);
  process.kill(cluster.up.pids[1], "SIGKILL");
  await status("waiting");
  // Another client keeps publishing, and so does the page.
  const numbers = Array.from({ length: 300 }, (_, count) => JSON.stringify({ writer: "<b>ada</b>", count, value: 20 }));
  await cluster.arqon(["publish", "demo.numbers", "--key", "ada"], numbers.join("\n"));
  await page.fill("#job input", "<i>grace</i>");
  await page.click("#job button");
  await status("open");
  await received(320);
  await cluster.arqon(["work", "demo.jobs", "--group", "shouters", "--limit", "1", "--exec", "tr a-z A-Z"]);
  await page.locator("#jobs [data-state=done]").waitFor();
  assert.equal(await page.locator("#jobs strong").textContent(), "<I>GRACE</I>", "text stays text");
  await page.click("#send");
  assert.deepEqual(await page.locator("#lost, #twice").allTextContents(), ["0", "0"]);

  const total = Number(await page.locator("#received").textContent());
  const written = await cluster.arqon(["consume", "demo.numbers", "--from", "earliest", "--limit", String(total)]);
  const own = written.split("\n").map((line) => JSON.parse(line) as { writer: string; count: number });
  const counts = own.filter(({ writer }) => writer.startsWith("page-")).map(({ count }) => count);
  assert.ok(counts.length > 15);
  assert.deepEqual(
    counts,
    counts.map((_, index) => index),
  );
  await page.close();
});

test("a job of a re-created queue gets its own result", options, async () => {
  const page = await open(cluster.up.token);
  await page.locator("#status[data-state=open]").waitFor();
  for (const [name, ...how] of [["ada"], ["grace"], ["edsger", "--all"]]) {
    await cluster.arqon(["topic", "delete", "demo.jobs", "--yes", ...how]);
    await cluster.arqon(["topic", "create", "demo.jobs"]);
    await page.fill("#job input", name);
    await page.click("#job button");
    await cluster.arqon(["work", "demo.jobs", "--group", "shouters", "--limit", "1", "--exec", "tr a-z A-Z"]);
    await page.locator("#jobs strong", { hasText: new RegExp(`^${name.toUpperCase()}$`) }).waitFor();
  }
  await page.close();
});

test("the page shows why a token was rejected and accepts another", options, async () => {
  const page = await open("not.a.token");
  await page.locator("#refusal", { hasText: "4401" }).waitFor();
  await page.fill("#access [name=token]", cluster.up.token);
  await page.click("#access button");
  await page.locator("#status[data-state=open]").waitFor();
  assert.equal(await page.locator("#refusal").textContent(), "");
  await page.close();
});

test("a job keeps its options, and reading its large result is an error", options, async () => {
  await cluster.arqon(["topic", "create", "large.jobs"]);
  await cluster.arqon(["queue", "set", "large.jobs", "--large-payloads"]);
  cluster.worker("large.jobs", "large@1", "head -c 2000000 /dev/zero", ["--label", "gpu", "--label", "fast"]);
  const page = await open(cluster.up.token);
  const seen = await page.evaluate(
    async ({ shield, token, library }) => {
      const client = ((await import(library)) as typeof Library).connect({ url: shield, getToken: () => token });
      const first = async (topic: string) => (await client.subscribe({ topic, from: "earliest" }).next()).value;
      const result = await client.submit("large.jobs", "x", {
        key: "k",
        inOrder: true,
        needs: ["gpu", "fast"],
        fairnessKey: "ada",
      });
      const event = await first("large.results");
      const reads = [() => result.payload, () => result.text(), () => result.json(), () => event?.payload];
      const codes = reads.map((read) =>
        Promise.resolve()
          .then(read)
          .catch((error: unknown) => (error as Library.BusError).code),
      );
      return [(await first("large.jobs"))?.headers, result.outcome(), await Promise.all(codes)];
    },
    { ...cluster.up, library: "/dist/arqonbus.js" },
  );
  const headers = { "arqonbus-in-order": "key", "arqonbus-needs": "gpu,fast", "arqonbus-fairness-key": "ada" };
  assert.deepEqual(seen, [headers, "succeeded", Array(4).fill("LARGE_PAYLOAD")]);
  await page.close();
});

test("a compacted topic has gaps and tombstones, and a keyless event fails alone", options, async () => {
  await cluster.arqon(["topic", "create", "devices", "--compact"]);
  const page = await open(cluster.up.token);
  await page.exposeFunction("compact", () => cluster.arqon(["topic", "compact", "devices", "--yes"]));
  const seen = await page.evaluate(
    async ({ shield, token, library }) => {
      const client = ((await import(library)) as typeof Library).connect({ url: shield, getToken: () => token });
      const writes = ["a", "", "a", "b"].map((key) => client.publish("devices", "", { key }));
      const outcomes = await Promise.allSettled([...writes, client.publishTombstone("devices", "b")]);
      await (window as unknown as { compact: () => Promise<string> }).compact();
      const events = client.subscribe({ topic: "devices" });
      const read = [await events.next(), await events.next()].flatMap(({ value }) => [
        value?.offset,
        value?.isTombstone,
      ]);
      return [outcomes.map(({ status }) => status === "fulfilled"), read];
    },
    { ...cluster.up, library: "/dist/arqonbus.js" },
  );
  assert.deepEqual(seen, [
    [true, false, true, true, true],
    [1, false, 3, true],
  ]);
  await page.close();
});
