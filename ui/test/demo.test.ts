import assert from "node:assert/strict";
import { test } from "node:test";
import { measures, saving } from "../src/demo/compare";
import { demoScene } from "../src/demo/globe";
import type { DemoNode, PipelineStats } from "../src/demo/state";
import { simTime, toSimTime } from "../src/demo/time";
import type { Sky } from "../src/types";
import { meshState, NOW, node } from "./mesh";

const SKY = NOW + 86_400_000;
const clock = { nodeMs: NOW, skyMs: SKY, speed: 60 };
const id = (name: string) => name.repeat(64);
const sky: Sky = {
  atMs: NOW,
  sites: [{ node: id("a"), latitude: 47, longitude: 8, minElevation: 10 }],
  orbits: [
    {
      node: id("s"),
      periodMs: 94_000,
      beginsMs: NOW - 1_000,
      stepMs: 1_000,
      points: [
        [7_000, 0, 0],
        [0, 7_000, 0],
        [0, 0, 7_000],
      ],
    },
  ],
  passes: [{ node: id("s"), station: id("a"), beginsMs: NOW - 1_000, endsMs: NOW + 1_000 }],
  leftOut: 0,
};

/** Returns a satellite, and a ground station in the given state. */
function nodes(state: DemoNode["state"]): DemoNode[] {
  return [
    { name: "a", tier: "ground", id: id("a"), state },
    { name: "s", tier: "satellite", id: id("s"), state: "up" },
  ];
}

function pipeline(more: Partial<PipelineStats>): PipelineStats {
  const none = { waitP50Ms: null, waitP95Ms: null, workP50Ms: null, workP95Ms: null };
  return { images: 0, alerts: 0, waiting: 0, bytes: 0, ...none, ...more };
}

test("simulated time preserves positions and gives realistic orbital periods", () => {
  const [orbit] = toSimTime(sky, clock).orbits;
  assert.deepEqual([orbit?.periodMs, orbit?.stepMs, orbit?.beginsMs], [94 * 60_000, 60_000, SKY - 60_000]);
  assert.equal(simTime(clock, NOW + 500), SKY + 30_000);
  const { markers, at } = demoScene(meshState(), sky, clock, nodes("starting"), NOW);
  assert.equal(at, SKY);
  assert.deepEqual(markers.find(({ name }) => name === "s")?.position, [0, 7_000, 0]);
});

test("the globe shows an injected fault immediately", () => {
  const scene = (state: DemoNode["state"]) => demoScene(meshState(node("a")), sky, clock, nodes(state), NOW);
  assert.deepEqual([scene("up").contacts.length, scene("up").markers[0]?.shape], [1, "well"]);
  assert.deepEqual([scene("dead").contacts.length, scene("dead").markers[0]?.shape], [0, "error"]);
  assert.equal(scene("cut-off").markers[0]?.shape, "warning");
});

test("both pipelines share a scale, and missing measurements have no bar", () => {
  const onBoard = pipeline({ images: 4, alerts: 3, bytes: 20, waitP50Ms: 600_000, waitP95Ms: 1_200_000 });
  const [sent, alerts, waiting, work] = measures(
    { onBoard, bentPipe: pipeline({ images: 4, bytes: 2_000 }) },
    60,
  );
  assert.deepEqual(
    sent?.bars.map(({ fraction }) => fraction),
    [0.01, 1],
  );
  assert.deepEqual(
    alerts?.bars.map(({ fraction, text }) => [fraction, text]),
    [
      [0.75, "3 of 4"],
      [0, "0 of 4"],
    ],
  );
  assert.deepEqual(
    waiting?.bars.map(({ fraction, upper, text }) => [fraction, upper, text]),
    [
      [0.5, 1, "10 min"],
      [0, 0, "none yet"],
    ],
  );
  assert.equal(work?.bars[0]?.text, "none yet");
});

test("the saving is reported once both pipelines have sent data", () => {
  const onBoard = pipeline({ bytes: 21_000 });
  assert.equal(saving({ onBoard, bentPipe: pipeline({}) }), undefined);
  assert.equal(saving({ onBoard, bentPipe: pipeline({ bytes: 9_000_000 }) }), 430);
  assert.equal(saving({ onBoard, bentPipe: pipeline({ bytes: 30_000 }) }), undefined);
});
