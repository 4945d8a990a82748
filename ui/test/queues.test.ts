import assert from "node:assert/strict";
import { test } from "node:test";
import { backlogs, describeLosses } from "../src/queues";
import { serving, traffic } from "./mesh";

test("local queues add detail to the mesh-wide count, and are not counted twice", () => {
  const { workloads } = traffic(serving("idle"), serving("mail", { waitingMessages: 9 }));
  const all = backlogs(workloads, [
    { messages: 1, oldestMs: 0, way: "Nowhere" },
    { workload: "mail", messages: 4, oldestMs: 5_000, way: "Here" },
  ]);
  assert.deepEqual(all, [
    { workload: "mail", messages: 9, note: "4 on this node, oldest 5 s", warning: "" },
    { workload: undefined, messages: 1, note: "1 on this node, oldest 0 s, no route", warning: "" },
  ]);
});

test("a nearly full queue and messages that were set aside are warnings", () => {
  const all = backlogs(new Map(), [
    { workload: "long", messages: 99, oldestMs: 0, way: "Node", usedPercent: 1, uncopied: 3 },
    { workload: "full", messages: 8, oldestMs: 0, way: "Node", usedPercent: 80, fullInMs: 5_000 },
    { workload: "picky", messages: 2, oldestMs: 0, way: "Nowhere", setAside: true },
  ]);
  assert.deepEqual(
    all.map(({ messages, note, warning }) => [messages, note, warning]),
    [
      [8, "8 on this node, oldest 0 s, full in 5 s", "queue 80 % full"],
      [0, "", "2 set aside on this node"],
      [99, "99 on this node, oldest 0 s, 3 without a second copy", ""],
    ],
  );
});

test("only the causes that lost messages are named", () => {
  const losses = (expired: number) =>
    describeLosses({ bytes: 0, limitBytes: 1, lost: { expired, damaged: 0 } });
  assert.equal(losses(0), "");
  assert.equal(losses(2), "Lost since this node started: 2 expired.");
});
