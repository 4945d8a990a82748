import assert from "node:assert/strict";
import { test } from "node:test";
import { local, pathText } from "../src/paths";
import type { Line } from "../src/picture";
import { scene } from "../src/stage/scene";
import type { PathView } from "../src/types";
import { NOW, node, picture } from "./mesh";

const id = (name: string) => name.repeat(64);

function path(name: string, kind: PathView["kind"], more: Partial<PathView> = {}): Line {
  return { kind: "path", id: id(name), value: { peer: id(name), name, kind, why: "why", ...more } };
}

test("a path is shown with its relay or address, and its reason", () => {
  const seen = picture(
    path("b", "direct", { address: "192.0.2.1:8081" }),
    path("c", "relayed", { viaName: "b" }),
  );
  assert.deepEqual([...seen.paths.values()].map(pathText), ["direct to 192.0.2.1:8081: why", "via b: why"]);
});

test("the graph marks relayed links of this node, and omits those without a path", () => {
  const nodes = ["a", "b", "c", "d"].map((name) => node(name));
  const seen = picture(...nodes, path("b", "direct"), path("c", "relayed"), path("d", "none"));
  const ways = scene(seen, undefined, NOW).ways.map((way) => `${way.from[0]}${way.to[0]} ${way.quality}`);
  assert.deepEqual(ways, ["ab unknown", "ac relayed", "bc unknown", "bd unknown", "cd unknown"]);
});

test("a listener on all addresses is reached at localhost", () => {
  const shown = ["0.0.0.0:8080", "[::]:8080", "10.0.0.0:8080"].map(local);
  assert.deepEqual(shown, ["localhost:8080", "localhost:8080", "10.0.0.0:8080"]);
});
