import assert from "node:assert/strict";
import { test } from "node:test";
import { backlogs } from "../src/queues";
import { serving, traffic } from "./mesh";

test("local queues add detail to the mesh-wide count, and are not counted twice", () => {
  const { workloads } = traffic(serving("idle"), serving("mail", { waitingMessages: 9 }));
  const all = backlogs(workloads, [
    { messages: 1, oldestMs: 0, way: "Nowhere" },
    { workload: "mail", messages: 4, oldestMs: 5_000, way: "Here" },
  ]);
  assert.deepEqual(all, [
    { workload: "mail", messages: 9, note: "4 on this node, oldest 5 s" },
    { workload: undefined, messages: 1, note: "1 on this node, oldest 0 s, no route" },
  ]);
});
