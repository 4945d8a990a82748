// Builds the scene to draw: nodes, their positions, links and contacts.

import type { MeshState } from "../mesh-state";
import { nodeShape, type Shape } from "../shape";
import { groundPosition, openPasses, type Position, positionAt } from "../sky";
import type { NodeView, Orbit, Sky } from "../types";

/**
 * A globe if there are orbits, a map if at least half of the nodes have a position, and otherwise a graph of
 * zones.
 */
export type Mode = "globe" | "map" | "graph";

export interface SceneNode {
  id: string;
  name: string;
  shape: Shape;
  zone: string;
  /** Whether this node serves the page. */
  isLocal: boolean;
  isSatellite: boolean;
  /** The workload name of each replica running on the node. */
  replicas: string[];
  position: Position | undefined;
}

/**
 * A link's round-trip class. In a new mesh, it is unknown except for the local node's links. The local node's
 * relayed links are `relayed` regardless of round-trip time.
 */
export type Quality = "good" | "fair" | "slow" | "unknown" | "relayed";

/** Maximum number of nodes for which unmeasured links are drawn. Members of a zone are fully connected. */
const FULL_MESH_MAX = 12;

/** The nodes and workload to highlight. */
export interface MeshSelection {
  nodes: string[];
  workload: string | undefined;
}

export interface SceneLink {
  from: string;
  to: string;
  quality: Quality;
}

export interface Scene {
  mode: Mode;
  markers: SceneNode[];
  links: SceneLink[];
  orbits: Orbit[];
  /** Satellites and ground stations that are in contact. */
  contacts: { satellite: string; station: string }[];
  /** Remote zones, for which only a summary is available. */
  zones: { name: string; members: number; isLost: boolean }[];
  at: number;
  /** Speed of simulated time relative to real time; unset outside the demo. */
  speed?: number;
  /** The workloads whose replicas are drawn as failing. */
  failing?: string[];
}

const SMALL_NODES_MAX = 4;
const MEDIUM_NODES_MAX = 24;

/** Returns how much of the page a scene needs. */
export function pictureSize({ mode, markers, zones }: Scene): "small" | "medium" | "large" | "globe" {
  if (mode === "globe") return "globe";
  const unlisted = zones.filter(({ name }) => !markers.some(({ zone }) => zone === name));
  const nodes = unlisted.reduce((sum, { members }) => sum + members, markers.length);
  if (nodes > MEDIUM_NODES_MAX) return "large";
  return nodes > SMALL_NODES_MAX || zones.length > 0 || mode === "map" ? "medium" : "small";
}

/** Upper round-trip limits of the `good` and `fair` classes. */
const GOOD_US = 30_000;
const FAIR_US = 120_000;

export function quality(rttUs: number): Quality {
  if (rttUs < GOOD_US) return "good";
  return rttUs < FAIR_US ? "fair" : "slow";
}

/** Returns a function that looks up a node's position from its site or orbit. */
export function positionLookup(sky: Sky | undefined, at: number): (id: string) => Position | undefined {
  const sites = new Map(sky?.sites.map((site) => [site.node, site]));
  const orbits = new Map(sky?.orbits.map((orbit) => [orbit.node, orbit]));
  return (id) => {
    const [site, orbit] = [sites.get(id), orbits.get(id)];
    return orbit ? positionAt(orbit, at) : site && groundPosition([site.longitude, site.latitude]);
  };
}

export function scene(mesh: MeshState, sky: Sky | undefined, clock: number): Scene {
  const at = mesh.now(clock);
  const positionOf = positionLookup(sky, at);
  const orbits = sky?.orbits ?? [];
  const replicas = new Map<string, string[]>();
  for (const { node, phase, workload } of mesh.instances.values()) {
    if (!node || phase !== "Running") continue;
    const there = replicas.get(node);
    if (there) there.push(workload);
    else replicas.set(node, [workload]);
  }
  const nodes = [...mesh.nodes.values()].filter((node) => node.state !== "Left");
  const markers = nodes.map(
    (node): SceneNode => ({
      id: node.id,
      name: node.name,
      shape: nodeShape(node),
      zone: node.zone,
      isLocal: node.self,
      isSatellite: node.scheduled === true,
      replicas: replicas.get(node.id) ?? [],
      position: positionOf(node.id),
    }),
  );
  const placed = markers.filter((marker) => marker.position).length;
  const known = new Map(nodes.map((node) => [node.id, node]));
  const mode = orbits.length > 0 ? "globe" : placed > 0 && 2 * placed >= markers.length ? "map" : "graph";
  const links = [...mesh.links.values()]
    .filter(({ between }) => between.every((id) => known.get(id)?.state === "Alive"))
    .filter(({ between }) => mode === "graph" || between.every((id) => !known.get(id)?.scheduled))
    .map(({ between: [from, to], rttUs }): SceneLink => ({ from, to, quality: quality(rttUs) }));
  if (mode === "graph") links.push(...unmeasuredLinks(nodes, links));
  const open = sky ? openPasses(mesh.passes(sky), at) : [];
  return {
    mode,
    markers,
    links: withPaths(links, mesh, nodes.find((node) => node.self)?.id),
    orbits: orbits.filter((orbit) => known.has(orbit.node)),
    contacts: open.flatMap(({ node, station }) => (station ? [{ satellite: node, station }] : [])),
    zones: [...mesh.zones.values()]
      .filter((zone) => !zone.own)
      .map(({ name, members, state }) => ({ name, members, isLost: state === "Lost" })),
    at,
  };
}

/** Marks the relayed links of this node, and removes those without a path. */
function withPaths(links: SceneLink[], mesh: MeshState, own: string | undefined): SceneLink[] {
  return links.flatMap((link): SceneLink[] => {
    const peer = link.from === own ? link.to : link.to === own ? link.from : "";
    const kind = mesh.paths.get(peer)?.kind;
    if (kind === "none") return [];
    return [kind === "relayed" ? { ...link, quality: "relayed" } : link];
  });
}

/** Returns the links within small zones that have no reported round-trip time. */
function unmeasuredLinks(nodes: NodeView[], measured: SceneLink[]): SceneLink[] {
  const alive = nodes.filter(({ state, scheduled }) => state === "Alive" && !scheduled);
  if (alive.length > FULL_MESH_MAX) return [];
  const known = new Set(measured.flatMap(({ from, to }) => [`${from} ${to}`, `${to} ${from}`]));
  return alive.flatMap(({ id: from, zone: own }, i) =>
    alive
      .slice(i + 1)
      .filter(({ id, zone }) => zone === own && !known.has(`${from} ${id}`))
      .map(({ id }): SceneLink => ({ from, to: id, quality: "unknown" })),
  );
}
