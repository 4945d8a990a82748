// Drawing code shared by the globe, map and graph: colours, nodes, labels and links.

import { SHAPES, type Shape } from "../shape";
import type { MeshSelection, Quality, SceneNode } from "./scene";

/** A node on the canvas. */
export interface DrawnNode {
  marker: SceneNode;
  x: number;
  y: number;
}

export interface Palette {
  text: string;
  quiet: string;
  faint: string;
  accent: string;
  contact: string;
  page: string;
  card: string;
  sea: string;
  land: string;
  coast: string;
  night: string;
  /** Opacity of each twilight band. */
  dusk: number;
  shapes: Record<Shape, string>;
}

/** Reads the colours of the current light or dark theme. */
export function readPalette(element: Element): Palette {
  const style = getComputedStyle(element);
  const of = (name: string) => style.getPropertyValue(`--${name}`).trim();
  return {
    text: of("text"),
    quiet: of("quiet"),
    faint: of("line"),
    accent: of("accent"),
    contact: of("contact"),
    page: of("page"),
    card: of("card"),
    sea: of("sea"),
    land: of("land"),
    coast: of("coast"),
    night: of("night"),
    dusk: Number(of("dusk")),
    shapes: {
      well: of("well"),
      busy: of("busy"),
      away: of("quiet"),
      warning: of("warning"),
      error: of("error"),
    },
  };
}

const PATHS = new Map(Object.entries(SHAPES).map(([shape, path]) => [shape as Shape, new Path2D(path)]));
const DISC = new Path2D(SHAPES.well);
export const FONT = '500 12px system-ui, "Segoe UI", Roboto, sans-serif';

/** Sets the stroke style for a link. Faster links are stronger; slow and relayed links are dashed. */
export function setLinkStyle(ctx: CanvasRenderingContext2D, quality: Quality, palette: Palette): void {
  ctx.strokeStyle = palette.quiet;
  ctx.lineWidth = quality === "good" ? 1.4 : 1;
  ctx.globalAlpha = { good: 0.5, fair: 0.35, slow: 0.45, unknown: 0.2, relayed: 0.8 }[quality];
  ctx.setLineDash(quality === "slow" ? [2, 5] : quality === "relayed" ? [8, 5] : []);
}

/** Number of nodes above which ordinary, healthy nodes get no label. */
const LABELS_MAX = 40;

type Box = [left: number, top: number, right: number, bottom: number];

/** Draws nodes, and as many labels as fit, in order of priority. */
export function drawMarkers(
  ctx: CanvasRenderingContext2D,
  drawn: DrawnNode[],
  selected: MeshSelection,
  palette: Palette,
): void {
  const order = [...drawn].sort(
    (a, b) => labelPriority(b.marker, selected) - labelPriority(a.marker, selected),
  );
  for (const { marker, x, y } of [...order].reverse()) {
    ring(ctx, marker, x, y, selected.nodes.includes(marker.id), palette);
    drawIcon(ctx, marker.shape, x, y, palette);
  }
  const labelled = order.filter(
    ({ marker }) => drawn.length <= LABELS_MAX || labelPriority(marker, selected) > 0,
  );
  const occupied = labelled.map(({ x, y }): Box => [x - 6, y - 6, x + 6, y + 6]);
  ctx.font = FONT;
  for (const { marker, x, y } of labelled) {
    const width = ctx.measureText(marker.name).width;
    const free = labelPositions(x, y, width, selected.nodes.includes(marker.id) ? 17 : 11).find(
      (box) =>
        box[0] >= 0 && box[2] <= ctx.canvas.clientWidth && !occupied.some((other) => overlap(other, box)),
    );
    if (!free) continue;
    occupied.push(free);
    if (labelled.length < drawn.length) {
      // The label may lie over unlabelled nodes.
      ctx.fillStyle = palette.page;
      ctx.fillRect(free[0] - 2, free[1], width + 4, free[3] - free[1]);
    }
    const isProminent = selected.nodes.includes(marker.id) || marker.shape !== "away";
    drawLabel(
      ctx,
      marker.name,
      free[0],
      (free[1] + free[3]) / 2,
      isProminent ? palette.text : palette.quiet,
      palette,
    );
  }
}

