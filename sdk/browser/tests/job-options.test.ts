import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { JOB_HEADERS, jobHeaders } from "../src/job-options.js";

test("a submitter can set every direct job option", () => {
  const all = JSON.parse(readFileSync("../../proto/job-options.json", "utf8")) as Record<string, unknown>[];
  const direct = all.filter(({ direct }) => direct).map(({ header }) => header);
  assert.deepEqual(Object.values(JOB_HEADERS), direct);
});

test("options that are off set no header, and an empty label is refused", () => {
  assert.deepEqual(jobHeaders({ inOrder: false, needs: [], priority: 0 }), { "arqonbus-priority": "0" });
  assert.throws(() => jobHeaders({ needs: [""] }), { field: "needs" });
  assert.throws(() => jobHeaders({ delayMs: 60_000, timeToLiveMs: 5_000 }), { field: "timeToLiveMs" });
});
