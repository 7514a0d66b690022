// Builds dist/arqonbus.js, one module for pages and bundlers. With --tests, builds the tests for Node into build/
// instead.
import { readdirSync, readFileSync } from "node:fs";
import { fileURLToPath } from "node:url";
import { gzipSync } from "node:zlib";
import { build } from "esbuild";

const absWorkingDir = fileURLToPath(new URL("..", import.meta.url));
const both = { absWorkingDir, bundle: true, format: "esm", sourcemap: true };
if (process.argv.includes("--tests")) {
  const tests = readdirSync(`${absWorkingDir}/tests`).filter((name) => name.endsWith(".test.ts"));
  const entryPoints = tests.map((name) => `tests/${name}`);
  await build({ ...both, entryPoints, platform: "node", packages: "external", outdir: "build" });
} else {
  const outfile = "dist/arqonbus.js";
  await build({ ...both, entryPoints: ["src/index.ts"], minify: true, target: "es2022", outfile });
  const size = gzipSync(readFileSync(`${absWorkingDir}/${outfile}`), { level: 9 }).length;
  console.log(`${outfile}: ${(size / 1000).toFixed(1)} kB gzipped`);
}