/** Draws a label with an outline, so that it is legible on any background. */
export function drawLabel(
  ctx: CanvasRenderingContext2D,
  text: string,
  left: number,
  middle: number,
  colour: string,
  palette: Palette,
): void {
  ctx.font = FONT;
  ctx.textBaseline = "middle";
  ctx.lineJoin = "round";
  ctx.strokeStyle = palette.page;
  ctx.lineWidth = 3;
  ctx.globalAlpha = 0.7;
  ctx.strokeText(text, left, middle);
  ctx.globalAlpha = 1;
  ctx.fillStyle = colour;
  ctx.fillText(text, left, middle);
}

/** Returns candidate positions for a node's label, best first. */
function labelPositions(x: number, y: number, width: number, away: number): Box[] {
  const box = (left: number, middle: number): Box => [left, middle - 7, left + width, middle + 7];
  return [
    box(x + away, y),
    box(x - away - width, y),
    box(x - width / 2, y + 16),
    box(x - width / 2, y - 16),
    box(x + 9, y + 13),
    box(x - 9 - width, y + 13),
  ];
}

function labelPriority(marker: SceneNode, selected: MeshSelection): number {
  if (selected.nodes.includes(marker.id)) return 4;
  if (marker.shape === "error" || marker.shape === "warning") return 3;
  return marker.isLocal ? 2 : marker.isSatellite ? 1 : 0;
}

function overlap(a: Box, b: Box): boolean {
  return a[0] < b[2] && b[0] < a[2] && a[1] < b[3] && b[1] < a[3];
}

/** Draws a ring around a selected node or the local node. */
function ring(
  ctx: CanvasRenderingContext2D,
  marker: SceneNode,
  x: number,
  y: number,
  isSelected: boolean,
  palette: Palette,
): void {
  if (!isSelected && !marker.isLocal) return;
  ctx.beginPath();
  ctx.arc(x, y, isSelected ? 11 : 8.5, 0, 2 * Math.PI);
  ctx.setLineDash([]);
  ctx.strokeStyle = isSelected ? palette.accent : palette.shapes[marker.shape];
  ctx.globalAlpha = isSelected ? 1 : 0.5;
  ctx.lineWidth = isSelected ? 2 : 1;
  ctx.stroke();
  ctx.globalAlpha = 1;
}

/** Draws a status icon. */
export function drawIcon(
  ctx: CanvasRenderingContext2D,
  shape: Shape,
  x: number,
  y: number,
  palette: Palette,
): void {
  const path = PATHS.get(shape);
  if (!path) return;
  ctx.save();
  ctx.translate(x - 6, y - 6);
  // Outline in the background colour, for contrast with land, sea and lines.
  ctx.strokeStyle = palette.page;
  ctx.lineWidth = 3;
  ctx.stroke(path);
  ctx.fillStyle = palette.page;
  ctx.fill(DISC);
  ctx.fillStyle = palette.shapes[shape];
  ctx.fill(path, "evenodd");
  ctx.restore();
}

/** Draws an expanding, fading ring that marks an event. `part` runs from 0 to 1. */
export function ripple(
  ctx: CanvasRenderingContext2D,
  x: number,
  y: number,
  part: number,
  palette: Palette,
): void {
  ctx.beginPath();
  ctx.arc(x, y, 6 + 22 * part, 0, 2 * Math.PI);
  ctx.setLineDash([]);
  ctx.strokeStyle = palette.accent;
  ctx.globalAlpha = 0.8 * (1 - part);
  ctx.lineWidth = 2;
  ctx.stroke();
  ctx.globalAlpha = 1;
}
