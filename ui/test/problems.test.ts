import assert from "node:assert/strict";
import { test } from "node:test";
import { failingWorkloads, findProblems } from "../src/problems";
import { summarize } from "../src/summary";
import { Traffic } from "../src/traffic/state";
import { failing, meshState, NOW, report, traffic, workload } from "./mesh";

const NAMES = ["a", "b", "c", "d"];
const mesh = meshState(...NAMES.map((name) => workload(name, 1, 1)));
const headline = (seen: Traffic) =>
  summarize(mesh, seen, undefined, findProblems(mesh, seen, NOW), NOW).headline;

test("every failing workload is named with its reason, although its replicas run", () => {
  const all = traffic(...NAMES.map(failing));
  const problems = findProblems(mesh, all, NOW);
  assert.deepEqual(failingWorkloads(problems), NAMES);
  assert.equal(problems[0]?.text, "70 of 74 requests failed in the last 5 s, most often with: trap");
  assert.equal(headline(all), "4 workloads are failing.");
  assert.equal(headline(traffic(failing("a"), failing("c"))), "a and c are failing.");
});

test("a workload without replicas is reported once, and a deleted one is not reported", () => {
  const state = meshState(workload("a", 0, 1), workload("b", 0, 1, { deleted: true }));
  assert.deepEqual(failingWorkloads(findProblems(state, traffic(failing("a"), failing("b")), NOW)), ["a"]);
});

test("the finding about a degraded workload is shown only without a traffic report", () => {
  const findings = ["workload-degraded", "access-log"].map((code) => ({
    code,
    level: "warning",
    what: code,
  }));
  const state = meshState(workload("a", 1, 1), { kind: "status", value: { findings } });
  const titles = (seen: Traffic) => findProblems(state, seen, NOW).map(({ title }) => title);
  assert.deepEqual(titles(traffic(failing("a"))), ["a is failing", "Access-log"]);
  assert.deepEqual(titles(new Traffic({}, {})), ["Workload-degraded", "Access-log"]);
});

test("all is well only with a complete traffic report", () => {
  const [value, error, partial] = [report(), "timeout", { ...report(), missing: ["n2"] }];
  assert.equal(headline(traffic()), "All is well.");
  assert.equal(headline(new Traffic({}, {})), "Checking traffic…");
  assert.equal(headline(new Traffic({ value, error }, {})), "Traffic data is unavailable.");
  assert.equal(headline(new Traffic({ value }, { error })), "Traffic history is unavailable.");
  assert.equal(headline(new Traffic({ value: partial }, {})), "Traffic data is incomplete.");
  assert.equal(headline(new Traffic({ value }, { value: partial })), "Traffic data is incomplete.");
});
