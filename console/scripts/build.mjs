// Bundles ui/ into assets/. With --check, fails if assets/ is stale. With --tests, bundles tests/ into build/.
import { existsSync, readdirSync, readFileSync, writeFileSync } from "node:fs";
import { basename } from "node:path";
import { build } from "esbuild";

const FONTS = {
  "sans.woff2": "node_modules/@fontsource-variable/inter/files/inter-latin-wght-normal.woff2",
  "mono.woff2": "node_modules/@fontsource-variable/jetbrains-mono/files/jetbrains-mono-latin-wght-normal.woff2",
};

/** The licence of each package that has a file in the bundle. */
function licenses(inputs) {
  const packages = new Set(inputs.flatMap((path) => /^node_modules\/((?:@[^/]+\/)?[^/]+)/.exec(path)?.[1] ?? []));
  const texts = [...packages].sort().map((name) => {
    const directory = `node_modules/${name}`;
    const file = readdirSync(directory).find((file) => /^licen[cs]e/i.test(file));
    // A package without such a file has its licence at the end of its README.
    const text = readFileSync(`${directory}/${file ?? "README.md"}`, "utf8");
    return `${name}\n\n${(file ? text : text.slice(text.search(/^#+ licen[cs]e/im))).trim()}\n`;
  });
  return texts.join(`\n${"-".repeat(80)}\n\n`);
}

async function assets() {
  const { outputFiles, metafile } = await build({
    entryPoints: { app: "ui/main.tsx" },
    outdir: "assets",
    external: ["*.woff2"],
    bundle: true,
    minify: true,
    format: "esm",
    target: "es2023",
    legalComments: "none",
    metafile: true,
    write: false,
  });
  return [
    ...outputFiles.map(({ path, contents }) => [basename(path), contents]),
    ...["index.html", "icon.svg"].map((name) => [name, readFileSync(`ui/${name}`)]),
    ...Object.entries(FONTS).map(([name, path]) => [name, readFileSync(path)]),
    ["licenses.txt", Buffer.from(licenses([...Object.keys(metafile.inputs), ...Object.values(FONTS)]))],
  ];
}

if (process.argv.includes("--tests")) {
  const entryPoints = ["tests/*.ts"];
  await build({ entryPoints, outdir: "build", bundle: true, packages: "external", platform: "node", format: "esm" });
} else {
  for (const [name, content] of await assets()) {
    const path = `assets/${name}`;
    if (existsSync(path) && readFileSync(path).equals(content)) continue;
    if (process.argv.includes("--check"))
      throw new Error(`console/${path} is stale; run \`npm run build\` in console/`);
    writeFileSync(path, content);
  }
}
