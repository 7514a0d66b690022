/** Runs the example page in a browser. It publishes, subscribes and submits a job while its Shield is killed. */
import assert from "node:assert/strict";
import { spawn, spawnSync, type ChildProcess } from "node:child_process";
import { once } from "node:events";
import { accessSync, mkdtempSync, readFileSync, rmSync } from "node:fs";
import { createServer, type Server } from "node:http";
import type { AddressInfo } from "node:net";
import { tmpdir } from "node:os";
import { delimiter, join } from "node:path";
import { createInterface } from "node:readline";
import { after, before, test } from "node:test";
import { chromium, type Browser, type Page } from "playwright-core";

const PROGRAM = process.env.ARQON_PROGRAM;
const CHROMIUM = process.env.CHROMIUM ?? onPath("chromium");
const missing = [PROGRAM ? "" : "ARQON_PROGRAM", CHROMIUM ? "" : "chromium"].filter(Boolean).join(" and ");
const options = { skip: missing ? `there is no ${missing}` : false, timeout: 60_000 };

interface Up {
  pids: number[];
  server: string;
  shield: string;
  token: string;
}

let directory: string;
let cluster: ChildProcess;
let up: Up;
let files: Server;
let browser: Browser;

function onPath(name: string): string | undefined {
  const found = (process.env.PATH ?? "").split(delimiter).map((folder) => join(folder, name));
  return found.find((path) => {
    try {
      accessSync(path);
      return true;
    } catch {
      return false;
    }
  });
}

function arqon(parameters: string[], input = ""): string {
  const env = { ...process.env, ARQON_SERVER: up.server, ARQON_TOKEN: up.token };
  const done = spawnSync(PROGRAM ?? "", parameters, { env, input, encoding: "utf8" });
  assert.equal(done.status, 0, `arqon ${parameters.join(" ")}: ${done.stderr}`);
  return done.stdout;
}

before(async () => {
  if (missing) return;
  directory = mkdtempSync(join(tmpdir(), "arqon-page-"));
  const parameters = ["up", "--nodes", "1", "--data", directory, "--json", "--log-level", "error"];
  cluster = spawn(PROGRAM ?? "", parameters, { stdio: ["ignore", "pipe", "inherit"] });
  const [pipeline] = (await once(createInterface({ input: cluster.stdout ?? process.stdin }), "line")) as [string];
  up = JSON.parse(pipeline) as Up;
  for (const topic of ["demo.numbers", "demo.jobs"]) arqon(["topic", "create", topic]);
  const types: Record<string, string> = { html: "text/html", css: "text/css", js: "text/javascript" };
  files = createServer(({ url = "" }, response) => {
    const path = new URL(url, "http://page").pathname.replace(/\/$/, "/index.html");
    response.setHeader("content-type", types[path.split(".").at(-1) ?? ""] ?? "text/plain");
    response.end(readFileSync(`.${path}`));
  }).listen(0, "127.0.0.1");
  await once(files, "listening");
  browser = await chromium.launch({ executablePath: CHROMIUM ?? "" });
});

after(async () => {
  if (missing) return;
  await browser.close();
  files.close();
  cluster.kill("SIGINT");
  await once(cluster, "exit");
  rmSync(directory, { recursive: true });
});

async function open(token: string): Promise<Page> {
  const page = await browser.newPage();
  const { port } = files.address() as AddressInfo;
  await page.goto(`http://127.0.0.1:${port}/example/#${String(new URLSearchParams({ url: up.shield, token }))}`);
  return page;
}

test("events stay ordered and a job completes while a Shield is killed", options, async () => {
  const page = await open(up.token);
  const status = (state: string): Promise<void> => page.locator(`#status[data-state=${state}]`).waitFor();
  const received = (least: number): Promise<unknown> =>
    page.waitForFunction(
      (least) => Number(document.querySelector<HTMLOutputElement>("#received")?.value) >= least,
      least,
    );
  await status("open");
  await page.click("#send");
  await received(5);
  process.kill(up.pids[1], "SIGKILL");
  await status("waiting");
  // Another client keeps publishing, and so does the page.
  const numbers = Array.from({ length: 300 }, (_, count) => JSON.stringify({ writer: "<b>ada</b>", count, value: 20 }));
  arqon(["publish", "demo.numbers", "--key", "ada"], numbers.join("\n"));
  await page.fill("#job input", "<i>grace</i>");
  await page.click("#job button");
  await status("open");
  await received(320);
  arqon(["work", "demo.jobs", "--group", "shouters", "--limit", "1", "--exec", "tr a-z A-Z"]);
  await page.locator("#jobs [data-state=done]").waitFor();
  assert.equal(await page.locator("#jobs strong").textContent(), "<I>GRACE</I>", "text stays text");
  await page.click("#send");
  assert.deepEqual(await page.locator("#lost, #twice").allTextContents(), ["0", "0"]);

  const total = Number(await page.locator("#received").textContent());
  const written = arqon(["consume", "demo.numbers", "--from", "earliest", "--limit", String(total)])
    .trim()
    .split("\n");
  const own = written.map((pipeline) => JSON.parse(pipeline) as { writer: string; count: number });
  const counts = own.filter(({ writer }) => writer.startsWith("page-")).map(({ count }) => count);
  assert.ok(counts.length > 15);
  assert.deepEqual(
    counts,
    counts.map((_, index) => index),
  );
  await page.close();
});

test("a job of a re-created queue gets its own result", options, async () => {
  const page = await open(up.token);
  await page.locator("#status[data-state=open]").waitFor();
  for (const [name, ...how] of [["ada"], ["grace"], ["edsger", "--all"]]) {
    arqon(["topic", "delete", "demo.jobs", "--yes", ...how]);
    arqon(["topic", "create", "demo.jobs"]);
    await page.fill("#job input", name);
    await page.click("#job button");
    arqon(["work", "demo.jobs", "--group", "shouters", "--limit", "1", "--exec", "tr a-z A-Z"]);
    await page.locator("#jobs strong", { hasText: new RegExp(`^${name.toUpperCase()}$`) }).waitFor();
  }
  await page.close();
});

test("the page shows why a token was rejected and accepts another", options, async () => {
  const page = await open("not.a.token");
  await page.locator("#refusal", { hasText: "4401" }).waitFor();
  await page.fill("#access [name=token]", up.token);
  await page.click("#access button");
  await page.locator("#status[data-state=open]").waitFor();
  assert.equal(await page.locator("#refusal").textContent(), "");
  await page.close();
});
