import assert from "node:assert/strict";
import { test } from "node:test";
import { scene } from "../src/canvas/scene";
import type { Line } from "../src/mesh-state";
import { localAddress, pathText } from "../src/paths";
import type { PathView } from "../src/types";
import { meshState, NOW, node } from "./mesh";

const id = (name: string) => name.repeat(64);

function path(name: string, kind: PathView["kind"], more: Partial<PathView> = {}): Line {
  return { kind: "path", id: id(name), value: { peer: id(name), name, kind, why: "why", ...more } };
}

test("a path is shown with its relay or address, and its reason", () => {
  const state = meshState(
    path("b", "direct", { address: "192.0.2.1:8081" }),
    path("c", "relayed", { viaName: "b" }),
  );
  assert.deepEqual([...state.paths.values()].map(pathText), ["direct to 192.0.2.1:8081: why", "via b: why"]);
});

test("the graph marks relayed links of this node, and omits those without a path", () => {
  const nodes = ["a", "b", "c", "d"].map((name) => node(name));
  const state = meshState(...nodes, path("b", "direct"), path("c", "relayed"), path("d", "none"));
  const links = scene(state, undefined, NOW).links.map(
    (link) => `${link.from[0]}${link.to[0]} ${link.quality}`,
  );
  assert.deepEqual(links, ["ab unknown", "ac relayed", "bc unknown", "bd unknown", "cd unknown"]);
});

test("a listener on all addresses is reached at localhost", () => {
  const shown = ["0.0.0.0:8080", "[::]:8080", "10.0.0.0:8080"].map(localAddress);
  assert.deepEqual(shown, ["localhost:8080", "localhost:8080", "10.0.0.0:8080"]);
});
