import assert from "node:assert/strict";
import { test } from "node:test";
import { formatLatency, formatNumber, formatPercent } from "../src/format";
import { findProblems } from "../src/problems";
import { hourOf, MINUTE_MS } from "../src/traffic/hour";
import { axisMax, linePath } from "../src/traffic/plot";
import { type Order, workloadRows } from "../src/traffic/rows";
import { Traffic } from "../src/traffic/state";
import { failing, meshState, NOW, report, serving, traffic, workload } from "./mesh";

const minute = (ago: number, requests: number, failures = 0) => ({
  atMs: NOW - ago * MINUTE_MS,
  requests,
  failures,
  p50Ms: 1,
  p99Ms: 9,
});

test("an idle minute has a rate of zero and no latency, and the current minute is scaled", () => {
  const hour = hourOf([minute(60, 999), minute(2, 120, 30), minute(0, 30)], NOW + 15_000);
  assert.deepEqual(hour.requestsPerSecond.slice(-3), [2, 0, 2]);
  assert.deepEqual(hour.errorRatio.slice(-3), [0.25, null, 0]);
  assert.deepEqual(hour.p99Ms.slice(-3), [9, null, 9]);
  assert.deepEqual([hour.requests, hour.failures], [150, 30]);
  assert.equal(hourOf([minute(0, 1)], NOW).requestsPerSecond.at(-1), null);
});

test("axes end at a round number, and lines break at gaps", () => {
  assert.deepEqual(
    [null, 0, 0.94, 1, 41, 801].map((peak) => axisMax([peak])),
    [1, 1, 1, 1, 60, 1_000],
  );
  assert.equal(axisMax([0.001], 0.1), 0.1);
  assert.equal(linePath([0, 5, null, 10], 10), "M0 100h0L1 50M3 0h0");
});

test("workloads with errors come first in every order", () => {
  const mesh = meshState(...[..."abcde"].map((name) => workload(name, 1, 1)));
  const seen = traffic(
    serving("b", { p99Ms: 50 }),
    serving("c", { history: [minute(1, 5)] }),
    serving("d", { failuresPerSecond: 2 }),
    failing("e"),
  );
  const names = (order: Order) =>
    workloadRows(mesh, seen, findProblems(mesh, seen, NOW), order)
      .map((row) => row.workload.name)
      .join("");
  assert.deepEqual([names("name"), names("requests"), names("latency")], ["edabc", "edcab", "edbca"]);
});

test("after a failed poll, a workload has no numbers and is not green", () => {
  const stale = new Traffic({ value: report(serving("a")), error: "timeout" }, {});
  const [row] = workloadRows(meshState(workload("a", 1, 1)), stale, [], "name");
  assert.deepEqual([row?.shape, row?.load], ["away", undefined]);
});

test("measurements are short, and a small one differs from zero", () => {
  assert.deepEqual([null, 0, 0.001, 4.26, 12_345].map(formatNumber), ["–", "0", "<0.01", "4.3", "12.3K"]);
  assert.deepEqual([0.25, 999.7].map(formatLatency), ["0.25 ms", "1 s"]);
  assert.equal(formatPercent(0.004), "0.4 %");
});
