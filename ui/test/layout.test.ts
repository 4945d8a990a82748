import assert from "node:assert/strict";
import { test } from "node:test";
import { layout } from "../src/canvas/layout";

const zone = (name: string, count: number) => ({
  name,
  nodes: Array.from({ length: count }, (_, i) => `${name}${i}`),
});

test("zones fit the canvas, do not overlap, and contain their nodes", () => {
  const fleets = [
    [zone("a", 1)],
    [zone("a", 5), zone("b", 3)],
    [40, 1, 12, 7, 300, 2].map((n, i) => zone(`z${i}`, n)),
  ];
  for (const zones of fleets) {
    const { zones: discs, nodes } = layout(zones, 800, 500);
    const all = [...discs.values()];
    for (const { x, y, r } of all) {
      assert.ok(x - r > -0.01 && x + r < 800.01 && y - r > -0.01 && y + r < 500.01);
    }
    all.forEach((a, i) => {
      for (const b of all.slice(i + 1)) assert.ok(Math.hypot(a.x - b.x, a.y - b.y) > a.r + b.r);
    });
    for (const { name, nodes: members } of zones) {
      const disc = discs.get(name);
      for (const member of members) {
        const at = nodes.get(member);
        assert.ok(disc && at && Math.hypot(at.x - disc.x, at.y - disc.y) < disc.r);
      }
    }
  }
});

test("node positions do not depend on the order of zones", () => {
  const zones = [zone("b", 4), zone("a", 4), zone("c", 4)];
  const [one, other] = [layout(zones, 800, 500), layout([...zones].reverse(), 800, 500)];
  for (const [id, place] of one.nodes) assert.deepEqual(other.nodes.get(id), place);
});
