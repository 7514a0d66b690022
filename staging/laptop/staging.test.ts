/** Runs staging/run, and its page in Chromium with a fake microphone. Screenshots go to the build directory. */
import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, before, describe, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import { chromium, type Browser, type Page } from "playwright-core";
import { CHROMIUM, LAPTOP } from "../../console/tests/browser.js";

const TIMEOUT_MS = 240_000;
const temporary = mkdtempSync(join(tmpdir(), "arqon-laptop-"));
const runs: Run[] = [];

interface Ready {
  page: string;
  server: string;
  shield: string;
  directory: string;
  token_file: string;
  pids: Record<string, number>;
}

async function until(holds: () => boolean, explain: () => string): Promise<void> {
  const deadline = Date.now() + TIMEOUT_MS;
  while (!holds()) {
    assert.ok(Date.now() < deadline, explain());
    await sleep(100);
  }
}

/** staging/run in its own process group, as in a terminal. */
class Run {
  readonly directory = mkdtempSync(join(temporary, "run-"));
  readonly child = spawn("staging/run", ["--json"], {
    detached: true,
    env: { ...process.env, TMPDIR: this.directory },
  });
  readonly closed = once(this.child, "close");
  output = "";

  constructor() {
    runs.push(this);
    for (const pipe of [this.child.stdout, this.child.stderr]) pipe.on("data", (part) => (this.output += String(part)));
  }

  async printed(pattern: RegExp): Promise<string> {
    await until(
      () => pattern.test(this.output) || this.child.stderr.closed,
      () => this.output,
    );
    return pattern.exec(this.output)?.[0] ?? assert.fail(this.output);
  }

