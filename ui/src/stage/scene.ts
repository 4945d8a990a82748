// What there is to see: nodes with their places, the ways between them, and who is in reach of whom.

import type { Picture } from "../picture";
import { nodeShape, type Shape } from "../shape";
import { ground, openPasses, type Place, placeAt } from "../sky";
import type { NodeView, Orbit, Sky } from "../types";

/** A globe where there are orbits, a map where most nodes have a place, and otherwise a graph of zones. */
export type Mode = "globe" | "map" | "graph";

export interface Spot {
  id: string;
  name: string;
  shape: Shape;
  zone: string;
  /** Whether it is the node that answers. */
  isThis: boolean;
  isSatellite: boolean;
  /** The workloads of the replicas that it runs. */
  replicas: string[];
  place: Place | undefined;
}

/** How long a round trip takes; not known yet in a new mesh, but where this node is an end of it. A relayed
 * link of this node is drawn as such, whatever its round trip. */
export type Quality = "good" | "fair" | "slow" | "unknown" | "relayed";

/** Up to so many nodes all ways between them are drawn: members of a zone are linked to one another. */
const ALL_WAYS_MAX = 12;

/** What the rest of the page is about. */
export interface Chosen {
  nodes: string[];
  workload: string | undefined;
}

export interface Way {
  from: string;
  to: string;
  quality: Quality;
}

export interface Scene {
  mode: Mode;
  spots: Spot[];
  ways: Way[];
  orbits: Orbit[];
  /** Satellites and stations that are in reach of one another. */
  contacts: { satellite: string; station: string }[];
  /** Zones of which this node knows a summary alone. */
  zones: { name: string; members: number; isLost: boolean }[];
  at: number;
  /** How much faster than real ones satellites fly, where they do. */
  speed?: number;
}

/** Round trips that people do not notice, and those that they do. */
const GOOD_US = 30_000;
const FAIR_US = 120_000;

export function quality(rttUs: number): Quality {
  if (rttUs < GOOD_US) return "good";
  return rttUs < FAIR_US ? "fair" : "slow";
}

/** Where nodes are that say so, on the ground or around the Earth. */
export function placesIn(sky: Sky | undefined, at: number): (id: string) => Place | undefined {
  const sites = new Map(sky?.sites.map((site) => [site.node, site]));
  const orbits = new Map(sky?.orbits.map((orbit) => [orbit.node, orbit]));
  return (id) => {
    const [site, orbit] = [sites.get(id), orbits.get(id)];
    return orbit ? placeAt(orbit, at) : site && ground([site.longitude, site.latitude]);
  };
}

export function scene(picture: Picture, sky: Sky | undefined, clock: number): Scene {
  const at = picture.now(clock);
  const placeOf = placesIn(sky, at);
  const orbits = sky?.orbits ?? [];
  const replicas = new Map<string, string[]>();
  for (const { node, phase, workload } of picture.instances.values()) {
    if (!node || phase !== "Running") continue;
    const there = replicas.get(node);
    if (there) there.push(workload);
    else replicas.set(node, [workload]);
  }
  const nodes = [...picture.nodes.values()].filter((node) => node.state !== "Left");
  const spots = nodes.map(
    (node): Spot => ({
      id: node.id,
      name: node.name,
      shape: nodeShape(node),
      zone: node.zone,
      isThis: node.self,
      isSatellite: node.scheduled === true,
      replicas: replicas.get(node.id) ?? [],
      place: placeOf(node.id),
    }),
  );
  const placed = spots.filter((spot) => spot.place).length;
  const known = new Map(nodes.map((node) => [node.id, node]));
  const mode = orbits.length > 0 ? "globe" : placed > 0 && 2 * placed >= spots.length ? "map" : "graph";
  const ways = [...picture.links.values()]
    .filter(({ between }) => between.every((id) => known.get(id)?.state === "Alive"))
    .filter(({ between }) => mode === "graph" || between.every((id) => !known.get(id)?.scheduled))
    .map(({ between: [from, to], rttUs }): Way => ({ from, to, quality: quality(rttUs) }));
  if (mode === "graph") ways.push(...untold(nodes, ways));
  const open = sky ? openPasses(picture.passes(sky), at) : [];
  return {
    mode,
    spots,
    ways: withPaths(ways, picture, nodes.find((node) => node.self)?.id),
    orbits: orbits.filter((orbit) => known.has(orbit.node)),
    contacts: open.flatMap(({ node, station }) => (station ? [{ satellite: node, station }] : [])),
    zones: [...picture.zones.values()]
      .filter((zone) => !zone.own)
      .map(({ name, members, state }) => ({ name, members, isLost: state === "Lost" })),
    at,
  };
}

/** Marks the relayed links of this node, and removes those without a path. */
function withPaths(ways: Way[], picture: Picture, own: string | undefined): Way[] {
  return ways.flatMap((way): Way[] => {
    const peer = way.from === own ? way.to : way.to === own ? way.from : "";
    const kind = picture.paths.get(peer)?.kind;
    if (kind === "none") return [];
    return [kind === "relayed" ? { ...way, quality: "relayed" } : way];
  });
}

/** Ways between nodes of a small zone of which nobody has told the quality. */
function untold(nodes: NodeView[], told: Way[]): Way[] {
  const alive = nodes.filter(({ state, scheduled }) => state === "Alive" && !scheduled);
  if (alive.length > ALL_WAYS_MAX) return [];
  const known = new Set(told.flatMap(({ from, to }) => [`${from} ${to}`, `${to} ${from}`]));
  return alive.flatMap(({ id: from, zone: own }, i) =>
    alive
      .slice(i + 1)
      .filter(({ id, zone }) => zone === own && !known.has(`${from} ${id}`))
      .map(({ id }): Way => ({ from, to: id, quality: "unknown" })),
  );
}
