// Builds the pages: `node bundle.mjs DIR`. Compresses with a JavaScript library for reproducible output; the
// output of Node's zlib depends on how Node was built.

import { mkdir, readdir, readFile, rm, writeFile } from "node:fs/promises";
import { basename, join } from "node:path";
import { build } from "esbuild";
import { gzipSync } from "fflate";
import { quantize } from "topojson-client";
import {
  filter,
  filterWeight,
  presimplify,
  simplify,
  sphericalRingArea,
  sphericalTriangleArea,
} from "topojson-simplify";

/** Maximum total compressed size. */
const BYTES_MAX = 200 * 1024;
/** Simplification threshold for coastlines, in steradians: about 40 km². */
const DETAIL = 1e-6;

const here = import.meta.dirname;
const out = process.argv[2] ?? join(here, "dist");

const { outputFiles, metafile } = await build({
  absWorkingDir: here,
  entryPoints: {
    app: "src/main.tsx",
    "app-style": "src/app.css",
    demo: "src/demo/main.tsx",
    "demo-style": "src/demo/demo.css",
  },
  bundle: true,
  minify: true,
  write: false,
  metafile: true,
  outdir: "dist",
  format: "esm",
  target: ["es2022", "chrome111", "firefox115", "safari16.4"],
  legalComments: "none",
});
const built = (name) => outputFiles.find(({ path }) => basename(path) === name).contents;

const files = {
  "index.html": await readFile(join(here, "src/index.html")),
  "icon.svg": await readFile(join(here, "src/icon.svg")),
  "app.js": built("app.js"),
  "app.css": built("app-style.css"),
  "demo.html": await readFile(join(here, "src/demo.html")),
  "demo.js": built("demo.js"),
  "demo.css": built("demo-style.css"),
  "world.json": Buffer.from(JSON.stringify(await world())),
  "licences.txt": Buffer.from(await licences()),
};

await rm(out, { recursive: true, force: true });
await mkdir(out, { recursive: true });
let total = 0;
for (const [name, bytes] of Object.entries(files)) {
  const compressed = gzipSync(bytes, { level: 9, mtime: 0 });
  total += compressed.length;
  console.log(`${String(compressed.length).padStart(8)}  ${name}`);
  await writeFile(join(out, `${name}.gz`), compressed);
}
console.log(`${String(total).padStart(8)}  total`);
if (total > BYTES_MAX) throw new Error(`the pages exceed the limit of ${BYTES_MAX} bytes`);

/** Returns Natural Earth's land and borders, simplified for display at global or continental scale. */
async function world() {
  const whole = JSON.parse(await readFile(join(here, "node_modules/world-atlas/countries-50m.json"), "utf8"));
  const simple = simplify(presimplify(whole, sphericalTriangleArea), DETAIL);
  const { objects, ...rest } = filter(simple, filterWeight(simple, 20 * DETAIL, sphericalRingArea));
  for (const country of objects.countries.geometries) {
    delete country.id;
    delete country.properties;
  }
  return quantize({ ...rest, objects }, 1e4);
}

/** Returns the names and licence texts of the bundled libraries, as their licences require. */
async function licences() {
  const inputs = Object.keys(metafile.inputs).map(
    (path) => path.match(/^node_modules\/((?:@[^/]+\/)?[^/]+)/)?.[1],
  );
  const packages = [...new Set([...inputs, "world-atlas"])].filter(Boolean).sort();
  const texts = packages.map(async (name) => {
    const dir = join(here, "node_modules", name);
    const { version } = JSON.parse(await readFile(join(dir, "package.json"), "utf8"));
    const file = (await readdir(dir)).find((name) => /^licen[cs]e/i.test(name));
    if (!file) throw new Error(`${name} has no licence file`);
    return `${name} ${version}\n\n${(await readFile(join(dir, file), "utf8")).trim()}\n`;
  });
  return (await Promise.all(texts)).join("\n---\n\n");
}