  async ready(): Promise<Ready> {
    return JSON.parse(await this.printed(/^\{.*\n/m)) as Ready;
  }

  /** Waits until it has exited and left no process behind. */
  async ended(code: number | null): Promise<void> {
    await this.closed;
    assert.equal(this.child.exitCode, code, this.output);
    const isLeft = (pid: string): boolean => {
      try {
        return readFileSync(`/proc/${pid}/cmdline`, "utf8").includes(this.directory);
      } catch {
        return false;
      }
    };
    await until(
      () => !readdirSync("/proc").some(isLeft),
      () => "a process is still running",
    );
  }

  async interrupt(): Promise<void> {
    process.kill(-Number(this.child.pid), "SIGINT");
    await this.ended(0);
    assert.deepEqual(
      readdirSync(this.directory).filter((name) => name.startsWith("arqon")),
      [],
    );
    assert.doesNotMatch(this.output, /Traceback/);
  }
}

/** A WAV file at 44.1 kHz of a tone that is struck once a second. */
function tone(hertz: number, seconds: number, { channels = 1, level = 0.2, damping = 4 } = {}): Buffer {
  const rate = 44_100;
  const pcm = Int16Array.from({ length: rate * seconds * channels }, (_, index) => {
    const time = Math.floor(index / channels) / rate;
    return 32_767 * level * Math.sin(2 * Math.PI * hertz * time) * Math.exp(-damping * (time % 1));
  });
  const words = (...values: number[]) => Buffer.from(Uint32Array.from(values).buffer);
  const format = words(16, 1 | (channels << 16), rate, rate * 2 * channels, (2 * channels) | (16 << 16));
  const header = [Buffer.from("RIFF"), words(36 + pcm.byteLength), Buffer.from("WAVEfmt "), format];
  return Buffer.concat([...header, Buffer.from("data"), words(pcm.byteLength), Buffer.from(pcm.buffer)]);
}

after(async () => {
  for (const run of runs) run.child.kill();
  await Promise.all(runs.map((run) => run.closed));
  rmSync(temporary, { recursive: true, force: true });
});
// A signal to the test's process group does not reach the runs.
for (const signal of ["SIGINT", "SIGTERM"]) {
  process.on(signal, () => {
    for (const run of runs) run.child.kill();
    process.exit(1);
  });
}

describe("staging on a laptop", () => {
  let run: Run;
  let ready: Ready;
  let browser: Browser;
  const urls: string[] = [];
  const pageErrors: Error[] = [];

  before(async () => {
    run = new Run();
    const microphone = join(temporary, "microphone.wav");
    writeFileSync(microphone, tone(392, 2));
    const fake = ["ui-for-media-stream", "device-for-media-stream"].map((name) => `--use-fake-${name}`);
    const args = ["--no-sandbox", ...fake, `--use-file-for-fake-audio-capture=${microphone}`];
    browser = await chromium.launch({ executablePath: CHROMIUM ?? "", args });
    ready = await run.ready();
  });
  after(() => browser.close());

  async function arqon(command: string, input = "", tokenFile = ready.token_file): Promise<string> {
    const options = { env: { ARQON_SERVER: ready.server, ARQON_TOKEN_FILE: tokenFile }, timeout: TIMEOUT_MS };
    const running = promisify(execFile)(process.env.ARQON_PROGRAM ?? "", command.split(" "), options);
    running.child.stdin?.on("error", () => undefined).end(input);
    return (await running).stdout.trim();
  }

  async function open(link = ready.page): Promise<Page> {
    const page = await browser.newPage({ viewport: LAPTOP });
    page.setDefaultTimeout(TIMEOUT_MS);
    page.on("request", (request) => urls.push(request.url()));
    page.on("websocket", (socket) => urls.push(socket.url()));
    page.on("pageerror", (error) => pageErrors.push(error));
    await page.goto(link);
    return page;
  }

  /** Waits until the page accepts the next sound, and returns the problem that it shows. */
  async function finished(page: Page): Promise<string> {
    await page.locator("#upload:enabled").waitFor();
    return await page.innerText("#problem");
  }

  async function upload(page: Page, name: string, buffer: Buffer): Promise<string> {
    await finished(page);
    await page.setInputFiles("#file", { name, mimeType: "audio/wav", buffer });
    return await finished(page);
  }

  async function loudestBowl(page: Page): Promise<string> {
    const shares = (await page.locator("td:nth-child(3)").allInnerTexts()).map(parseFloat);
    return (await page.locator("td:first-child").allInnerTexts())[shares.indexOf(Math.max(...shares))];
  }

  test("a recording comes back as a stream and as features that are marked as simulated", async () => {
    const page = await open();
    // The recording ends by itself.
    await page.click("#record");
    assert.equal(await finished(page), "");
    assert.equal(await loudestBowl(page), "g4");
    assert.match(await page.innerText("#stream"), /^Received [1-9]/);
    assert.ok(await page.getAttribute("#wave", "d"));
    const badges = await page.locator(".badge:visible").allInnerTexts();
    assert.deepEqual(badges, ["Simulated room", "Simulated, not measured"]);
    await page.waitForFunction(() => Number(document.querySelector("audio")?.duration) > 0);
    const screenshots = process.env.CARGO_TARGET_DIR ?? temporary;
    await page.screenshot({ path: join(screenshots, "staging-laptop.png"), fullPage: true });
    await page.setViewportSize({ width: 375, height: 700 });
    await page.emulateMedia({ colorScheme: "dark" });
    await page.screenshot({ path: join(screenshots, "staging-phone.png"), fullPage: true });
    assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), 375);
    await page.close();
  });

  test("two pages get their own results, and a long, loud stereo file is fitted to the policy", async () => {
    const [long, short] = [await open(), await open()];
    const song = tone(880, 40, { channels: 2, level: 1, damping: 0 });
    const problems = await Promise.all([upload(long, "<b>song</b>.wav", song), upload(short, "a.wav", tone(110, 1))]);
    assert.deepEqual(problems, ["", ""]);
    assert.match(await long.innerText("#source"), /^<b>song<\/b>.wav: 10.0 s, cut from 40.0 s, mixed to mono, turned/);
    assert.deepEqual([await loudestBowl(long), await loudestBowl(short)], ["a5", "a2"]);
    await Promise.all([long.close(), short.close()]);
  });

