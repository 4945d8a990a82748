import assert from "node:assert/strict";
import { test } from "node:test";
import { recentEvents } from "../src/event-filter";
import { MeshState } from "../src/mesh-state";
import { meshState, NOW, node, replica } from "./mesh";

const event = (atMs: number, text: string, kind = "member-up") => ({
  kind: "event",
  value: { atMs, node: "a", kind, text },
});

test("stream lines add, update and remove entries", () => {
  const state = meshState(node("a"), node("b"));
  assert.deepEqual(
    [...state.nodes.values()].map(({ name }) => name),
    ["a", "b"],
  );
  state.apply(node("b", { state: "Down" }), NOW);
  assert.equal(state.nodes.get("b".repeat(64))?.state, "Down");
  state.apply({ kind: "node", id: "b".repeat(64) }, NOW);
  assert.equal(state.nodes.size, 1);
  // An unknown kind from a newer node is ignored.
  state.apply({ kind: "moon", id: "1", value: {} }, NOW);
});

test("ages use the node's clock, not the browser's", () => {
  const state = new MeshState();
  state.apply({ at: NOW }, NOW - 90_000);
  assert.equal(state.now(NOW - 80_000), NOW + 10_000);
});

test("a remote replica produces an event only when it starts running", () => {
  const state = meshState(
    node("a"),
    node("b"),
    replica("hello", 0, "Running", "b"),
    replica("hello", 1, "Starting", "b"),
  );
  assert.equal(state.events.length, 0);
  state.apply(replica("hello", 1, "Running", "b"), NOW);
  // The local node reports its own replicas.
  state.apply(replica("hello", 2, "Running", "a"), NOW);
  assert.deepEqual(
    state.events.map(({ text }) => text),
    ["hello/1 is running"],
  );
});

test("the event list is bounded and survives a reconnect", () => {
  const state = meshState(node("a"));
  for (let i = 0; i < 10_000; i++) state.apply(event(i, `event ${i}`), NOW);
  assert.ok(state.events.length <= 2_000);
  const again = meshState(node("a"), event(9_999, "event 9999"), event(10_000, "new"));
  again.mergeEvents(state);
  assert.deepEqual(
    again.events.slice(-3).map(({ text }) => text),
    ["event 9998", "event 9999", "new"],
  );
  assert.equal(again.events.length, 1_000);
});

test("short node ids are replaced with names", () => {
  const state = meshState(node("a"), node("b"));
  assert.equal(
    state.withNodeNames("a request went from bbbbbbbbbb to 0123456789"),
    "a request went from b to 0123456789",
  );
});

test("repeated events are merged, and intermediate steps are hidden by default", () => {
  const events = [event(1, "x is alive"), event(2, "x is claimed", "claim"), event(3, "x is alive")].map(
    (e) => e.value,
  );
  assert.deepEqual(
    recentEvents(events, false, 9).map(({ event, times }) => [event.atMs, times]),
    [[3, 2]],
  );
  assert.deepEqual(
    recentEvents(events, true, 9).map(({ event }) => event.atMs),
    [3, 2, 1],
  );
  assert.equal(recentEvents(events, true, 2).length, 2);
  const left = [event(4, "x left", "member-down"), event(5, "x is down", "member-down")].map((e) => e.value);
  assert.deepEqual(
    recentEvents(left, false, 9).map(({ shape }) => shape),
    ["error", "away"],
  );
});
