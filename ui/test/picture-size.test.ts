import assert from "node:assert/strict";
import { test } from "node:test";
import { pictureSize, scene } from "../src/canvas/scene";
import type { Line } from "../src/mesh-state";
import { meshState, NOW, node, zone } from "./mesh";

test("the topology grows with the nodes, including those known only by their number", () => {
  const size = (...lines: Line[]) => pictureSize(scene(meshState(...lines), undefined, NOW));
  assert.equal(size(node("a"), node("b"), node("c")), "small");
  assert.equal(size(node("a"), zone("south", false, 2)), "medium");
  assert.equal(size(node("a"), zone("south", false, 99)), "large");
});
