/** Drives Chromium through the console's main tasks. The tests share a cluster, and later ones show the data of earlier ones. */
import assert from "node:assert/strict";
import { EventEmitter, once } from "node:events";
import { existsSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { after, before, test } from "node:test";
import axe from "axe-core";
import type { Browser, Locator, Page } from "playwright-core";
import { CHROMIUM, LAPTOP, launch } from "./browser";
import { Cluster, lines } from "./cluster";
import { Contract } from "./contract";

const MARKUP = `<img src=x onerror="document.title='pwned'"><script>document.title='pwned'</script>`;
const VIEWS = [
  "",
  "failures",
  "jobs",
  "jobs/train.jobs",
  "jobs/train.jobs?tab=dead-letters",
  "jobs/train.jobs/0/0",
  "jobs/outline.jobs/0/0",
  "jobs/review.jobs",
  "jobs/review.jobs/0/1",
  "lineage/train.jobs/0/0",
  "schedules",
  "topics",
  "topics/media?open=0/0",
  "topics/media/0/2",
  "topics/media?tab=partitions",
  "topics/media?tab=groups",
  "circuits",
  "operators",
  "apps",
  "apps/loans",
  "replays",
  "replays/candidate",
  "replays/tags",
  "policies",
  "cluster",
  "search?q=run-1",
];

const cluster = new Cluster();
let browser: Browser;
let contract: Contract;
let page: Page;
/** Uncaught exceptions, CSP violations, and responses that contradict the OpenAPI description. */
const problems: string[] = [];
/** The toasts of the current task. A success disappears after a few seconds, so a busy machine may never see it. */
const toasts = new Set<string>();
const toastEvents = new EventEmitter();

async function recordToasts(page: Page): Promise<void> {
  await page.exposeFunction("recordToast", (text: string) => toastEvents.emit("toast", toasts.add(text)));
  await page.addInitScript(`new MutationObserver(() => {
    for (const toast of document.querySelectorAll(".toasts > *")) recordToast(toast.textContent);
  }).observe(document, { subtree: true, childList: true, characterData: true })`);
}

async function seeToast(expected: string): Promise<void> {
  const signal = AbortSignal.timeout(30_000);
  const fail = (): never => assert.fail(`no toast says "${expected}":\n${[...toasts].join("\n")}`);
  while (![...toasts].some((text) => text.includes(expected))) await once(toastEvents, "toast", { signal }).catch(fail);
}

async function newPage(): Promise<Page> {
  const page = await (await browser.newContext({ viewport: LAPTOP, reducedMotion: "reduce" })).newPage();
  page.on("pageerror", (error) => problems.push(error.message));
  page.on("console", (message) => {
    if (message.type() === "error" && !message.text().startsWith("Failed to load resource"))
      problems.push(message.text());
  });
  page.on("response", (response) => {
    if (response.headers()["content-type"] !== "application/json") return;
    const check = (body: unknown): void =>
      contract.check(response.request().method(), response.url(), response.status(), body);
    // The body of an aborted request is unavailable.
    response
      .json()
      .then(check, () => undefined)
      .catch((error: unknown) => problems.push(String(error)));
  });
  return page;
}

function task(name: string, run: () => Promise<void>, skip: string | false = false): void {
  test(name, { skip: CHROMIUM ? skip : "there is no chromium", timeout: 600_000 }, async () => {
    toasts.clear();
    await run();
    assert.deepEqual(problems.splice(0), []);
  });
}

/** These come last, so that no other task needs their data. */
function slowTask(name: string, run: () => Promise<void>): void {
  task(name, run, !process.env.ARQON_TEST_FULL && "runs under ./test --full");
}

async function signIn(url: string, token: string): Promise<Page> {
  const page = await newPage();
  await page.goto(url);
  await page.getByLabel("Access token").fill(`export ARQON_TOKEN=${token}`);
  await page.keyboard.press("Enter");
  await page.getByRole("navigation", { name: "Sections" }).waitFor();
  return page;
}

/** Opens a view afresh, and waits until it has loaded. */
async function open(view: string, tab = page): Promise<void> {
  await tab.goto(`${cluster.up.console_url}/#/nowhere`);
  await tab.getByText("There is no such page").waitFor();
  await tab.goto(`${cluster.up.console_url}/#/${view}`);
  await tab.waitForFunction(
    () => document.querySelector("h1")?.textContent !== "Not found" && !document.querySelector(".skeleton"),
  );
}

const see = (expected: string | RegExp, within: Page | Locator = page): Promise<void> =>
  within.getByText(expected).filter({ visible: true }).first().waitFor();
const press = (name: string | RegExp): Promise<void> => page.getByRole("button", { name, exact: true }).first().click();

async function confirm(name: string): Promise<void> {
  await page.getByRole("dialog").getByRole("button", { name, exact: true }).click();
  await page.getByRole("dialog").waitFor({ state: "detached" });
}

function tone(): Buffer {
  const samples = Int16Array.from({ length: 4_000 }, (_, index) => 9_000 * Math.sin(index));
  const header = Buffer.from(
    "RIFF____WAVEfmt \x10\0\0\0\x01\0\x01\0\x40\x1f\0\0\x80\x3e\0\0\x02\0\x10\0data____",
    "latin1",
  );
  header.writeUInt32LE(36 + samples.byteLength, 4);
  header.writeUInt32LE(samples.byteLength, 40);
  return Buffer.concat([header, Buffer.from(samples.buffer)]);
}

before(async () => {
  if (!CHROMIUM) return;
  [browser] = await Promise.all([launch(), cluster.start(3)]);
  contract = await Contract.of(cluster.up.console_url);
  page = await newPage();
  await recordToasts(page);
});
after(async () => {
  if (CHROMIUM) await browser.close();
  await cluster.stop();
});

task("the login link opens an empty cluster, which says what to do next", async () => {
  await page.goto(cluster.up.console_login);
  await see("Healthy");
  await see("arqon topic create demo.jobs");
  assert.deepEqual([page.url(), await page.evaluate(() => document.cookie)], [`${cluster.up.console_url}/#/`, ""]);
  const second = await newPage();
  await second.goto(cluster.up.console_login);
  await see("has already been used", second);
  await second.close();
});

task("a user finds a failed job by keyboard, reads why it failed, retries it and follows its lineage", async () => {
  const [fixed, release] = [join(cluster.directory, "fixed"), join(cluster.directory, "release")];
  await cluster.arqon(["topic", "create", "train.jobs", "--attempts-max", "2"]);
  const command = `test -e ${fixed} || { printf 'Traceback\\nKeyError: rate\\n' >&2; exit 1; }
    printf 'epoch one\\nARQON_PROGRESS 1/4 training\\n' >&2; until test -e ${release}; do sleep 0.05; done; echo 'epoch two' >&2; echo '{"loss": 0.25}'`;
  cluster.worker("train.jobs", "trainer@1", command);
  for (const id of ["run-1", "run-2", "run-3"]) await cluster.arqon(["publish", "train.jobs", "--job-id", id], "{}");
  await see("train.jobs has 3 dead letters");

  await page.keyboard.press("/");
  await page.keyboard.type("run-1\n");
  await page.getByRole("link", { name: "train.jobs/0/0" }).press("Enter");
  await see("KeyError: rate", page.getByRole("alert"));
  await see(/^Traceback/, page.locator(".attempt").first());
  writeFileSync(fixed, "");
  await page.getByRole("button", { name: "Retry" }).press("Enter");
  await see("1 of 4 · training");
  await see("epoch one");
  writeFileSync(release, "");
  await see("epoch two");
  await see("0.25");

  await page.getByRole("link", { name: "Lineage" }).press("Enter");
  const tree = page.getByRole("region", { name: "Lineage" });
  await see("trainer-work@1", tree);
  assert.match(
    (await tree.getByRole("link").allTextContents()).join(" "),
    /^train.jobs\/0\/0 train.jobs.dead\/0\/\d train.jobs\/0\/3 train.results\/0\/3$/,
  );
});

task("commands by filter show the count first", async () => {
  await open("jobs/train.jobs");
  await press("Pause queue");
  await confirm("Pause");
  // A filter counts as soon as it is typed.
  await page.getByLabel("Job id").fill("run-2");
  await press("Retry failed…");
  await confirm("Retry 1 job");
  await cluster.arqon(
    ["publish", "train.jobs", "--key", "mistake"],
    lines(7, (n) => ({ n })),
  );
  await open("jobs/train.jobs?state=waiting&key=mistake");
  await see("8 waiting");
  await press("Cancel waiting…");
  await confirm("Cancel 7 jobs");
  await see("No job matches");
  await see("1 waiting, 0 running");
  await press("Resume queue");
  await see("1 waiting job will be delivered");
  await confirm("Resume");
  await see("0 waiting, 0 running");
  await page.getByRole("link", { name: "Dead letters 1" }).click();
  await press("Retry all…");
  await confirm("Retry");
  await see("No dead letters");
});

task("a repaired job links to its retry, and no longer counts as a failure", async () => {
  await open("jobs/train.jobs/0/3");
  await page.locator(".facts").getByRole("link", { name: "train.jobs/0/0" }).click();
  await see("It was retried as");
  assert.equal(await page.getByRole("button", { name: "Retry" }).count(), 0);
  await open("jobs/train.jobs");
  await see('{"loss": 0.25}');
  await open("jobs/train.jobs?state=failed,dead");
  await see("No job matches");
  await open("");
  await see(/^0$/, page.getByRole("link", { name: "Failures" }));
});

task("the overview lists a failed join as its pipeline, which a retry from any step finishes", async () => {
  const broken = join(cluster.directory, "broken");
  writeFileSync(broken, "");
  for (const task of ["book", "count", "total"]) await cluster.arqon(["topic", "create", `${task}.jobs`]);
  await cluster.arqon(["publish", "book.jobs"], JSON.stringify({ text: `a b\n${broken}` }));
  cluster.app("books", "1");
  await open("");
  const failures = page.getByRole("region", { name: "Failures" });
  await see("total.jobs/0/0", failures);
  assert.deepEqual(await failures.locator("td:first-child").allTextContents(), ["book.jobs/0/0"]);
  await failures.getByRole("link", { name: "book.jobs/0/0" }).click();
  await page
    .getByRole("row", { name: /count.jobs.*failed/ })
    .getByRole("link")
    .click();
  await see("It is part of the pipeline");
  rmSync(broken);
  await press("Retry failed jobs");
  await see(/^3$/, page.locator("section", { has: page.getByRole("heading", { name: "Result of the last job" }) }));
  await open("failures?app=books");
  await see("No failures in the last 15m");
});

task("a job shows its recorded steps as text, and a retry can reuse them", async () => {
  await cluster.arqon(["topic", "create", "notify.jobs"]);
  await cluster.arqon(["publish", "notify.jobs"], JSON.stringify({ text: MARKUP }));
  cluster.app("mailer", "1");
  await open("jobs/notify.jobs/0/0");
  await page.getByRole("button", { name: "Retry" }).waitFor();
  const steps = page.getByRole("region", { name: "Recorded steps" });
  await press("Details of send");
  await see(/^{"text":"<img/, steps);
  await see('{"sent":1}', steps);
  await press("Retry");
  await page.getByLabel("Finished steps that run again").selectOption("none");
  await confirm("Retry");
  await see("reused", steps);
  await page.getByText("arqonbus-rerun-steps").waitFor({ state: "attached" });
});

task("a job shows the log, progress and items of a later step live, and discards those of a restart", async () => {
  const gate = join(cluster.directory, "gate");
  await cluster.arqon(["topic", "create", "outline.jobs"]);
  await cluster.arqon(["publish", "outline.jobs"], JSON.stringify({ gate }));
  cluster.app("writer", "1");
  await open("jobs/outline.jobs/0/0");
  const items = page.locator(".items pre");
  await see('"stale"', items);
  writeFileSync(`${gate}.fail`, "");
  for (const text of ["drafting", "1 of 2 · half", "<b>one</b>"]) await see(text);
  writeFileSync(`${gate}.finish`, "");
  await see("Items: 2");
  assert.equal(await items.textContent(), '"<b>one</b>\\n"\n18446744073709551615\n');

  const blind = await signIn(cluster.up.console_url, await cluster.token("blind", ["read:draft.jobs"]));
  await open("jobs/draft.jobs/0/0", blind);
  await see("drafting", blind);
  await blind.close();
});

task("a user answers a question with a form, and reads why an answer is refused", async () => {
  await cluster.arqon(
    ["publish", "review.jobs"],
    lines(2, () => ({ text: MARKUP })),
  );
  await open("");
  await see("questions", page.getByRole("row", { name: "review.jobs" }));
  assert.equal(await page.getByText("review.jobs has").count(), 0);
  await open("jobs/review.jobs");
  await see("2 open questions");
  await page.getByRole("region", { name: "Open questions" }).getByRole("link", { name: "0/0" }).click();
  await page.getByLabel("Approved").selectOption("No");
  await page.getByLabel("Tone").selectOption("casual");
  await page.getByLabel("Tags, as JSON").fill('["short"]');
  for (const [words, refusal] of [
    ["many", "must be a number"],
    ["1.5", "integer"],
  ] as const) {
    await page.getByLabel("Words").fill(words);
    await press("Send answer");
    await see(refusal, page.getByRole("alert"));
  }
  await page.getByLabel("Words").fill("9007199254740993");
  await press("Send answer");
  await see("Answered by");
  assert.equal(
    await cluster.arqon(["consume", "review.results", "--from", "earliest", "--limit", "1"]),
    '{"approved":false,"tone":"casual","words":9007199254740993,"tags":["short"]}',
  );
  await open("jobs/review.jobs");
  await see("1 open question");
});

task("a dropped dead letter cannot be retried, and Back closes a dialog", async () => {
  await cluster.arqon(["topic", "create", "drop.jobs", "--attempts-max", "1"]);
  cluster.worker("drop.jobs", "dropper@1", "false");
  await cluster.arqon(["publish", "drop.jobs"], "{}");
  await open("jobs/drop.jobs/0/0");
  await page.getByRole("button", { name: "Retry" }).waitFor();
  await page.goto(`${cluster.up.console_url}/#/jobs/drop.jobs?tab=dead-letters`);
  await press("Drop");
  await page.getByRole("dialog").waitFor();
  await page.goBack();
  await page.getByRole("dialog").waitFor({ state: "detached" });
  await page.goForward();
  await press("Drop");
  await confirm("Drop");
  await page.goBack();
  await see("Its dead letter was dropped");
  assert.equal(await page.getByRole("button", { name: "Retry" }).count(), 0);
});

task("payloads are shown exactly, as media where they are media, and markup stays text", async () => {
  await cluster.arqon(["topic", "create", "media"]);
  const picture = readFileSync("../examples/assets/checkerboard-00.png");
  await cluster.arqon(
    ["publish", "media", "--key", MARKUP, "--header", `note=${MARKUP}`],
    `{"html": ${JSON.stringify(MARKUP)}, "id": 18446744073709551615}`,
  );
  for (const payload of [picture, tone(), `<svg onload="document.title='pwned'"/>`])
    await cluster.arqon(["publish", "media", "--whole"], payload);
  await open("topics/media");
  await press("Details of 0/0");
  await see(/^18446744073709551615$/);
  await see(MARKUP, page.locator(".facts"));
  await press("Hex");
  await see("7b 22 68 74 6d 6c 22");
  await open("topics/media/0/1");
  await see(`${picture.readUInt32BE(16)} × ${picture.readUInt32BE(20)}`);
  await open("topics/media/0/3");
  const [download] = await Promise.all([
    page.waitForEvent("download"),
    page.getByRole("link", { name: "Download" }).click(),
  ]);
  assert.match(await text(await download.createReadStream()), /^<svg onload/);

  writeFileSync(join(cluster.directory, "tone.wav"), tone());
  await cluster.arqon(["topic", "create", "echo.jobs"]);
  const artifact = await cluster.arqon(["artifact", "put", "echo.jobs", join(cluster.directory, "tone.wav")]);
  await cluster.arqon(
    ["publish", "echo.jobs", "--job-id", MARKUP, "--artifact", artifact],
    JSON.stringify({ error: MARKUP }),
  );
  cluster.worker("echo.jobs", "echo@1", "tee /dev/stderr");
  await open("jobs/echo.jobs/0/0");
  await see(MARKUP, page.getByRole("alert"));
  await see("500 ms, 8 Hz to 4 kHz");
  // The tone of 1,273 Hz is in the upper part of the logarithmic axis.
  const brightestRow = await page.locator("canvas").evaluate((canvas: HTMLCanvasElement) => {
    const green = [...(canvas.getContext("2d")?.getImageData(300, 0, 1, canvas.height).data ?? [])].filter(
      (_, index) => index % 4 === 1,
    );
    return green.indexOf(Math.max(...green)) / canvas.height;
  });
  assert.ok(Math.abs(brightestRow - Math.log(4_000 / 1_273) / Math.log(512)) < 0.02, String(brightestRow));
  for (const view of [
    "",
    "jobs/echo.jobs",
    "jobs/echo.jobs/0/0",
    "topics/media?open=0/3",
    `search?q=${encodeURIComponent(MARKUP)}`,
  ]) {
    await open(view);
    await see("pwned");
    assert.equal(await page.locator("main :is(img, script, [onload])").count(), 0);
  }
});

task("the search finds a sweep by its name, and a job leads to its parent", async () => {
  const name = 'night "7"';
  for (const queue of ["plan.jobs", "step.jobs"]) await cluster.arqon(["topic", "create", queue]);
  await cluster.arqon(["publish", "plan.jobs"], "plan");
  const { id } = JSON.parse(await cluster.arqon(["trace", "plan.jobs/0/0", "--json"])) as { id: string };
  const headers = [`--header=arqonbus-sweep=${name}`, `--header=arqonbus-parent=plan.jobs/0/0/${id}`];
  await cluster.arqon(["publish", "step.jobs", ...headers], "member");
  await cluster.arqon(["publish", "step.jobs"], "other");
  await open(`search?q=${encodeURIComponent(name)}`);
  await page.getByRole("link", { name: "step.jobs" }).click();
  await see("member", page.getByRole("table"));
  assert.equal(await page.locator("tbody tr").count(), 1);
  await page.getByRole("link", { name: "0/0" }).click();
  await see("plan.jobs/0/0");
  await open("lineage/plan.jobs/0/0");
  await see("its parent job");
});

task("a live tail keeps to its rate and can be paused, and a search can be stopped", async () => {
  await cluster.arqon(["topic", "create", "sensors"]);
  await open("topics/sensors?live=on&rate=2");
  await press("Publish event");
  await page.getByRole("dialog").getByLabel("Payload").fill("needle");
  await confirm("Publish event");
  await see("needle", page.getByRole("table"));
  await press("Pause");
  await cluster.arqon(
    ["publish", "sensors"],
    lines(5_000, (n) => ({ n })),
  );
  await see("5,001 events in 1 partition");
  assert.equal(await page.locator("tbody tr").count(), 1);
  await press("Resume");
  await see("2 new, 4,999 skipped");

  // Make the first page stop short, and hold the second one back until the search is stopped.
  await page.route(/contains=needle$/, (route) =>
    route.fulfill({
      json: {
        events: [],
        cursor: "0:0-4000",
        tail: "0:5001-",
        scanned: "1001",
        remaining: "4000",
        filter_error: null,
        warnings: [],
      },
    }),
  );
  await page.route(/cursor=0%3A0-4000/, () => undefined, { times: 1 });
  await open("topics/sensors?contains=needle");
  await see("Searching: 0 found, 1,001 read, 4,000 to go");
  await Promise.all([
    page.waitForEvent("requestfailed", (request) => request.url().includes("cursor=")),
    press("Stop"),
  ]);
  await press("Continue");
  await see("needle", page.getByRole("table"));
});

task("a user replays jobs on a new version, reviews the worst change, promotes it and undoes that", async () => {
  await cluster.arqon(["topic", "create", "score.jobs"]);
  cluster.worker("score.jobs", "scorer@1", "cat", ["--batch", "40"]);
  cluster.worker("score.jobs", "scorer@2", "sed -e 's/:7}/:7.5}/' -e 's/:20}/:29}/'", [
    "--batch",
    "40",
    "--replays",
    "only",
    "--replay-safe",
  ]);
  await cluster.arqon(
    ["publish", "score.jobs", "--wait"],
    lines(40, (score) => ({ score })),
  );
  const servedBy = async (): Promise<string> =>
    (await cluster.arqon(["publish", "score.jobs", "--wait"], '{"score":20}')).includes("29") ? "2" : "1";
  await open("replays");
  await press("Start a replay");
  await page.getByRole("dialog").getByLabel("Queue").selectOption("score.jobs");
  await page.getByLabel("New version").fill("scorer@2");
  await page.getByText("More options").click();
  await page.getByLabel("Name").fill("candidate");
  await confirm("Start replay");
  await see("2 of 40 jobs have different results");
  await see("29", page.locator("ins"));
  await page.getByRole("list", { name: "Changed jobs" }).getByRole("link").first().press("ArrowDown");
  await see("7.5", page.locator("ins"));

  await press("Rules");
  await page
    .getByLabel("Rules, in TOML")
    .fill('[[rule]]\nschema = "*"\ntolerance = [{ path = "score", absolute = 1 }]');
  await page.getByRole("dialog").getByText("Score", { exact: true }).click();
  await page.getByLabel("Score of a result").fill("result.score == input.score");
  await confirm("Compare");
  await see("1 of 40 jobs have different results");
  await see("0 better, 2 worse");
  await press("Promote");
  await page.getByRole("dialog").getByRole("button", { name: "Promote" }).click();
  await page.getByRole("dialog").locator("input[name=accept]:invalid").waitFor();
  await page.getByLabel("score:result.score").check();
  await confirm("Promote");
  assert.equal(await servedBy(), "2");
  await press("Undo promotion");
  await confirm("Undo");
  assert.equal(await servedBy(), "1");
});

task("a user starts a canary, raises it, undoes it, and completes a second one", async () => {
  const start = async (isRetry: boolean): Promise<void> => {
    await press("Start a canary");
    await page.getByLabel("Time allowed without workers").fill("10m");
    await page.getByLabel("score:result.score").check();
    if (isRetry) await page.getByLabel("Try again").check();
    await confirm("Start canary");
  };
  await open("replays/candidate");
  await start(false);
  await press("Change share");
  await page.getByLabel("Share of live jobs").fill("25");
  await confirm("Change");
  await see("75%", page.getByRole("region", { name: "Canary" }));
  await press("Undo canary");
  await confirm("Undo");
  await start(true);
  await press("Complete");
  await confirm("Complete");
  await see("scorer@2 gets the live jobs");
});

task("a pipeline replay shows its verdict in the list, and where a job diverged", async () => {
  await cluster.arqon(["topic", "create", "tag.jobs"]);
  cluster.worker("tag.jobs", "tagger@1", "cat");
  cluster.worker("tag.jobs", "tagger@2", "sed -e s/cat/dog/ -e s/70/75/ -e s/50/51/", [
    "--replays",
    "only",
    "--replay-safe",
  ]);
  await cluster.arqon(["publish", "tag.jobs", "--wait"], '{"score":70}\n{"label":"cat","score":50}\n');
  await cluster.arqon("replay start --source tag.jobs --pipeline --operator tag.jobs=tagger@2 --name tags".split(" "));
  await open("replays");
  await see("fail", page.getByRole("row", { name: /^tags/ }));
  await open("replays/tags");
  await see("tagger@2", page.getByRole("region", { name: "Queues" }));
  await see("diverged at tag.jobs");
  await see("dog", page.locator("ins"));
  await see(/Run time: median/);
});

slowTask("a version that a release has refused shows why, and goes live only by an override", async () => {
  const card = (version: string): Locator =>
    page.locator("section", { has: page.getByRole("heading", { name: `loans@${version}` }) });
  const command = (version: string, name: string): Promise<void> =>
    card(version).getByRole("button", { name, exact: true }).click();
  const dialog = page.getByRole("dialog");
  const start = async (version: string, LIMIT: string): Promise<void> => {
    cluster.app("loans", version, { LIMIT });
    await open("apps/loans");
    await card(version).getByRole("link", { name: "decide.jobs" }).waitFor();
    await card(version).getByRole("link", { name: "mail.jobs" }).waitFor();
  };
  await start("1", "1000");
  await cluster.arqon(["app", "release", "loans@1"]);
  const loans = lines(10, (index) => ({ email: MARKUP, amount: 100 * (index + 1) }));
  await cluster.arqon(["publish", "decide.jobs", "--wait"], loans);
  await start("2", "700");
  await assert.rejects(cluster.arqon(["app", "release", "loans@2"]), /approved/);

  await see(/Verdict: refused in a release.*3 of 10 jobs would have called `mail`/, card("2"));
  await card("2").getByRole("region", { name: "Replays of loans@2" }).getByRole("link").click();
  const call = page.getByRole("region", { name: "Call to mail" });
  await see("pwned", call);
  assert.deepEqual(await call.getByRole("row", { name: "approved" }).locator("td").allTextContents(), [
    "true",
    "false",
  ]);
  assert.equal(await page.locator("main :is(img, script)").count(), 0);

  // Neither deleting that replay nor passing on one job ends the refusal.
  await press("Delete");
  await confirm("Delete");
  await press("Start a replay");
  await dialog.getByLabel("Queue").selectOption("decide.jobs");
  await page.getByLabel("New version").fill("loans@2");
  await page.getByText("More options").click();
  await page.getByLabel("Job limit").fill("none");
  await dialog.getByRole("button", { name: "Start replay" }).click();
  await see("“Job limit”", dialog.getByRole("alert"));
  await page.getByLabel("Job limit").fill("1");
  await confirm("Start replay");
  await see("Comparison: pass");
  const refused = await fetch(`${cluster.up.console_url}/api/v1/apps/loans/promote`, {
    method: "POST",
    headers: { authorization: `Bearer ${cluster.up.token}` },
    body: JSON.stringify({ version: "2" }),
  });
  assert.equal(refused.status, 409);
  assert.match(await refused.text(), /VERSION_REFUSED.*`override` loans@2/);

  await page.getByRole("link", { name: "Release with app loans" }).click();
  await command("2", "Promote");
  await dialog.locator("[name=override]:invalid").waitFor();
  await page.getByLabel("Override the refusal of").fill("loans@3");
  await dialog.getByRole("button", { name: "Promote" }).click();
  await see("but the version is loans@2", dialog);
  await page.getByLabel("Override the refusal of").fill("loans@2");
  await confirm("Promote");
  await see("Verdict: overridden", card("2"));
  await command("2", "Undo");
  await confirm("Undo");
  await see("loans@1 is live", card("1"));

  await start("3", "900");
  await command("3", "Replay");
  await confirm("Start replay");
  await see("1 of 10 jobs would have called `mail`", card("3").getByRole("region", { name: "Findings of loans@3" }));
  await command("3", "Promote");
  await dialog.getByRole("button", { name: "Promote" }).click();
  await see("verdict fail", dialog.getByRole("alert"));
  await page.getByLabel("decide:call.mail.approved").check();
  await confirm("Promote");
  await see(/Verdict: passed.*Accepted: decide:call.mail.approved/, card("3"));
  await see("loans@3 is live", card("3"));
});

slowTask("a canary that loses its workers needs attention", async () => {
  const worker = cluster.worker("tag.jobs", "tagger@3", "cat", ["--replays", "only", "--replay-safe"]);
  await cluster.arqon("replay start --source tag.jobs --operator tagger@3 --name same --wait".split(" "));
  await cluster.arqon("replay promote same --canary 5% --canary-grace 1s".split(" "));
  worker.kill();
  await open("");
  await page
    .getByRole("link", { name: "The canary of tagger@3 on tag.jobs was rolled back" })
    .click({ timeout: 120_000 });
  await page.getByRole("heading", { name: "same" }).waitFor();
});

slowTask("a stop is unconfirmed after a gateway dies in a pulse, until an administrator acknowledges it", async () => {
  await cluster.arqon(["topic", "create", "pump.jobs", "--exclusive"]);
  await cluster.arqon(["queue", "set", "pump.jobs", "--require-silence"]);
  const fired = join(cluster.directory, "fired");
  const gateway = cluster.worker("pump.jobs", "pump@1", `touch ${fired}; while echo; do sleep 0.1; done`, [
    "--lease",
    "3s",
  ]);
  await cluster.arqon(["publish", "pump.jobs"], "{}");
  while (!existsSync(fired)) await page.waitForTimeout(50);
  gateway.kill("SIGKILL");
  const standby = cluster.worker("pump.jobs", "pump@1", "cat", ["--silence", "echo valve stuck >&2; exit 1"]);
  const stop = async (): Promise<void> => {
    await open("operators");
    const card = page.locator("section", { has: page.getByRole("heading", { name: "pump" }) });
    await card.getByRole("button", { name: "Emergency stop" }).click();
    await confirm("Stop now");
  };
  await stop();
  await see(/The stop of pump is unconfirmed.*pump.jobs\/0\/0 on /);
  await press("Dismiss");
  await see(/the silence hook failed on .*valve stuck/);
  standby.kill();
  await once(standby, "exit");

  await open("");
  await page.getByRole("link", { name: "pump.jobs has an open pulse" }).click();
  await page.getByRole("link", { name: "Partitions" }).click();
  await see("no job starts while a pulse is open");
  await press("Acknowledge…");
  await page.getByLabel("Reason").fill("closed the valve by hand");
  await confirm("It is off");
  await seeToast("Acknowledged 1 pulse of pump.jobs");
  await stop();
  await seeToast("pump was silent after");
  await cluster.arqon(["topic", "delete", "pump.jobs", "--yes"]);
});

slowTask("an administrator stops an operator, and changes a budget, a circuit, a group and a schedule", async () => {
  await cluster.arqon(["topic", "create", "laser.jobs", "--exclusive"]);
  cluster.worker("laser.jobs", "laser@1", "cat");
  await cluster.arqon(["publish", "laser.jobs", "--wait"], "{}");
  await open("operators");
  await page
    .locator("section", { has: page.getByRole("heading", { name: "laser" }) })
    .getByRole("button", { name: "Emergency stop" })
    .click();
  await page.getByLabel("Reason").fill("door open");
  await confirm("Stop now");
  await seeToast("laser was silent after");
  await see(/Emergency stop by admin.*door open/);
  await press("Edit");
  await page.getByLabel("Runs").fill("5");
  await confirm("Save");
  await see("1 of 5");

  await cluster.arqon(["topic", "create", "copies"]);
  await cluster.arqon(
    ["circuit", "apply", "-f", "-"],
    "{apiVersion: arqonbus/v1, kind: Circuit, metadata: {name: mirror}, spec: {edges: [{name: copy, from: sensors, to: copies}]}}",
  );
  await open("circuits");
  await press("Pause");
  await confirm("Pause");
  await cluster.arqon(
    ["publish", "sensors"],
    lines(3, (n) => n),
  );
  await see("lag 3", page.getByRole("region", { name: "Graph of mirror" }));

  await cluster.arqon(["consume", "media", "--group", "archiver", "--from", "earliest", "--limit", "4"]);
  await open("topics/media?tab=groups");
  await press("Reset…");
  await page.getByLabel("New position").fill("1");
  await confirm("Reset");
  await see("0 members, lag 3");

  await cluster.arqon(["schedule", "set", "yearly", "--topic", "train.jobs", "--cron", "@yearly"]);
  await open("schedules");
  await press("Pause");
  await see("paused", page.getByRole("table"));
  await press("Run now");
  await confirm("Run");
  await see("Attempts and logs");

  await cluster.arqon([
    "overseer",
    "add",
    "../shield/overseer/tests/policies/pulse_limits.wasm",
    "--name",
    "limits",
    "--input",
    "payload",
  ]);
  await cluster.arqon(["overseer", "bind", "limits", "laser.*"]);
  await assert.rejects(cluster.arqon(["publish", "laser.jobs"], '{"device": "laser", "volts": 6}'), /POLICY_BLOCKED/);
  await open("policies?verdict=BLOCK");
  await see("6 V at the laser");
});

slowTask("every view passes axe in light and dark, fits a laptop, and has no commands for a read token", async () => {
  const check = async (view: string): Promise<void> => {
    for (const colorScheme of ["light", "dark"] as const) {
      await page.emulateMedia({ colorScheme });
      const options = colorScheme === "dark" ? { runOnly: ["color-contrast"] } : {};
      const { violations } = await page.evaluate(
        (options) => (window as unknown as { axe: typeof axe }).axe.run(options),
        options,
      );
      problems.push(
        ...violations.map(
          ({ id, nodes }) =>
            `${view} (${colorScheme}): ${id}: ${nodes[0]?.html ?? ""} ${nodes[0]?.failureSummary ?? ""}`,
        ),
      );
    }
    assert.ok(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth), `${view} is too wide`);
  };
  await page.evaluate(axe.source);
  for (const view of VIEWS) {
    await open(view);
    await check(view);
  }
  await open("replays");
  await press("Start a replay");
  await page.getByRole("dialog").waitFor();
  await check("a dialog");
  await page.close();

  const reader = await signIn(cluster.up.console_url, await cluster.token("reader", ["read:*"]));
  for (const view of VIEWS) {
    await open(view, reader);
    assert.deepEqual(
      [view, await reader.locator(".command").count(), await reader.getByText("Your token cannot").count()],
      [view, 0, 0],
    );
  }
  await cluster.arqon(["token", "revoke", "--subject", "reader"]);
  await reader.reload();
  await see("revoked", reader.getByRole("alert"));
  await reader.close();
});

slowTask("an open page under a sub-path survives the loss of a node and a restart of the console", async () => {
  const [free, first] = await cluster.console(["--listen", "127.0.0.1:0"]);
  first.kill();
  await once(first, "exit");
  const start = async () => (await cluster.console(["--listen", free, "--url", `http://${free}/ops/bus`]))[1];
  const server = await start();
  page = await signIn(`http://${free}/ops/bus`, cluster.up.token);
  await cluster.arqon(["topic", "create", "spread", "--partitions", "3"]);
  await page.goto(`http://${free}/ops/bus/#/topics/spread?live=on&rate=200`);
  await see("Waiting for events");

  // `arqon up` would restart the node. The console has used node 1 so far, and it leads one of the partitions.
  cluster.processes.find((child) => child.spawnargs.includes("--json"))?.kill("SIGSTOP");
  process.kill(cluster.up.pids[0] ?? NaN, "SIGKILL");
  for (let key = 0; key < 9; key++) await cluster.arqon(["publish", "spread", "--key", String(key)], "after the kill");
  await see(/^9 new$/);
  server.kill("SIGKILL");
  await see("This view may be out of date");
  await cluster.arqon(["publish", "spread"], "while the console was down");
  await start();
  await see(/^10 new$/);
  await page.getByRole("link", { name: "Overview" }).click();
  await see("Node 1 is unreachable");
  await see("Degraded");
});
