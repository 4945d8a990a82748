import assert from "node:assert/strict";
import { test } from "node:test";
import { isLate, LANES_MAX, loadContacts, ROWS_MAX, rows, spanMs, stack } from "../src/contacts";
import { contactsInSimTime } from "../src/demo/time";
import type { AssignedBatch, Contact, Contacts } from "../src/types";
import { meshState, NOW, node, zone } from "./mesh";

const MINUTE = 60_000;
const id = (name: string) => name.repeat(64);
const at = (minutes: number) => NOW + minutes * MINUTE;
const fleet = (names: string) => meshState(node("a"), ...[...names].map((n) => node(n, { scheduled: true })));

function pass(name: string, begins: number, ends: number): Contact {
  const volume = { uploadBytesMax: 1, downloadBytesMax: 1, queued: [] };
  return { node: id(name), station: id("a"), beginsMs: at(begins), endsMs: at(ends), ...volume };
}

function batch(job: string, worker: string, more: Partial<AssignedBatch> = {}): AssignedBatch {
  return { job, worker: id(worker), stage: "upload", deadlineMs: at(60), ...more };
}

function contacts(passes: Contact[], work: AssignedBatch[] = [], hasMorePasses = false): Contacts {
  return { atMs: NOW, passes, work, hasMorePasses };
}

test("a zone without scheduled nodes has no rows and requests nothing", async () => {
  const remote = node("r", { scheduled: true, zone: "far" });
  const mesh = meshState(
    node("a"),
    zone("far", false, 1),
    remote,
    node("s", { scheduled: true, state: "Left" }),
  );
  assert.deepEqual(rows(mesh, contacts([], [batch("j", "s")]), NOW), []);
  assert.equal(await loadContacts(mesh, () => assert.fail("no request is expected")), undefined);
});

test("nodes with late work come first, then those with work, then those with the next pass", () => {
  const passes = [
    pass("s", -9, -1),
    pass("t", 1, 9),
    pass("s", 20, 28),
    pass("u", 30, 38),
    pass("v", 70, 78),
  ];
  const work = [batch("early", "u", { resultMs: at(31) }), batch("late", "v", { resultMs: at(71) })];
  const found = rows(fleet("rstuv"), contacts(passes, work), NOW);
  assert.equal(found.map((row) => row.node[0]).join(""), "vutsr");
  assert.deepEqual(
    found.map((row) => row.passes.length),
    [1, 1, 1, 1, 0],
  );
});

test("a job's batches on one node are merged, and one without a result makes the job late", () => {
  const work = [
    batch("j", "s", { stage: "running", resultMs: at(5), through: id("a") }),
    batch("j", "s", { stage: "queued", startsMs: at(9), resultMs: at(50), through: id("b") }),
    batch("k", "s", { resultMs: at(5), through: id("a") }),
    batch("k", "s"),
  ];
  const [k, j] = rows(fleet("s"), contacts([], work), NOW)[0]?.work ?? [];
  assert.ok(j && k);
  assert.deepEqual(
    [j.batches, j.stage, j.startsMs, j.resultMs, j.through],
    [2, "queued", NOW, at(50), id("b")],
  );
  assert.deepEqual([isLate(j), isLate(k), k.through], [false, true, undefined]);
});

test("the time range grows to the next pass and the results, and ends where passes are cut off", () => {
  const minutes = (view: Contacts) => spanMs(rows(fleet("s"), view, NOW), view, NOW) / MINUTE;
  assert.equal(minutes(contacts([pass("s", 5, 9), pass("s", 500, 509)], [batch("j", "s")])), 90);
  assert.equal(minutes(contacts([pass("s", 100, 109)])), 180);
  assert.equal(minutes(contacts([pass("s", 5, 9)], [batch("j", "s", { resultMs: at(9_000) })])), 1_440);
  assert.equal(minutes(contacts([pass("s", 5, 9), pass("s", 40, 49)], [], true)), 40);
});

test("overlapping passes are stacked into a limited number of lanes", () => {
  const passes = [0, 1, 2, 3, 50, 99, 100].map((begins) => pass("s", begins, begins + 8));
  const bars = stack(passes, (ms) => Math.min(1, (ms - NOW) / (100 * MINUTE)));
  assert.deepEqual(
    bars.map(({ lane }) => lane),
    [0, 1, 2, LANES_MAX - 1, 0, 0],
  );
  assert.deepEqual([bars[3]?.labelAt, bars[5]?.labelAt], [undefined, 0.84]);
});

test("in a large fleet, only the nodes that are shown are requested one by one", async () => {
  const mesh = fleet("bcdefghijklm");
  const paths: string[] = [];
  const loaded = await loadContacts(mesh, async (path) => {
    paths.push(path);
    const name = path.match(/node=(.)/)?.[1];
    if (name) return contacts([pass(name, 1, 5), pass(name, 60, 65)]);
    return contacts([pass("l", 1, 5)], [batch("j", "m")], true);
  });
  assert.ok(loaded);
  assert.deepEqual([paths.length, loaded.hasMorePasses], [1 + ROWS_MAX, false]);
  const shown = rows(mesh, loaded, NOW).slice(0, ROWS_MAX);
  assert.ok(shown[0]?.node === id("m") && shown.every((row) => row.passes.length === 2));
});

test("the demo shows passes and work in simulated time", () => {
  const view = contacts([pass("s", 1, 2)], [batch("j", "s", { resultMs: at(2) })]);
  const { passes, work } = contactsInSimTime(view, { nodeMs: NOW, skyMs: 0, speed: 60 });
  assert.deepEqual([passes[0]?.beginsMs, passes[0]?.endsMs], [60 * MINUTE, 120 * MINUTE]);
  assert.deepEqual([work[0]?.startsMs, work[0]?.resultMs], [undefined, 120 * MINUTE]);
});