  test("a file without a sound is refused with the reason, and the next one plays", async () => {
    const page = await open();
    assert.match(await upload(page, "empty.wav", Buffer.alloc(0)), /empty.wav is empty/);
    assert.match(await upload(page, "notes.wav", Buffer.from("not audio")), /notes.wav has no audio/);
    assert.match(await upload(page, "header.wav", tone(440, 0)), /header.wav has no audio/);
    assert.match(await upload(page, "silence.wav", tone(0, 1)), /silence.wav is silent/);
    assert.equal(await upload(page, "tone.wav", tone(440, 0.5)), "");
    await page.close();
  });

  test("the circuit keeps assetType, and the Flask worker can be load-tested", async () => {
    const image = readFileSync("examples/assets/checkerboard-00.png", "base64");
    const asset = { id: "a", image, width: 109, height: 91 };
    await arqon("publish input.assets", JSON.stringify(asset));
    assert.match(await arqon("consume genesis.results --from earliest --limit 1"), /"cell_px": ?34/);
    await arqon("operator load-test genesis@1.0.0 --worker-timeout 2m");
    await arqon("publish input.assets", JSON.stringify({ ...asset, assetType: "Marble" }));
    assert.match(await arqon("consume genesis.results --from earliest --limit 2"), /assetType: must be/);
  });

  test("the policy blocks a job without limits", async () => {
    const published = arqon("publish nvm.jobs --schema arqonbus.nvm.job.v1", '{"text": "hello"}');
    await assert.rejects(published, /limits.joules must be a number/);
  });

  test("the page's token needs the link's key, cannot bypass the circuit, and is in no URL or log", async () => {
    const { origin } = new URL(ready.page);
    const page = await open(`${origin}/#wrong`);
    await page.locator("#problem", { hasText: "no valid key" }).waitFor();
    await page.goto(ready.page);
    await page.locator("#status[data-state=open]").waitFor();
    assert.equal(page.url(), `${origin}/`);
    await page.reload();
    await page.locator("#status[data-state=open]").waitFor();
    await page.close();
    assert.equal((await fetch(`${origin}/session`)).status, 403);

    const tokenFile = join(ready.directory, "page.token");
    await assert.rejects(arqon("publish nvm.jobs", "{}", tokenFile), /publish:nvm.jobs/);
    const logs = ["", "cluster/logs"]
      .flatMap((folder) => readdirSync(join(ready.directory, folder)).map((name) => join(folder, name)))
      .filter((name) => name.endsWith(".log"));
    assert.ok(logs.includes("cluster/logs/shield.log"));
    const texts = [run.output, ...urls, ...logs.map((name) => readFileSync(join(ready.directory, name), "utf8"))];
    for (const file of [tokenFile, ready.token_file])
      assert.ok(!texts.join().includes(readFileSync(file, "utf8").trim()));
    const origins = new Set(urls.filter((url) => !url.startsWith("data:")).map((url) => new URL(url).origin));
    assert.deepEqual(origins, new Set([origin, new URL(ready.shield).origin]));
    assert.deepEqual(pageErrors, []);
  });

  test("a node that dies is named, and Ctrl-C stops everything", async () => {
    process.kill(ready.pids["node-2"], "SIGKILL");
    await run.printed(/node.2 exited.*restarting it/);
    await run.interrupt();
    for (const pid of Object.values(ready.pids)) assert.throws(() => process.kill(pid, 0), /ESRCH/);
  });
});

test("Ctrl-C during start-up stops everything", async () => {
  const run = new Run();
  await run.printed(/started three nodes/);
  await run.interrupt();
});

test("an operator that dies is named, the rest is stopped, and the logs are kept", async () => {
  const run = new Run();
  const { pids, directory } = await run.ready();
  process.kill(pids.bowlnet, "SIGKILL");
  await run.ended(1);
  assert.match(run.output, /bowlnet was killed by signal 9/);
  assert.ok(readdirSync(directory).includes("bowlnet.log"));
});

test("no process outlives a killed launcher", async () => {
  const run = new Run();
  await run.printed(/started three nodes/);
  run.child.kill("SIGKILL");
  await run.ended(null);
});
