// Draws the Earth: a globe if the mesh has satellites, and otherwise a flat map.

import {
  type GeoPermissibleObjects,
  type GeoProjection,
  geoCircle,
  geoGraticule,
  geoMercator,
  geoOrthographic,
  geoPath,
} from "d3-geo";
import { EARTH_KM, groundPoint, type LonLat, type Position, ringAt, sunAt } from "../sky";
import { type DrawnNode, drawMarkers, type Palette, setLinkStyle } from "./paint";
import type { MeshSelection, Scene } from "./scene";

/** Land and borders. */
export interface World {
  land: GeoPermissibleObjects;
  borders: GeoPermissibleObjects;
}

/** The globe's centre and zoom factor. */
export interface View {
  centre: LonLat;
  zoom: number;
}

const DEGREES = 180 / Math.PI;
const GRATICULE = geoGraticule().step([20, 20])();
/**
 * The sun's angles below the horizon at sunset and at the end of civil, nautical and astronomical twilight.
 */
const DUSK = [0, 6, 12, 18];
/** Minimum extent of the map, in degrees. */
const EXTENT_MIN = 12;

/** Redraw interval for the night shading: the sun moves one degree in this time. */
const SUN_MS = 240_000;
/** Speed of the dash animation on a contact line. */
const FLOW_MS_PER_PX = 40;

type Context2D = CanvasRenderingContext2D;

/**
 * A cached rendering of the Earth. Coastlines are slow to draw and change less often than satellites move.
 */
export class Backdrop {
  private readonly canvas = document.createElement("canvas");
  private key = "";

  draw(
    ctx: Context2D,
    projection: GeoProjection,
    at: number,
    world: World | undefined,
    palette: Palette,
  ): void {
    const { width, height } = ctx.canvas;
    const view = [projection.rotate(), projection.scale(), projection.translate()];
    const key = [width, height, view, Math.round(at / SUN_MS), world !== undefined, palette.page].join();
    const own = this.canvas.getContext("2d");
    if (key !== this.key && own) {
      this.key = key;
      [this.canvas.width, this.canvas.height] = [width, height];
      own.setTransform(ctx.getTransform());
      drawEarth(own, projection, at, world, palette);
    }
    ctx.save();
    ctx.resetTransform();
    ctx.drawImage(this.canvas, 0, 0);
    ctx.restore();
  }
}

/** Draws the globe, and returns the canvas positions of the visible nodes. */
export function globe(
  ctx: Context2D,
  backdrop: Backdrop,
  [width, height]: [number, number],
  view: View,
  scene: Scene,
  world: World | undefined,
  selected: MeshSelection,
  palette: Palette,
): DrawnNode[] {
  const highest = Math.max(
    EARTH_KM,
    ...scene.orbits.map((orbit) => Math.hypot(...(orbit.points[0] ?? [0, 0, 0]))),
  );
  // Fit low orbits completely; high orbits are cropped.
  const margin = Math.min(highest / EARTH_KM, 1.35);
  const r = (Math.min(width, height) / 2 - 14) / margin;
  const radius = r * view.zoom;
  const middle: [number, number] = [width / 2, height / 2];
  const project = projector(view.centre, middle, radius);
  const projection = geoOrthographic()
    .scale(radius)
    .translate(middle)
    .rotate([-view.centre[0], -view.centre[1]])
    .clipAngle(90);

  const rings = scene.orbits.map((orbit) => ({
    id: orbit.node,
    points: ringAt(orbit, scene.at).map(project),
  }));
  for (const ring of rings) drawOrbit(ctx, ring.points, false, selected.nodes.includes(ring.id), palette);
  backdrop.draw(ctx, projection, scene.at, world, palette);
  drawOutline(ctx, middle, radius, palette);
  drawLinks(ctx, projection, scene, palette);
  for (const ring of rings) drawOrbit(ctx, ring.points, true, selected.nodes.includes(ring.id), palette);
  const positions = new Map(
    scene.markers.flatMap((marker) => (marker.position ? [[marker.id, project(marker.position)]] : [])),
  );
  for (const { satellite, station } of scene.contacts) {
    contact(ctx, positions.get(satellite), positions.get(station), scene, palette);
  }
  const drawn: DrawnNode[] = [];
  for (const marker of scene.markers) {
    const position = positions.get(marker.id);
    if (position && !position.isHidden) drawn.push({ marker, x: position.x, y: position.y });
  }
  drawMarkers(ctx, drawn, selected, palette);
  return drawn;
}

/** Draws a map cropped to the nodes, and returns their canvas positions. */
export function map(
  ctx: Context2D,
  [width, height]: [number, number],
  scene: Scene,
  world: World | undefined,
  selected: MeshSelection,
  palette: Palette,
): DrawnNode[] {
  const positions = scene.markers.flatMap((marker) =>
    marker.position ? [{ marker, at: groundPoint(marker.position) }] : [],
  );
  const [lon, lat] = [positions.map(({ at }) => at[0]), positions.map(({ at }) => at[1])];
  const extent = (all: number[]): [number, number] => {
    const [low, high] = [Math.min(...all), Math.max(...all)];
    const more = Math.max(0, EXTENT_MIN - (high - low)) / 2;
    return [low - more, high + more];
  };
  const [[west, east], [south, north]] = [extent(lon), extent(lat)];
  const corners: GeoPermissibleObjects = {
    type: "MultiPoint",
    coordinates: [
      [west, south],
      [east, north],
    ],
  };
  const margin = Math.min(width, height) * 0.14;
  const projection = geoMercator()
    .fitExtent(
      [
        [margin, margin],
        [width - margin, height - margin],
      ],
      corners,
    )
    .clipExtent([
      [0, 0],
      [width, height],
    ]);
  drawEarth(ctx, projection, scene.at, world, palette);
  drawLinks(ctx, projection, scene, palette);
  const drawn = positions.flatMap(({ marker, at }) => {
    const point = projection(at);
    return point ? [{ marker, x: point[0], y: point[1] }] : [];
  });
  drawMarkers(ctx, drawn, selected, palette);
  return drawn;
}

