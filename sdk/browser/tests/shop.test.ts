/** Runs the support page of examples/shop as its README says, on three nodes, while nodes and the worker are killed. */
import assert from "node:assert/strict";
import { execFileSync, spawn, type ChildProcess } from "node:child_process";
import { once } from "node:events";
import { cpSync, readFileSync, symlinkSync } from "node:fs";
import { join, resolve } from "node:path";
import { after, before, test } from "node:test";
import type { Browser, Page } from "playwright-core";
import { CHROMIUM, launch } from "../../../console/tests/browser.js";
import { Cluster } from "../../../console/tests/cluster.js";

const PROGRAM = process.env.ARQON_PROGRAM;
const missing = [PROGRAM ? "" : "ARQON_PROGRAM", CHROMIUM ? "" : "chromium"].filter(Boolean).join(" and ");
const options = { skip: missing ? `there is no ${missing}` : false, timeout: 120_000 };
const README = readFileSync("../../examples/shop/README.md", "utf8");

let cluster: Cluster;
let browser: Browser;
let pageUrl = "";
/** The README's commands that run in the foreground. */
let setup = "";
let worker: { command: string; child: ChildProcess };
const children = new Set<ChildProcess>();

/** Starts a command in a process group of its own, and returns its output once it is ready. */
async function start(command: string): Promise<string> {
  const { PATH, PYTHONPATH } = process.env;
  const { server, token } = cluster.up;
  const env = { PATH, PYTHONPATH, PYTHONUNBUFFERED: "1", ARQON_SERVER: server, ARQON_TOKEN: token };
  const child = spawn("bash", ["-ec", `${setup}exec ${command} 2>&1`], { env, cwd: cluster.directory, detached: true });
  children.add(child.on("exit", () => children.delete(child)));
  if (command.includes("worker")) worker = { command, child };
  return await new Promise((resolve, reject) => {
    let output = "";
    for (const stream of [child.stdout, child.stderr]) {
      stream.on("data", (chunk: Buffer) => {
        output += String(chunk);
        if (/(running|Serving).*\n/.test(output)) resolve(output);
      });
    }
    child.on("close", () => {
      reject(new Error(`${command}: ${output}`));
    });
  });
}

async function kill(child: ChildProcess): Promise<void> {
  process.kill(-Number(child.pid), "SIGKILL");
  await once(child, "exit");
}

/** `arqon up` restarts a node that dies, so its process id is looked up each time. */
async function leaderPid(topic: string): Promise<number> {
  const description = await cluster.arqon(["topic", "describe", topic, "--json"]);
  const [{ leader_node }] = (JSON.parse(description) as { partitions: { leader_node: number }[] }).partitions;
  const pid = Number(execFileSync("pgrep", ["-f", join(cluster.directory, `node-${leader_node}.toml`)]));
  assert.ok(pid > 0);
  return pid;
}

/** Opens the page with the permissions that the README lists for a role. */
async function open(subject: string, role: string): Promise<Page> {
  const row = README.split("\n").find((line) => line.startsWith(`| ${role} |`));
  const page = await browser.newPage();
  await page.goto(pageUrl);
  await page.fill("#url", cluster.up.console_url);
  await page.fill("#token", await cluster.token(subject, row?.match(/\w+:[\w.*]+/g) ?? []));
  return page;
}

function calls(service: string): string[] {
  const log = readFileSync(join(cluster.directory, "examples/shop/calls.log"), "utf8");
  return log.split("\n").filter((line) => line.startsWith(service));
}

before(async () => {
  if (missing) return;
  cluster = new Cluster();
  browser = await launch();
  await cluster.start(3);
  cpSync("../../examples/shop", join(cluster.directory, "examples/shop"), { recursive: true });
  symlinkSync(resolve(".."), join(cluster.directory, "sdk"));
  for (const line of /```sh\n([^`]*)\n```/.exec(README)?.[1].split("\n") ?? []) {
    if (!line.endsWith("&")) setup += `${line}\n`;
    else pageUrl = /\((http:.*)\)/.exec(await start(line.slice(0, -1).replace("8000", "0")))?.[1] ?? "";
  }
});

after(async () => {
  if (missing) return;
  await Promise.all([browser.close(), ...Array.from(children, kill)]);
  await cluster.stop();
});

test("a reply starts over when the leader and the worker are killed, and ends as its result", options, async () => {
  const page = await open("edsger", "customer service");
  const leader = await leaderPid("reply.jobs");
  // The model takes 6 s for it.
  const message = Array.from({ length: 120 }, (_, index) => `<b>${index}</b>`).join(" ");
  await page.fill("#chat input", message);
  await page.click("#chat button");
  await page.locator("#reply", { hasText: /^Ticket 1\..*<b>3</ }).waitFor();
  process.kill(leader, "SIGKILL");
  await kill(worker.child);
  assert.equal(await page.textContent("#reply-status"), "Writing…");

  await start(worker.command);
  await page.locator("#reply-status", { hasText: "Starting over" }).waitFor();
  await page.locator("#reply-status", { hasText: "Done" }).waitFor();
  const result = await cluster.arqon(["consume", "reply.results", "--from", "earliest", "--limit", "1"]);
  const text = (JSON.parse(result) as string[]).join("");
  assert.equal(await page.textContent("#reply"), text);
  assert.equal(text, `Ticket 2. Thank you for your message: ${message} `);
  assert.equal(await page.textContent("#problem"), "");
});

test(
  "a refund waits for its approval while the leader and the worker are killed, and is paid once",
  options,
  async () => {
    const clerk = await open("edsger", "customer service");
    const [ada, grace] = [await open("ada", "approver"), await open("grace", "approver")];
    await clerk.click("#refund button");
    await clerk.click("#questions button[value=true]");
    await clerk.locator("#problem", { hasText: /answer/ }).waitFor();
    await grace.click("#refresh");
    await grace.locator("#questions", { hasText: "350 euros for Customer 7" }).waitFor();
    process.kill(await leaderPid("approve.jobs"), "SIGKILL");
    await kill(worker.child);

    await start(worker.command);
    await ada.click("#refresh");
    await ada.locator("#questions li").waitFor();
    assert.deepEqual(calls("payment"), []);
    await ada.click("#questions button[value=true]");
    await ada.locator("#questions", { hasText: "approved by ada" }).waitFor();
    await grace.click("#questions button[value=false]");
    await grace.locator("#problem", { hasText: /\bada\b/ }).waitFor();
    await clerk.locator("#refund-status", { hasText: "paid" }).waitFor();
    await grace.click("#refresh");
    await grace.locator("#questions li").waitFor({ state: "detached" });
    assert.deepEqual(calls("payment"), ['payment {"customer": "Customer 7", "euros": 350}']);
  },
);
