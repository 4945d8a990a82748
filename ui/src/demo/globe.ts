// Builds the globe's scene from the demo's node list, which includes nodes that have not started and reflects
// injected faults immediately.

import { positionLookup, quality, type Scene, type SceneNode } from "../canvas/scene";
import type { MeshState } from "../mesh-state";
import { openPasses } from "../sky";
import type { Sky } from "../types";
import { SHAPES } from "./fleet";
import type { DemoNode } from "./state";
import { type SimClock, simTime, toSimTime } from "./time";

export function demoScene(
  mesh: MeshState,
  reportedSky: Sky | undefined,
  clock: SimClock,
  nodes: DemoNode[],
  now: number,
): Scene {
  const at = simTime(clock, mesh.now(now));
  const sky = reportedSky && toSimTime(reportedSky, clock);
  const positionOf = positionLookup(sky, at);
  const markers = nodes.map(
    ({ id, name, tier, state }): SceneNode => ({
      id,
      name,
      shape: SHAPES[state] ?? "busy",
      zone: "",
      isLocal: false,
      isSatellite: tier === "satellite",
      replicas: [],
      position: positionOf(id),
    }),
  );
  const up = new Map(markers.filter(({ shape }) => shape === "well").map((marker) => [marker.id, marker]));
  const isOnGround = (id: string) => up.get(id)?.isSatellite === false;
  return {
    mode: "globe",
    markers: markers.filter(({ position }) => position),
    links: [...mesh.links.values()]
      .filter(({ between }) => between.every(isOnGround))
      .map(({ between: [from, to], rttUs }) => ({ from, to, quality: quality(rttUs) })),
    orbits: sky?.orbits ?? [],
    contacts: openPasses(sky?.passes ?? [], at).flatMap(({ node, station = "" }) =>
      up.has(node) && up.has(station) ? [{ satellite: node, station }] : [],
    ),
    zones: [],
    at,
    speed: clock.speed,
  };
}
