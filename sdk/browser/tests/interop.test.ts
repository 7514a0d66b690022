/** A page exchanges streams and artifacts with Python and the CLI, through a real Shield. */
import assert from "node:assert/strict";
import { execFile, spawnSync } from "node:child_process";
import { once } from "node:events";
import { readFileSync, writeFileSync } from "node:fs";
import { createServer, type Server } from "node:http";
import type { AddressInfo } from "node:net";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { promisify } from "node:util";
import type { Browser, JSHandle } from "playwright-core";
import { CHROMIUM, launch } from "../../../console/tests/browser.js";
import { Cluster } from "../../../console/tests/cluster.js";
import type * as Library from "../src/index.js";

const skip = !(process.env.ARQON_PROGRAM && CHROMIUM) && "it needs ARQON_PROGRAM and chromium";
const hasPython = spawnSync("python3", ["-c", "from arqonbus import BusClient"]).status === 0;
const withPython = { skip: skip || (!hasPython && "the Python SDK is not installed") };

let cluster: Cluster;
let files: Server;
let browser: Browser;
let bus: JSHandle<Library.Client>;

before(async () => {
  if (skip) return;
  cluster = new Cluster();
  await cluster.start(1);
  for (const topic of ["a.streams", "a.jobs"]) await cluster.arqon(["topic", "create", topic, "--partitions", "3"]);
  await cluster.arqon(["topic", "create", "a.artifacts", "--artifacts-of", "a.jobs"]);
  files = createServer((_, response) => {
    response.setHeader("content-type", "text/javascript").end(readFileSync("dist/arqonbus.js"));
  }).listen(0, "127.0.0.1");
  await once(files, "listening");
  browser = await launch();
  const page = await browser.newPage();
  await page.goto(`http://127.0.0.1:${(files.address() as AddressInfo).port}/`);
  bus = await page.evaluateHandle(async ({ shield, token }) => {
    const { connect } = (await import(location.href)) as typeof Library;
    // The page's own server is not a Shield.
    return connect({ url: ["/", shield], getToken: () => token });
  }, cluster.up);
});

after(async () => {
  if (skip) return;
  await browser.close();
  files.close();
  await cluster.stop();
});

async function python(program: string): Promise<string[]> {
  const env = { ...process.env, ARQON_SERVER: cluster.up.server, ARQON_TOKEN: cluster.up.token };
  const source = `from arqonbus import BusClient\nwith BusClient.connect() as bus:${program}`;
  return (await promisify(execFile)("python3", ["-c", source], { env })).stdout.trim().split("\n");
}

test("a page writes and reads records of 3 MiB on a topic that allows them", { skip }, async () => {
  await cluster.arqon(["topic", "create", "large.events", "--max-message-size", "3MiB"]);
  const sizes = [3 << 20, 1, 3 << 20, 3 << 20];
  const read = await bus.evaluate(async (bus, sizes) => {
    await Promise.all(sizes.map((size) => bus.publish("large.events", new Uint8Array(size))));
    const read: number[] = [];
    for await (const event of bus.subscribe({ topic: "large.events", from: "earliest" })) {
      if (read.push(event.payload.length) === sizes.length) break;
    }
    return read;
  }, sizes);
  assert.deepEqual(read, sizes);
});

test("a page reads all partitions of a queue that grows, and its keys stay", withPython, async () => {
  await cluster.arqon(["topic", "create", "grown.jobs"]);
  await python(`bus.publish("grown.jobs", "before")`);
  const jobs = await bus.evaluateHandle((bus) => bus.subscribe({ topic: "grown.jobs" }));
  await jobs.evaluate((jobs) => jobs.started);
  await cluster.arqon(["topic", "alter", "grown.jobs", "--partitions", "2"]);
  await python(`
    while bus.publish("grown.jobs", "after").partition == 0:
        pass`);
  const written = await bus.evaluate(async (bus, jobs) => {
    const receipts = await Promise.all(["a", "b", "c", "d"].map((key) => bus.publish("grown.jobs", "", { key })));
    for await (const job of jobs) if (job.partition === 1) break;
    return receipts.map((receipt) => receipt.partition);
  }, jobs);
  assert.deepEqual(written, [0, 0, 0, 0]);
});

test("Python resumes and reads a page's stream, and the page's writer is fenced", withPython, async () => {
  const writer = await bus.evaluateHandle(async (bus) => {
    const writer = await bus.beginStream("a.streams", "microphone-é", { schema: "a.v1", headers: { rate: "8000" } });
    await writer.write(new Int16Array([0x6261]));
    writer.skipTo(3);
    await writer.write("");
    await writer.flush();
    return writer;
  });
  const read = await python(`
    with bus.resume_stream("a.streams", "microphone-é") as writer:
        writer.write(b"c")
    for item in bus.read_streams("a.streams", "microphone-é"):
        print((item.number, item.payload) if hasattr(item, "payload") else item)`);
  assert.deepEqual(read, [
    "StreamStart(stream='microphone-é', schema='a.v1', headers={'rate': '8000'})",
    "(0, b'ab')",
    "StreamGap(stream='microphone-é', start=1, stop=3)",
    "(3, b'')",
    "(4, b'c')",
    "StreamEnd(stream='microphone-é', count=5, error=None)",
  ]);
  const code = await writer.evaluate((writer) =>
    writer.end().catch((error: unknown) => (error as Library.BusError).code),
  );
  assert.equal(code, "PRODUCER_FENCED");
});