function drawEarth(
  ctx: Context2D,
  projection: GeoProjection,
  at: number,
  world: World | undefined,
  palette: Palette,
): void {
  const path = geoPath(projection, ctx);
  const fill = (geometry: GeoPermissibleObjects, colour: string, alpha = 1) => {
    ctx.beginPath();
    path(geometry);
    ctx.globalAlpha = alpha;
    ctx.fillStyle = colour;
    ctx.fill();
  };
  const stroke = (geometry: GeoPermissibleObjects, colour: string, lineWidth: number) => {
    ctx.beginPath();
    path(geometry);
    ctx.globalAlpha = 1;
    ctx.setLineDash([]);
    ctx.strokeStyle = colour;
    ctx.lineWidth = lineWidth;
    ctx.stroke();
  };
  fill({ type: "Sphere" }, palette.sea);
  stroke(GRATICULE, palette.faint, 0.5);
  if (world) {
    fill(world.land, palette.land);
    stroke(world.borders, palette.sea, 0.7);
    stroke(world.land, palette.coast, 0.7);
  }
  const [longitude, latitude] = sunAt(at);
  for (const below of DUSK) {
    const night = geoCircle()
      .center([longitude + 180, -latitude])
      .radius(90 - below)
      .precision(2);
    fill(night(), palette.night, palette.dusk);
  }
  ctx.globalAlpha = 1;
}

/** Draws the globe's outline. */
function drawOutline(ctx: Context2D, [x, y]: [number, number], radius: number, palette: Palette): void {
  ctx.beginPath();
  ctx.arc(x, y, radius, 0, 2 * Math.PI);
  ctx.strokeStyle = palette.coast;
  ctx.lineWidth = 1;
  ctx.stroke();
}

function drawLinks(ctx: Context2D, projection: GeoProjection, scene: Scene, palette: Palette): void {
  const path = geoPath(projection, ctx);
  const positions = new Map(
    scene.markers.flatMap((marker) => (marker.position ? [[marker.id, groundPoint(marker.position)]] : [])),
  );
  for (const { from, to, quality } of scene.links) {
    const ends = [positions.get(from), positions.get(to)];
    if (!ends[0] || !ends[1]) continue;
    ctx.beginPath();
    path({ type: "LineString", coordinates: ends as LonLat[] });
    setLinkStyle(ctx, quality, palette);
    ctx.stroke();
  }
  ctx.globalAlpha = 1;
}

interface ProjectedPoint {
  x: number;
  y: number;
  /** Whether the Earth hides the point. */
  isHidden: boolean;
  /** Whether the point is on the far side, where it may still be visible beyond the outline. */
  isBehind: boolean;
}

/** Returns an orthographic projection that supports altitude, which d3's projections do not. */
function projector(
  [lon, lat]: LonLat,
  [cx, cy]: [number, number],
  radius: number,
): (position: Position) => ProjectedPoint {
  const [sinLon, cosLon] = [Math.sin(lon / DEGREES), Math.cos(lon / DEGREES)];
  const [sinLat, cosLat] = [Math.sin(lat / DEGREES), Math.cos(lat / DEGREES)];
  return ([x, y, z]) => {
    const towards = x * cosLon + y * sinLon;
    const right = (y * cosLon - x * sinLon) / EARTH_KM;
    const up = (cosLat * z - sinLat * towards) / EARTH_KM;
    const isBehind = sinLat * z + cosLat * towards < 0;
    return {
      x: cx + radius * right,
      y: cy - radius * up,
      isBehind,
      isHidden: isBehind && Math.hypot(right, up) < 1,
    };
  };
}

/** Draws the near or the far half of an orbit. */
function drawOrbit(
  ctx: Context2D,
  points: ProjectedPoint[],
  isNear: boolean,
  isSelected: boolean,
  palette: Palette,
): void {
  ctx.beginPath();
  points.forEach((point, i) => {
    const before = points[i - 1];
    if (!before || before.isBehind === isNear) return;
    ctx.moveTo(before.x, before.y);
    ctx.lineTo(point.x, point.y);
  });
  ctx.setLineDash([]);
  ctx.strokeStyle = palette.accent;
  ctx.lineWidth = isSelected ? 1.8 : 1;
  ctx.globalAlpha = (isNear ? 0.55 : 0.2) * (isSelected ? 1.6 : 1);
  ctx.stroke();
  ctx.globalAlpha = 1;
}

function contact(
  ctx: Context2D,
  satellite: ProjectedPoint | undefined,
  station: ProjectedPoint | undefined,
  { at, speed }: Scene,
  palette: Palette,
): void {
  if (!satellite || !station || station.isHidden || satellite.isHidden) return;
  ctx.beginPath();
  ctx.moveTo(satellite.x, satellite.y);
  ctx.lineTo(station.x, station.y);
  // In simulated time, animate the dashes to show the downlink.
  ctx.setLineDash(speed ? [7, 4] : []);
  ctx.lineDashOffset = speed ? -(at / speed / FLOW_MS_PER_PX) % 11 : 0;
  ctx.strokeStyle = palette.contact;
  ctx.lineWidth = 2.2;
  ctx.stroke();
}
