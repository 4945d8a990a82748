import assert from "node:assert/strict";
import { test } from "node:test";
import { search } from "../src/search";
import { meshState, node, replica, workload } from "./mesh";

const seen = meshState(
  node("a", { labels: { tier: "cloud" } }),
  node("berlin", { labels: { tier: "edge" }, addresses: ["10.0.0.7:8081"] }),
  workload("edge-cache", 1, 1, { version: "berlin-1" }),
  workload("hello", 1, 1, { route: { host: "hello.mesh" } }),
  replica("hello", 0, "Running", "berlin"),
  {
    kind: "event",
    value: { atMs: 1, node: "a", kind: "failed", text: "hello/0 trapped", workload: "hello" },
  },
);
const found = (text: string) => search(seen, [], text).map(({ kind, title }) => `${kind} ${title}`);

test("one search finds nodes, workloads, replicas and events", () => {
  assert.deepEqual(found("hello"), ["workload hello", "replica hello/0", "event hello/0 trapped"]);
  assert.deepEqual(found("10.0.0.7"), ["node berlin"]);
  assert.deepEqual(found("trapped"), ["event hello/0 trapped"]);
});

test("results are sorted by name, not by arrival", () => {
  const fleet = meshState(node("sat-2"), node("sat-10"), node("sat-1"));
  const names = search(fleet, [], "sat").map(({ title }) => title);
  assert.deepEqual(names, ["sat-1", "sat-2", "sat-10"]);
});

test("all words must match, and title matches rank first", () => {
  assert.deepEqual(found("edge"), ["workload edge-cache", "node berlin"]);
  assert.deepEqual(found("berlin").slice(0, 2), ["node berlin", "workload edge-cache"]);
  assert.deepEqual(found("edge berlin"), ["workload edge-cache", "node berlin"]);
  assert.deepEqual(found("nobody"), []);
  assert.deepEqual(found("  "), []);
});