test("a page reads Python's stream, restarts it and aborts it", withPython, async () => {
  await python(`
    writer = bus.begin_stream("a.streams", "m", headers={"rate": "8000"})
    writer.skip_to(2)
    writer.write(b"a")
    writer.flush()`);
  const items = await bus.evaluate(async (bus) => {
    await (await bus.beginStream("a.streams", "m")).abort("unplugged");
    const items = [];
    for await (const item of await bus.readStreams({ topic: "a.streams", stream: "m", from: "earliest" })) {
      items.push(item.kind === "chunk" ? [item.number, ...item.payload] : item);
    }
    return items;
  });
  assert.deepEqual(items, [
    { kind: "start", stream: "m", schema: "", headers: { rate: "8000" } },
    { kind: "gap", stream: "m", from: 0, to: 2 },
    [2, 97],
    { kind: "end", stream: "m", count: 3, error: "another writer restarted the stream" },
    { kind: "start", stream: "m", schema: "", headers: {} },
    { kind: "end", stream: "m", count: 0, error: "unplugged" },
  ]);
  const end = await python(` print(list(bus.read_streams("a.streams", "m"))[-1])`);
  assert.deepEqual(end, ["StreamEnd(stream='m', count=0, error='unplugged')"]);
});

test("a Python worker reads a page's artifact and returns another", withPython, async () => {
  const worked = python(`
    with bus.worker("a.jobs") as worker:
        job = next(iter(worker))
        content = bus.get_artifact(job.event.artifacts[0])
        job.complete("reversed", artifacts=[bus.put_artifact("a.jobs", content[::-1])])`);
  const isReversed = bus.evaluate(async (bus) => {
    const content = new Uint8Array(5_000_001).map((_, at) => at % 251);
    const result = await bus.submit("a.jobs", "reverse", { artifacts: [await bus.putArtifact("a.jobs", content)] });
    const returned = new Uint8Array(await (await bus.getArtifact(result.artifacts()[0])).arrayBuffer()).reverse();
    return returned.length === content.length && returned.every((byte, at) => byte === content[at]);
  });
  assert.ok((await Promise.all([isReversed, worked]))[0]);
});

test("equal content is stored once, whichever client uploads it first", { skip }, async () => {
  const fromPage = (text: string) =>
    bus.evaluate((bus, text) => bus.putArtifact("a.jobs", new File([text], "x")), text);
  const fromCli = (text: string) => {
    const path = join(cluster.directory, "content");
    writeFileSync(path, text);
    return cluster.arqon(["artifact", "put", "a.jobs", path]);
  };
  assert.equal(await fromPage(""), await fromCli(""));
  assert.equal(await fromCli("bell"), await fromPage("bell"));
});

test("a job id with another payload is refused, and the rest of its batch is stored", { skip }, async () => {
  await cluster.arqon(["topic", "create", "ids.jobs", "--partitions", "1"]);
  const outcomes = await bus.evaluate((bus) => {
    const publish = (id: string, payload: string) =>
      bus.publish("ids.jobs", payload, { headers: { "arqonbus-job-id": id } }).then(
        ({ offset }) => offset,
        (error: unknown) => (error as Library.BusError).code,
      );
    return Promise.all([publish("a", "ann"), publish("a", "bob"), publish("b", "bob")]);
  });
  assert.deepEqual(outcomes, [0, "ALREADY_EXISTS", 1]);
});

test("concurrent uploads stay intact", { skip }, async () => {
  const intact = await bus.evaluate((bus) => {
    const texts = ["", "a", "a", "b", "c"].map((letter) => letter.repeat(600_000));
    const copy = async (text: string) => (await bus.getArtifact(await bus.putArtifact("a.jobs", text))).text();
    return Promise.all(texts.map(async (text) => (await copy(text)) === text));
  });
  assert.deepEqual(intact, Array(5).fill(true));
});

test("wrong content, a wrong name and a missing artifacts topic are errors", { skip }, async () => {
  for (const topic of ["b.jobs", "b.events"]) await cluster.arqon(["topic", "create", topic]);
  const errors = await bus.evaluate(async (bus) => {
    const sha256 = "0".repeat(64);
    await bus.publish("b.events", "x", { schema: "arqonbus.artifact.chunk.v1" });
    const manifest = { sha256, size: 1, time_ms: 1, partition: 0, chunks: [[0, 1]] };
    await bus.publish("b.events", manifest, { schema: "arqonbus.artifact.manifest.v1" });
    const reads = [1, 0, 9, "x"].map((offset) => bus.getArtifact(`artifact:v1:b.events:0:${offset}:1:${sha256}`));
    return await Promise.all([...reads, bus.putArtifact("b.jobs", "x")].map((call) => call.then(() => "", String)));
  });
  const expected = [
    /SHA-256 of its content/,
    /no manifest/,
    /no longer exists/,
    /expected artifact:v1/,
    /--artifacts-of b\.jobs/,
  ];
  for (const [index, pattern] of expected.entries()) assert.match(errors[index], pattern);
});

test("a page waits for the last step of a Python pipeline unless it asks for the first", withPython, async () => {
  await python(`
    from arqonbus import App, Call
    app = App()
    app.bus = bus
    @app.task
    def down(n: int) -> int | Call[int]:
        return down.call(n - 2) if n > 1 else 7 // n
    jobs = down.map([5, 4])
    app.start()
    jobs.rows()
    app.stop()`);
  const results = await bus.evaluate(async (bus) => {
    const job = (offset: number): Library.Receipt => ({ topic: "down.jobs", partition: 0, offset });
    return [
      (await bus.result(job(0), { pipeline: false })).schema,
      (await bus.result(job(0))).text(),
      await bus.result(job(1)).catch((error: unknown) => (error as Library.BusError).code),
    ];
  });
  assert.deepEqual(results, ["arqonbus.handover.v1", "7", "JOB_FAILED"]);
});
