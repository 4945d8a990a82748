import assert from "node:assert/strict";
import { test } from "node:test";
import { scene } from "../src/canvas/scene";
import type { Sky } from "../src/types";
import { meshState, NOW, node, replica, zone } from "./mesh";

const id = (name: string) => name.repeat(64);
const site = (name: string) => ({ node: id(name), latitude: 47, longitude: 8, minElevation: 10 });
const nothing: Sky = { atMs: NOW, sites: [], orbits: [], passes: [], leftOut: 0 };

test("orbits select the globe, sites the map, and otherwise the graph is used", () => {
  const state = meshState(node("a"), node("b"), node("c"));
  const modeOf = (sky: Sky | undefined) => scene(state, sky, NOW).mode;
  assert.deepEqual([modeOf(undefined), modeOf(nothing)], ["graph", "graph"]);
  assert.equal(modeOf({ ...nothing, sites: [site("a")] }), "graph");
  assert.equal(modeOf({ ...nothing, sites: [site("a"), site("b")] }), "map");
  const orbit = { node: id("c"), periodMs: 1, beginsMs: 0, stepMs: 1, points: [] };
  assert.equal(modeOf({ ...nothing, orbits: [orbit] }), "globe");
});

test("a satellite is in contact during its pass if both nodes are active", () => {
  const passes = [{ node: id("s"), station: id("a"), beginsMs: NOW - 5, endsMs: NOW + 5 }];
  const contacts = (state: "Alive" | "Down", clock: number) => {
    const mesh = meshState(node("a"), node("s", { scheduled: true, state }));
    return scene(mesh, { ...nothing, passes }, clock).contacts;
  };
  assert.deepEqual(contacts("Alive", NOW), [{ satellite: id("s"), station: id("a") }]);
  assert.deepEqual([contacts("Alive", NOW + 5), contacts("Down", NOW)], [[], []]);
});

test("members of one zone are linked, whether the quality is known yet or not", () => {
  const link = { kind: "link", id: "ab", value: { between: [id("a"), id("b")], rttUs: 150_000 } };
  const others = [zone("south", false, 1), node("s", { zone: "south" }), node("d", { state: "Down" })];
  const { links, markers } = scene(
    meshState(node("a"), node("b"), node("c"), ...others, link, replica("w", 0, "Running", "b")),
    undefined,
    NOW,
  );
  assert.deepEqual(links.map(({ from, to, quality }) => `${from[0]}${to[0]} ${quality}`).sort(), [
    "ab slow",
    "ac unknown",
    "bc unknown",
  ]);
  assert.deepEqual(markers.find(({ name }) => name === "b")?.replicas, ["w"]);
});
