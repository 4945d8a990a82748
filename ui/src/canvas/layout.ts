// Lays out zones as non-overlapping discs of nodes.

export interface Point {
  x: number;
  y: number;
}

export interface Disc extends Point {
  r: number;
}

export interface Layout {
  zones: Map<string, Disc>;
  nodes: Map<string, Point>;
  /** Distance between neighbouring nodes, in pixels. */
  spacing: number;
}

/** Spacing between nodes and around zones, in layout units. */
const SPACING = 1;
/** Maximum spacing in pixels, which keeps a small mesh together on a large canvas. */
const SPACING_PX_MAX = 190;

/** Lays out zones and their nodes in a box, deterministically. */
export function layout(zones: { name: string; nodes: string[] }[], width: number, height: number): Layout {
  const discs = new Map<string, Disc>();
  const sorted = [...zones].sort((a, b) => b.nodes.length - a.nodes.length || a.name.localeCompare(b.name));
  for (const { name, nodes } of sorted) {
    discs.set(name, findFreeDisc(radius(nodes.length), [...discs.values()], width / height));
  }
  const all = [...discs.values()];
  const left = Math.min(...all.map((d) => d.x - d.r));
  const right = Math.max(...all.map((d) => d.x + d.r));
  const top = Math.min(...all.map((d) => d.y - d.r));
  const bottom = Math.max(...all.map((d) => d.y + d.r));
  const scale = Math.min(width / (right - left), height / (bottom - top), SPACING_PX_MAX);
  const result: Layout = { zones: new Map(), nodes: new Map(), spacing: scale * SPACING };
  for (const { name, nodes } of zones) {
    const disc = discs.get(name);
    if (!disc) continue;
    const x = width / 2 + (disc.x - (left + right) / 2) * scale;
    const y = height / 2 + (disc.y - (top + bottom) / 2) * scale;
    result.zones.set(name, { x, y, r: disc.r * scale });
    nodes.forEach((node, i) => {
      const { x: dx, y: dy } = inDisc(i, nodes.length);
      result.nodes.set(node, { x: x + dx * scale, y: y + dy * scale });
    });
  }
  return result;
}

/** Returns the radius of a disc for the given number of nodes. */
function radius(nodes: number): number {
  const last = inDisc(Math.max(0, nodes - 1), nodes);
  return Math.hypot(last.x, last.y) + 0.75 * SPACING;
}

/** Returns a node's offset in its disc: on a ring for up to 8 nodes, and otherwise on a sunflower spiral. */
function inDisc(i: number, of: number): Point {
  if (of === 1) return { x: 0, y: 0 };
  const isRing = of <= 8;
  const angle = isRing ? (i / of) * 2 * Math.PI - Math.PI / 2 : i * Math.PI * (3 - Math.sqrt(5));
  // The ring radius at which neighbours are `SPACING` apart.
  const ring = SPACING / (2 * Math.sin(Math.PI / Math.max(of, 2)));
  const r = isRing ? Math.max(ring, 0.62) : 0.75 * SPACING * Math.sqrt(i + 0.5);
  return { x: r * Math.cos(angle), y: r * Math.sin(angle) };
}

/** Returns the free position nearest to the centre, in a box of the given aspect ratio. */
function findFreeDisc(r: number, others: Disc[], aspectRatio: number): Disc {
  for (let distance = 0; ; distance += 0.25) {
    for (let turn = 0; turn < 24; turn++) {
      const angle = (turn / 24) * 2 * Math.PI;
      const disc = { x: distance * aspectRatio * Math.cos(angle), y: distance * Math.sin(angle), r };
      const isFree = others.every(
        (other) => Math.hypot(disc.x - other.x, disc.y - other.y) >= r + other.r + 0.4,
      );
      if (isFree) return disc;
    }
  }
}
