/** Measures load times with 1,000 topics and 10 million events, and memory during a live tail. */
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import type { Browser, Page } from "playwright-core";
import { LAPTOP, launch } from "./browser";
import { Cluster, lines } from "./cluster";

const TOPIC_COUNT = 1_000;
const EVENT_COUNT = 10_000_000;
const ROUND_COUNT = 7;
/** At 200 events a second, this shows as many as an hour does at the default rate of 20. */
const TAIL_SECONDS = 360;
const VIEWS = [
  ["overview, first figure", "", ".stat strong:not(.skeleton)"],
  ["overview, complete", "", "main:has(.chart):not(:has(.skeleton))"],
  ["list of topics", "topics", "tbody tr"],
  ["newest events of the large topic", "topics/large", "tbody tr"],
] as const;

const cluster = new Cluster();

async function fill(url: string): Promise<void> {
  const names = Array.from({ length: TOPIC_COUNT - 1 }, (_, index) => `topic-${index}`);
  const create = async (): Promise<void> => {
    for (let name; (name = names.pop());) {
      await cluster.arqon(["topic", "create", name]);
      await fetch(`${url}/api/v1/topics/${name}/events`, {
        method: "POST",
        headers: { authorization: `Bearer ${cluster.up.token}` },
        body: "{}",
      });
    }
  };
  await Promise.all(Array.from({ length: 8 }, create));
  await cluster.arqon(["topic", "create", "large", "--partitions", "4"]);
  await cluster.arqon(["publish", "large"], "needle");
  const million = lines(1_000_000, (n) => ({ sensor: n % 16, n, celsius: 20 + (n % 70) / 10 }));
  for (let count = 0; count < EVENT_COUNT; count += 1_000_000) await cluster.arqon(["publish", "large"], million);
}

/** A browser without a cache. */
async function newPage(browser: Browser, url: string): Promise<Page> {
  const context = await browser.newContext({ viewport: LAPTOP });
  await context.addCookies([{ name: `arqon_token_${new URL(url).port}`, value: cluster.up.token, url }]);
  return context.newPage();
}

/** Milliseconds from the start of the navigation until `selector` matches. */
async function loadMs(browser: Browser, url: string, view: string, selector: string): Promise<number> {
  const page = await newPage(browser, url);
  await page.goto(`${url}/#/${view}`, { waitUntil: "commit" });
  const time = await page.waitForFunction(
    (selector) => document.querySelector(selector) && performance.now(),
    selector,
    { timeout: 120_000 },
  );
  const ms = Number(await time.jsonValue());
  await page.context().close();
  return Math.round(ms);
}

async function tail(browser: Browser, url: string, pid: number): Promise<void> {
  const publisher = cluster.background(["publish", "large"]);
  const batch = lines(500, (n) => ({ n, text: "x".repeat(100) }));
  const timer = setInterval(() => publisher.stdin?.write(batch), 100);
  const page = await newPage(browser, url);
  const session = await page.context().newCDPSession(page);
  await page.goto(`${url}/#/topics/large?live=on&rate=200`);
  for (let seconds = 60; seconds <= TAIL_SECONDS; seconds += 60) {
    await sleep(60_000);
    await session.send("HeapProfiler.collectGarbage");
    const [{ usedSize }, { nodes }] = [
      await session.send("Runtime.getHeapUsage"),
      await session.send("Memory.getDOMCounters"),
    ];
    const serverKib = Number(/RssAnon:\s*(\d+)/.exec(readFileSync(`/proc/${pid}/status`, "utf8"))?.[1]);
    const shown = await page.evaluate(() => document.querySelector(".toolbar .grow")?.textContent ?? "");
    console.log(
      `tail, ${seconds} s: page heap ${(usedSize / 2 ** 20).toFixed(1)} MiB, ${nodes} DOM nodes, server ${(serverKib / 1024).toFixed(1)} MiB; ${shown}`,
    );
  }
  clearInterval(timer);
  publisher.stdin?.end();
  await once(publisher, "exit");
}

if ((await cluster.arqon(["--version"])).includes("development build")) {
  await cluster.stop();
  throw new Error("benchmarks need a release build of arqon; set ARQON_PROGRAM to one");
}
const browser = await launch();
try {
  await cluster.start(3);
  await fill(cluster.up.console_url);
  const [address, server] = await cluster.console(["--listen", "127.0.0.1:0"]);
  const url = `http://${address}`;
  for (const [name, view, selector] of VIEWS) {
    const times = [];
    for (let round = 0; round < ROUND_COUNT; round++) times.push(await loadMs(browser, url, view, selector));
    console.log(
      `${name}: median ${times.toSorted((one, other) => one - other)[ROUND_COUNT >> 1] ?? NaN} ms (${times.join(", ")})`,
    );
  }
  console.log(
    `search of all events: ${await loadMs(browser, url, "topics/large?contains=needle", "main:has(tbody tr):not(:has(footer))")} ms`,
  );
  await tail(browser, url, server.pid ?? NaN);
} finally {
  await browser.close();
  await cluster.stop();
}
