import assert from "node:assert/strict";
import { test } from "node:test";
import { connectedGroups, layoutCalls } from "../src/traffic/call-graph";

/** Parses pairs of one-letter names: `ab` is a call from a to b. */
const edges = (pairs: string) => pairs.split(" ").map(([from = "", to = ""]) => ({ from, to, kind: "http" }));

test("unrelated workloads form separate groups", () => {
  assert.deepEqual(connectedGroups(edges("xy ab cd db")), [edges("ab cd db"), edges("xy")]);
});

test("an edge that skips a column passes beside the workloads in it", () => {
  const { workloads, routes } = layoutCalls(edges("ac ab bc"));
  assert.deepEqual(
    [...workloads.values()].map(({ column }) => column),
    [0, 1, 2],
  );
  assert.deepEqual(
    [workloads.get("b"), routes[0]?.cells[1]],
    [
      { column: 1, row: 0 },
      { column: 1, row: 1 },
    ],
  );
});

test("a cycle has one reversed edge, and a call to itself stays in one cell", () => {
  const { routes } = layoutCalls(edges("bb ab bc ca"));
  assert.equal(routes.filter(({ isReversed }) => isReversed).length, 1);
  assert.equal(routes[0]?.cells.length, 1);
});
