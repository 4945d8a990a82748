// Computes satellite positions, open passes and the sun's position at a given time.

import type { Orbit, Pass } from "./types";

/** Earth-centred coordinates in kilometres, Earth-fixed unless stated otherwise. */
export type Position = [number, number, number];
/** Longitude and latitude in degrees, in GeoJSON order. */
export type LonLat = [number, number];

export const EARTH_KM = 6_371;
/** The Earth rotates once per sidereal day. */
const RADIANS_PER_MS = (2 * Math.PI) / 86_164_090.5;
const DEGREES = 180 / Math.PI;

/** Returns a satellite's position, or undefined if the time is outside the computed range. */
export function positionAt(orbit: Orbit, at: number): Position | undefined {
  const steps = (at - orbit.beginsMs) / orbit.stepMs;
  const i = Math.floor(steps);
  const [p1, p2] = [orbit.points[i], orbit.points[i + 1]];
  if (!p1 || !p2) return undefined;
  // Catmull-Rom interpolation.
  const p0 = orbit.points[i - 1] ?? extrapolate(p2, p1);
  const p3 = orbit.points[i + 2] ?? extrapolate(p1, p2);
  const t = steps - i;
  const on = (k: 0 | 1 | 2) =>
    p1[k] +
    0.5 *
      t *
      (p2[k] -
        p0[k] +
        t * (2 * p0[k] - 5 * p1[k] + 4 * p2[k] - p3[k] + t * (3 * (p1[k] - p2[k]) + p3[k] - p0[k])));
  return [on(0), on(1), on(2)];
}

function extrapolate(from: Position, over: Position): Position {
  return [2 * over[0] - from[0], 2 * over[1] - from[1], 2 * over[2] - from[2]];
}

/** Returns the orbit as a closed ring in the Earth's orientation at `at`, starting at the satellite. */
export function ringAt(orbit: Orbit, at: number): Position[] {
  const ring: Position[] = [];
  for (let i = 0; i < orbit.points.length; i++) {
    const ahead = orbit.beginsMs + i * orbit.stepMs - at;
    const point = orbit.points[i];
    // Compensate for the Earth's rotation until then.
    if (point && ahead >= 0 && ahead < orbit.periodMs) ring.push(rotate(point, ahead * RADIANS_PER_MS));
  }
  const here = positionAt(orbit, at);
  return here ? [here, ...ring, here] : ring;
}

function rotate([x, y, z]: Position, angle: number): Position {
  const [sin, cos] = [Math.sin(angle), Math.cos(angle)];
  return [x * cos - y * sin, x * sin + y * cos, z];
}

/** Returns the ground point directly below a position. */
export function groundPoint([x, y, z]: Position): LonLat {
  return [Math.atan2(y, x) * DEGREES, Math.atan2(z, Math.hypot(x, y)) * DEGREES];
}

/** Converts longitude, latitude and height to a position. */
export function groundPosition([longitude, latitude]: LonLat, heightKm = 0): Position {
  const [lon, lat, r] = [longitude / DEGREES, latitude / DEGREES, EARTH_KM + heightKm];
  return [r * Math.cos(lat) * Math.cos(lon), r * Math.cos(lat) * Math.sin(lon), r * Math.sin(lat)];
}

/** Returns the subsolar point, to a fraction of a degree ("Astronomical Almanac", low precision). */
export function sunAt(at: number): LonLat {
  const days = at / 86_400_000 - 10_957.5;
  const anomaly = (357.528 + 0.985_600_3 * days) / DEGREES;
  const mean = 280.46 + 0.985_647_4 * days;
  const longitude = (mean + 1.915 * Math.sin(anomaly) + 0.02 * Math.sin(2 * anomaly)) / DEGREES;
  const tilt = (23.439 - 0.000_000_4 * days) / DEGREES;
  const declination = Math.asin(Math.sin(tilt) * Math.sin(longitude)) * DEGREES;
  const ascension = Math.atan2(Math.cos(tilt) * Math.sin(longitude), Math.cos(longitude)) * DEGREES;
  const sidereal = 280.460_618_37 + 360.985_647_366_29 * days;
  return [wrapDegrees(ascension - sidereal), declination];
}

function wrapDegrees(degrees: number): number {
  return ((((degrees + 180) % 360) + 360) % 360) - 180;
}

/** Returns the passes in progress. */
export function openPasses(passes: Pass[], at: number): Pass[] {
  return passes.filter((pass) => pass.beginsMs <= at && at < pass.endsMs);
}

/** Returns the upcoming passes, in order. */
export function nextPasses(passes: Pass[], at: number): Pass[] {
  return passes.filter((pass) => pass.beginsMs > at);
}
