import assert from "node:assert/strict";
import { test } from "node:test";
import type { MeshState } from "../src/mesh-state";
import { findProblems } from "../src/problems";
import { summarize } from "../src/summary";
import type { Finding, GroupView, Sky, VoterView } from "../src/types";
import { meshState, NOW, node, replica, traffic, workload, zone } from "./mesh";

const summaryOf = (state: MeshState, sky?: Sky) =>
  summarize(state, traffic(), sky, findProblems(state, traffic(), NOW), NOW);

test("a healthy mesh is summarised in two sentences", () => {
  const state = meshState(node("a"), node("b"), workload("hello", 2, 2));
  assert.deepEqual(summaryOf(state), {
    tone: "well",
    headline: "All is well.",
    detail: "This is a mesh of 2 nodes. 2 replicas of 1 workload run on them.",
  });
  assert.equal(summaryOf(meshState(node("a"))).headline, "Ready for work.");
});

test("nodes of remote zones are counted, even if only their number is available", () => {
  const state = meshState(
    node("a"),
    zone("south", false, 5),
    zone("north", false, 7),
    node("n", { zone: "north" }),
  );
  assert.equal(summaryOf(state).detail, "This is a mesh of 7 nodes in 3 zones. Nothing is deployed yet.");
});

test("a workload with missing replicas is reported with a diagnostic command", () => {
  const state = meshState(
    node("a"),
    workload("gone", 0, 1, { deleted: true }),
    workload("hello", 1, 2),
    replica("hello", 0, "Running", "a"),
    replica("hello", 1, "Unplaced", undefined, "no node has the label gpu=true"),
  );
  const [problem, ...others] = findProblems(state, traffic(), NOW);
  assert.equal(others.length, 0);
  assert.deepEqual(
    [problem?.tone, problem?.title, problem?.text, problem?.command],
    ["warning", "hello is running 1 of 2 replicas", "no node has the label gpu=true", "orbweave why hello/1"],
  );
  assert.equal(summaryOf(state).headline, "hello is running 1 of 2 replicas.");
});

test("a newly deployed workload is reported as starting, not as a problem", () => {
  const young = meshState(node("a"), workload("hello", 0, 2, { createdMs: NOW - 5_000 }));
  assert.deepEqual([summaryOf(young).tone, summaryOf(young).headline], ["busy", "hello is starting."]);
  const moving = meshState(node("a"), workload("hello", 1, 2), replica("hello", 1, "Compiling", "a"));
  assert.equal(summaryOf(moving).tone, "busy");
});

test("errors are listed before warnings", () => {
  const findings: Finding[] = [
    { code: "member-down", level: "warning", what: "b is down" },
    { code: "disk", level: "error", what: "the disk is full", fix: "make room" },
  ];
  const state = meshState(
    node("a"),
    node("b", { state: "Down", lastHeardMs: 180_000 }),
    { kind: "status", id: "", value: { findings } },
    workload("hello", 0, 1),
  );
  const problems = findProblems(state, traffic(), NOW);
  assert.deepEqual(
    problems.map(({ tone }) => tone),
    ["error", "error", "warning"],
  );
  assert.deepEqual(problems.map(({ title }) => title).sort(), [
    "The disk is full",
    "b is down",
    "hello is not running",
  ]);
  assert.equal(summaryOf(state).headline, "hello is failing.");
  state.workloads.clear();
  assert.equal(summaryOf(state).headline, "2 problems need attention.");
});

test("the headline reports data that is degraded, nearly full or moving", () => {
  const ready: VoterView = { id: "a", name: "a", state: "ready", drained: false, tooOld: false };
  const headline = (more: Partial<GroupView>) => {
    const [name, stores] = ["ledger", []];
    const healthy = { workload: name, name, deleted: false, voters: [ready], copies: 3, wanted: 3, stores };
    const value: GroupView = { ...healthy, health: "healthy", lostObjects: 0, ...more };
    return summaryOf(meshState(node("a"), workload(name, 1, 1), { kind: "store", id: name, value })).headline;
  };
  const filled = (bytes: number) => [{ name: "default", container: false, keys: 1, bytes, bytesMax: 1_000 }];
  assert.equal(headline({ stores: filled(899) }), "All is well.");
  assert.equal(headline({ stores: filled(900) }), "The data of ledger: healthy, 90 % full.");
  assert.equal(headline({ health: "degraded" }), "The data of ledger: degraded.");
  const to: VoterView[] = [ready, { ...ready, state: "copying", percent: 40 }];
  assert.equal(headline({ change: { to } }), "The data of ledger is moving: 40 % copied.");
});

test("the summary names the current or next contact", () => {
  const satellite = node("s", { scheduled: true, state: "Dark" });
  const sky = (beginsMs: number): Sky => {
    const passes = [{ node: satellite.id ?? "", beginsMs, endsMs: beginsMs + 600_000 }];
    return { atMs: NOW, sites: [], orbits: [], leftOut: 0, passes };
  };
  const state = meshState(node("a"), satellite);
  assert.ok(summaryOf(state, sky(NOW - 1)).detail.endsWith("s is in contact."));
  assert.ok(summaryOf(state, sky(NOW + 247_000)).detail.endsWith("s will be in contact in 4:07."));
});
