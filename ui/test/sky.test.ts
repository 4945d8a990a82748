import assert from "node:assert/strict";
import { test } from "node:test";
import {
  groundPoint,
  groundPosition,
  openPasses,
  type Position,
  positionAt,
  ringAt,
  sunAt,
} from "../src/sky";
import type { Orbit } from "../src/types";

const KM = 6_921;
const PERIOD_MS = 5_730_000;
const TURN_PER_MS = (2 * Math.PI) / 86_164_090.5;
const TILT = (53 / 180) * Math.PI;

/** A circular orbit in Earth-fixed coordinates. */
function circle(ms: number): Position {
  const angle = (ms / PERIOD_MS) * 2 * Math.PI;
  const [x, y, z] = [Math.cos(angle), Math.sin(angle) * Math.cos(TILT), Math.sin(angle) * Math.sin(TILT)];
  const turn = ms * TURN_PER_MS;
  const [sin, cos] = [Math.sin(turn), Math.cos(turn)];
  return [KM * (x * cos + y * sin), KM * (y * cos - x * sin), KM * z];
}

const STEP_MS = 69_000;
const orbit: Orbit = {
  node: "a",
  periodMs: PERIOD_MS,
  beginsMs: 0,
  stepMs: STEP_MS,
  points: Array.from({ length: 97 }, (_, i) => circle(i * STEP_MS)),
};

function distance(a: Position, b: Position): number {
  return Math.hypot(a[0] - b[0], a[1] - b[1], a[2] - b[2]);
}

test("positions are interpolated accurately between orbit points", () => {
  for (let at = 1_000; at < PERIOD_MS; at += 17_300) {
    const place = positionAt(orbit, at);
    assert.ok(place && distance(place, circle(at)) < 3, `at ${at}`);
  }
  assert.equal(positionAt(orbit, -1), undefined);
  assert.equal(positionAt(orbit, 97 * STEP_MS), undefined);
});

test("an orbit's ring is closed and stays fixed while the Earth rotates", () => {
  const at = 600_000;
  const ring = ringAt(orbit, at);
  // All points lie in the current orbital plane, which passes through the Earth's centre.
  const [a, b] = [circle(at), ring[20]];
  assert.ok(b);
  const normal = [a[1] * b[2] - a[2] * b[1], a[2] * b[0] - a[0] * b[2], a[0] * b[1] - a[1] * b[0]] as const;
  const size = Math.hypot(...normal);
  for (const point of ring) {
    const off = (point[0] * normal[0] + point[1] * normal[1] + point[2] * normal[2]) / size;
    assert.ok(Math.abs(off) < 3, `${off} km`);
  }
  assert.deepEqual(ring[0], ring.at(-1));
  assert.ok(distance(ring.at(-2) as Position, a) < 600);
});

test("ground coordinates round-trip through a position", () => {
  const [longitude, latitude] = groundPoint(groundPosition([8.54, 47.37], 550));
  assert.ok(Math.abs(longitude - 8.54) < 1e-9 && Math.abs(latitude - 47.37) < 1e-9);
});

test("the sun's position matches the almanac", () => {
  const near = (at: string, longitude: number, latitude: number) => {
    const [lon, lat] = sunAt(Date.parse(at));
    assert.ok(Math.abs(lon - longitude) < 0.3 && Math.abs(lat - latitude) < 0.3, `${at}: ${lon}, ${lat}`);
  };
  // Solstices and an equinox, and noon at Greenwich corrected by the equation of time.
  near("2026-06-21T12:00:00Z", 0.46, 23.44);
  near("2026-12-21T12:00:00Z", -0.47, -23.44);
  near("2026-03-20T14:46:00Z", -39.6, 0);
  near("2026-11-03T06:00:00Z", 85.9, -15.0);
});

test("a pass is open from its start (inclusive) to its end (exclusive)", () => {
  const passes = [{ node: "a", beginsMs: 10, endsMs: 20 }];
  assert.deepEqual(
    [9, 10, 19, 20].map((at) => openPasses(passes, at).length),
    [0, 1, 1, 0],
  );
});
