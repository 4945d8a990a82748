import assert from "node:assert/strict";
import { test } from "node:test";
import type { Picture } from "../src/picture";
import { concerns, story } from "../src/story";
import type { Finding, GroupView, Sky, VoterView } from "../src/types";
import { NOW, node, picture, replica, workload, zone } from "./mesh";

const told = (seen: Picture, sky?: Sky) => story(seen, sky, concerns(seen, NOW), NOW);

test("a mesh that is well says so in two sentences", () => {
  const seen = picture(node("a"), node("b"), workload("hello", 2, 2));
  assert.deepEqual(told(seen), {
    tone: "well",
    headline: "All is well.",
    detail: "This is a mesh of 2 nodes. 2 replicas of 1 workload run on them.",
  });
  assert.equal(told(picture(node("a"))).headline, "Ready for work.");
});

test("nodes of other zones are counted, be they known or not", () => {
  const seen = picture(
    node("a"),
    zone("south", false, 5),
    zone("north", false, 7),
    node("n", { zone: "north" }),
  );
  assert.equal(told(seen).detail, "This is a mesh of 7 nodes in 3 zones. Nothing is deployed yet.");
});

test("what runs short is named, with the command that says why", () => {
  const seen = picture(
    node("a"),
    workload("gone", 0, 1, { deleted: true }),
    workload("hello", 1, 2),
    replica("hello", 0, "Running", "a"),
    replica("hello", 1, "Unplaced", undefined, "no node has the label gpu=true"),
  );
  const [concern, ...others] = concerns(seen, NOW);
  assert.equal(others.length, 0);
  assert.deepEqual(
    [concern?.tone, concern?.title, concern?.text, concern?.command],
    ["warning", "hello runs 1 of 2 replicas", "no node has the label gpu=true", "orbweave why hello/1"],
  );
  assert.equal(told(seen).headline, "hello runs 1 of 2 replicas.");
});

test("what was just deployed is coming up, and no cause for worry", () => {
  const young = picture(node("a"), workload("hello", 0, 2, { createdMs: NOW - 5_000 }));
  assert.deepEqual([told(young).tone, told(young).headline], ["busy", "hello is coming up."]);
  const moving = picture(node("a"), workload("hello", 1, 2), replica("hello", 1, "Compiling", "a"));
  assert.equal(told(moving).tone, "busy");
});

test("the worst comes first", () => {
  const findings: Finding[] = [
    { code: "member-down", level: "warning", what: "b is down" },
    { code: "disk", level: "error", what: "the disk is full", fix: "make room" },
  ];
  const seen = picture(
    node("a"),
    node("b", { state: "Down", lastHeardMs: 180_000 }),
    { kind: "status", id: "", value: { findings } },
    workload("hello", 0, 1),
  );
  const found = concerns(seen, NOW);
  assert.deepEqual(
    found.map(({ tone }) => tone),
    ["error", "error", "warning"],
  );
  assert.deepEqual(found.map(({ title }) => title).sort(), [
    "The disk is full",
    "b is down",
    "hello does not run",
  ]);
  assert.equal(told(seen).headline, "3 things to look at.");
});

test("all is not well while data lacks a copy, is nearly full or moves", () => {
  const ready: VoterView = { id: "a", name: "a", state: "ready", drained: false, tooOld: false };
  const headline = (more: Partial<GroupView>) => {
    const [name, stores] = ["ledger", []];
    const healthy = { workload: name, name, deleted: false, voters: [ready], copies: 3, wanted: 3, stores };
    const value: GroupView = { ...healthy, health: "healthy", lostObjects: 0, ...more };
    return told(picture(node("a"), workload(name, 1, 1), { kind: "store", id: name, value })).headline;
  };
  const filled = (bytes: number) => [{ name: "default", container: false, keys: 1, bytes, bytesMax: 1_000 }];
  assert.equal(headline({ stores: filled(899) }), "All is well.");
  assert.equal(headline({ stores: filled(900) }), "The data of ledger: healthy, 90 % full.");
  assert.equal(headline({ health: "degraded" }), "The data of ledger: degraded.");
  const to: VoterView[] = [ready, { ...ready, state: "copying", percent: 40 }];
  assert.equal(headline({ change: { to } }), "The data of ledger is moving: 40 % copied.");
});

test("satellites are in reach, or will be", () => {
  const satellite = node("s", { scheduled: true, state: "Dark" });
  const sky = (beginsMs: number): Sky => {
    const passes = [{ node: satellite.id ?? "", beginsMs, endsMs: beginsMs + 600_000 }];
    return { atMs: NOW, sites: [], orbits: [], leftOut: 0, passes };
  };
  const seen = picture(node("a"), satellite);
  assert.ok(told(seen, sky(NOW - 1)).detail.endsWith("s is in reach."));
  assert.ok(told(seen, sky(NOW + 247_000)).detail.endsWith("s is in reach in 4:07."));
});
