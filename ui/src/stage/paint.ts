// What globe, map and graph have in common: colours of the page, nodes, their names, and ways.

import { SHAPES, type Shape } from "../shape";
import type { Chosen, Quality, Spot } from "./scene";

/** A node on the canvas. */
export interface Drawn {
  spot: Spot;
  x: number;
  y: number;
}

export interface Ink {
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
  /** How dark each step of dusk is. */
  dusk: number;
  shapes: Record<Shape, string>;
}

/** The colours of the page as it is: light or dark. */
export function inkOf(element: Element): Ink {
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

/** How a way of this quality looks: the better, the stronger; a slow one is dashed. */
export function way(pen: CanvasRenderingContext2D, quality: Quality, ink: Ink): void {
  pen.strokeStyle = ink.quiet;
  pen.lineWidth = quality === "good" ? 1.4 : 1;
  pen.globalAlpha = { good: 0.5, fair: 0.35, slow: 0.45, unknown: 0.2, relayed: 0.8 }[quality];
  pen.setLineDash(quality === "slow" ? [2, 5] : quality === "relayed" ? [8, 5] : []);
}

type Box = [left: number, top: number, right: number, bottom: number];

/** Draws nodes with the names that have room, those first that matter most. */
export function spots(pen: CanvasRenderingContext2D, drawn: Drawn[], chosen: Chosen, ink: Ink): void {
  const order = [...drawn].sort((a, b) => weight(b.spot, chosen) - weight(a.spot, chosen));
  for (const { spot, x, y } of [...order].reverse()) {
    ring(pen, spot, x, y, chosen.nodes.includes(spot.id), ink);
    mark(pen, spot.shape, x, y, ink);
  }
  const taken = drawn.map(({ x, y }): Box => [x - 6, y - 6, x + 6, y + 6]);
  pen.font = FONT;
  for (const { spot, x, y } of order) {
    const width = pen.measureText(spot.name).width;
    const free = around(x, y, width, chosen.nodes.includes(spot.id) ? 17 : 11).find(
      (box) => box[0] >= 0 && box[2] <= pen.canvas.clientWidth && !taken.some((other) => overlap(other, box)),
    );
    if (!free) continue;
    taken.push(free);
    const isLoud = chosen.nodes.includes(spot.id) || spot.shape !== "away";
    name(pen, spot.name, free[0], (free[1] + free[3]) / 2, isLoud ? ink.text : ink.quiet, ink);
  }
}

/** A name that can be read on whatever is behind it. */
export function name(
  pen: CanvasRenderingContext2D,
  text: string,
  left: number,
  middle: number,
  colour: string,
  ink: Ink,
): void {
  pen.font = FONT;
  pen.textBaseline = "middle";
  pen.lineJoin = "round";
  pen.strokeStyle = ink.page;
  pen.lineWidth = 3;
  pen.globalAlpha = 0.7;
  pen.strokeText(text, left, middle);
  pen.globalAlpha = 1;
  pen.fillStyle = colour;
  pen.fillText(text, left, middle);
}

/** Where the name of a node may stand, the best place first. */
function around(x: number, y: number, width: number, away: number): Box[] {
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

function weight(spot: Spot, chosen: Chosen): number {
  if (chosen.nodes.includes(spot.id)) return 4;
  if (spot.shape === "error" || spot.shape === "warning") return 3;
  return spot.isThis ? 2 : spot.isSatellite ? 1 : 0;
}

function overlap(a: Box, b: Box): boolean {
  return a[0] < b[2] && b[0] < a[2] && a[1] < b[3] && b[1] < a[3];
}

/** Rings around what the page is about, and around the node that answers. */
function ring(
  pen: CanvasRenderingContext2D,
  spot: Spot,
  x: number,
  y: number,
  isChosen: boolean,
  ink: Ink,
): void {
  if (!isChosen && !spot.isThis) return;
  pen.beginPath();
  pen.arc(x, y, isChosen ? 11 : 8.5, 0, 2 * Math.PI);
  pen.setLineDash([]);
  pen.strokeStyle = isChosen ? ink.accent : ink.shapes[spot.shape];
  pen.globalAlpha = isChosen ? 1 : 0.5;
  pen.lineWidth = isChosen ? 2 : 1;
  pen.stroke();
  pen.globalAlpha = 1;
}

/** How something is. */
export function mark(pen: CanvasRenderingContext2D, shape: Shape, x: number, y: number, ink: Ink): void {
  const path = PATHS.get(shape);
  if (!path) return;
  pen.save();
  pen.translate(x - 6, y - 6);
  // The page's own colour around it, so that it stands out on land, sea and lines.
  pen.strokeStyle = ink.page;
  pen.lineWidth = 3;
  pen.stroke(path);
  pen.fillStyle = ink.page;
  pen.fill(DISC);
  pen.fillStyle = ink.shapes[shape];
  pen.fill(path, "evenodd");
  pen.restore();
}

/** A ring that grows and fades where something just happened: `part` goes from 0 to 1. */
export function ripple(pen: CanvasRenderingContext2D, x: number, y: number, part: number, ink: Ink): void {
  pen.beginPath();
  pen.arc(x, y, 6 + 22 * part, 0, 2 * Math.PI);
  pen.setLineDash([]);
  pen.strokeStyle = ink.accent;
  pen.globalAlpha = 0.8 * (1 - part);
  pen.lineWidth = 2;
  pen.stroke();
  pen.globalAlpha = 1;
}
