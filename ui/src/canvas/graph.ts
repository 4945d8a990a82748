// Draws a mesh without locations as a graph of zones, nodes, links and replicas.

import { type Layout, layout, type Point } from "./layout";
import { type DrawnNode, drawIcon, drawLabel, drawMarkers, FONT, type Palette, setLinkStyle } from "./paint";
import type { MeshSelection, Scene, SceneNode } from "./scene";

type Context2D = CanvasRenderingContext2D;

/** Margin around the graph, in pixels. */
const MARGIN = 10;
/** Minimum radius at which a node is drawn as a circle that contains its replicas. */
const NODE_RADIUS_MIN = 18;
const NODE_RADIUS_MAX = 46;
const REPLICA = 3.2;

export function graph(
  ctx: Context2D,
  [width, height]: [number, number],
  scene: Scene,
  selected: MeshSelection,
  palette: Palette,
): DrawnNode[] {
  const names = new Map<string, string[]>();
  for (const { id, zone } of scene.markers) names.set(zone, [...(names.get(zone) ?? []), id]);
  for (const { name, members } of scene.zones) {
    if (!names.has(name)) names.set(name, placeholderIds(name, members));
  }
  if (names.size === 0) return [];
  const zones = [...names].map(([name, nodes]) => ({ name, nodes }));
  const places = layout(zones, width - 2 * MARGIN, height - 2 * MARGIN);
  const nodeRadius = Math.min(NODE_RADIUS_MAX, places.spacing * 0.3);
  ctx.save();
  ctx.translate(MARGIN, MARGIN);
  if (zones.length > 1) {
    joinZones(ctx, places, scene, palette);
    drawZones(ctx, places, scene, palette);
  }
  for (const { from, to, quality } of scene.links) {
    const [a, b] = [places.nodes.get(from), places.nodes.get(to)];
    if (!a || !b) continue;
    ctx.beginPath();
    ctx.moveTo(a.x, a.y);
    ctx.lineTo(b.x, b.y);
    setLinkStyle(ctx, quality, palette);
    ctx.stroke();
  }
  ctx.setLineDash([]);
  ctx.globalAlpha = 1;
  const drawn = scene.markers.flatMap((marker) => {
    const at = places.nodes.get(marker.id);
    return at ? [{ marker, x: at.x, y: at.y }] : [];
  });
  if (nodeRadius < NODE_RADIUS_MIN) drawMarkers(ctx, drawn, selected, palette);
  else
    for (const { marker, x, y } of drawn)
      drawNodeCircle(ctx, marker, { x, y }, nodeRadius, scene.failing ?? [], selected, palette);
  ctx.restore();
  return drawn.map(({ marker, x, y }) => ({ marker, x: x + MARGIN, y: y + MARGIN }));
}

/** Draws a node and its replicas, highlighting those of the selected workload. */
function drawNodeCircle(
  ctx: Context2D,
  marker: SceneNode,
  { x, y }: Point,
  r: number,
  failing: string[],
  selected: MeshSelection,
  palette: Palette,
): void {
  const isSelected = selected.nodes.includes(marker.id);
  const isHealthy = marker.shape === "well";
  ctx.beginPath();
  ctx.arc(x, y, r, 0, 2 * Math.PI);
  ctx.fillStyle = palette.card;
  ctx.fill();
  ctx.setLineDash(isHealthy ? [] : [4, 4]);
  ctx.strokeStyle = isSelected ? palette.accent : isHealthy ? palette.coast : palette.shapes[marker.shape];
  ctx.lineWidth = isSelected ? 2 : 1.3;
  ctx.stroke();
  ctx.setLineDash([]);
  const limit = Math.floor((r / REPLICA / 1.9) ** 2);
  const failingFirst = [...marker.replicas].sort(
    (a, b) => Number(failing.includes(b)) - Number(failing.includes(a)),
  );
  failingFirst.slice(0, limit).forEach((workload, i) => {
    const angle = i * Math.PI * (3 - Math.sqrt(5));
    const distance = marker.replicas.length === 1 ? 0 : REPLICA * 1.75 * Math.sqrt(i + 0.6);
    ctx.beginPath();
    ctx.arc(x + distance * Math.cos(angle), y + distance * Math.sin(angle), REPLICA, 0, 2 * Math.PI);
    const colour = workload === selected.workload ? palette.accent : palette.shapes.well;
    ctx.fillStyle = failing.includes(workload) ? palette.shapes.error : colour;
    ctx.globalAlpha = selected.workload && workload !== selected.workload ? 0.3 : 1;
    ctx.fill();
  });
  ctx.globalAlpha = 1;
  if (!isHealthy) drawIcon(ctx, marker.shape, x, y, palette);
  ctx.font = FONT;
  const width = ctx.measureText(marker.name).width;
  drawLabel(
    ctx,
    marker.name,
    x - width / 2,
    y + r + 13,
    isHealthy ? palette.text : palette.shapes[marker.shape],
    palette,
  );
}

/** Draws the gateway links from the local zone to each reachable zone. */
function joinZones(ctx: Context2D, { zones }: Layout, scene: Scene, palette: Palette): void {
  const own = zones.get(scene.markers.find(({ isLocal }) => isLocal)?.zone ?? "");
  for (const { name, isLost } of scene.zones) {
    const other = zones.get(name);
    if (!own || !other || isLost) continue;
    ctx.beginPath();
    ctx.moveTo(own.x, own.y);
    ctx.lineTo(other.x, other.y);
    ctx.strokeStyle = palette.coast;
    ctx.lineWidth = 4;
    ctx.stroke();
  }
}

function drawZones(ctx: Context2D, { zones, nodes }: Layout, scene: Scene, palette: Palette): void {
  for (const [name, { x, y, r }] of zones) {
    const other = scene.zones.find((zone) => zone.name === name);
    ctx.beginPath();
    ctx.arc(x, y, r, 0, 2 * Math.PI);
    ctx.fillStyle = palette.sea;
    ctx.fill();
    ctx.setLineDash(other?.isLost ? [4, 4] : []);
    ctx.strokeStyle = other?.isLost ? palette.shapes.error : palette.coast;
    ctx.lineWidth = 1;
    ctx.stroke();
    title(ctx, name, x, y - r, palette);
    if (!other) continue;
    ctx.fillStyle = other.isLost ? palette.shapes.error : palette.quiet;
    for (const id of placeholderIds(name, other.members)) {
      const at = nodes.get(id);
      if (!at) continue;
      ctx.beginPath();
      ctx.arc(at.x, at.y, 4, 0, 2 * Math.PI);
      ctx.fill();
    }
  }
}

/** Returns placeholder ids for a remote zone of which only the member count is available. */
function placeholderIds(zone: string, members: number): string[] {
  return Array.from({ length: Math.min(members, 100) }, (_, i) => `${zone} ${i}`);
}

function title(ctx: Context2D, text: string, x: number, y: number, palette: Palette): void {
  ctx.font = FONT;
  ctx.textAlign = "center";
  ctx.textBaseline = "middle";
  const width = ctx.measureText(text).width;
  ctx.fillStyle = palette.page;
  ctx.fillRect(x - width / 2 - 6, y - 8, width + 12, 16);
  ctx.fillStyle = palette.quiet;
  ctx.fillText(text, x, y);
  ctx.textAlign = "left";
}
