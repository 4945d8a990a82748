// Controls the canvas: frame scheduling, and pointer and keyboard input.

import { groundPoint, type LonLat } from "../sky";
import { Backdrop, globe, map, type View, type World } from "./globe";
import { graph } from "./graph";
import { type DrawnNode, type Palette, readPalette, ripple } from "./paint";
import type { MeshSelection, Scene } from "./scene";

/** Frame intervals during animation and when idle. */
const FRAME_MS = 33;
const IDLE_FRAME_MS = 1_000;
/** Maximum movement of a satellite between frames. */
const STEP_PX = 1;
/** Duration of an automatic rotation, and the angle of the initial one. */
const TURN_MS = 1_800;
const ENTRANCE_DEGREES = 75;
const RIPPLE_MS = 1_600;
/** Maximum distance from a node at which a click selects it. */
const HIT_RADIUS_PX = 24;
const ZOOM_MAX = 6;

export class CanvasController {
  private scene: Scene | undefined;
  private selected: MeshSelection = { nodes: [], workload: undefined };
  private readonly backdrop = new Backdrop();
  private world: World | undefined;
  private view: View = { centre: [10, 25], zoom: 1 };
  private isAimed = false;
  /** Angle and start time of the current automatic rotation. */
  private rotation: LonLat = [0, 0];
  private turnedAt = Number.NEGATIVE_INFINITY;
  /** Whether the user has rotated the globe, which disables automatic rotation. */
  private isUserRotated = false;
  private focusedNode: string | undefined;
  private drawn: DrawnNode[] = [];
  private ripples: { id: string; at: number }[] = [];
  private palette: Palette;
  private last = 0;
  private timer: number | undefined;
  private readonly reducedMotion = matchMedia("(prefers-reduced-motion: reduce)");
  private readonly observer = new ResizeObserver(() => this.draw());
  private readonly controller = new AbortController();

  /** Calls `sceneNow` for each frame, and `choose` when a node is clicked. */
  constructor(
    private readonly canvas: HTMLCanvasElement,
    private readonly sceneNow: () => Scene,
    private readonly choose: (id: string) => void,
  ) {
    this.palette = readPalette(canvas);
    this.observer.observe(canvas);
    const { signal } = this.controller;
    matchMedia("(prefers-color-scheme: dark)").addEventListener(
      "change",
      () => {
        this.palette = readPalette(canvas);
        this.draw();
      },
      { signal },
    );
    canvas.addEventListener("pointerdown", (event) => this.drag(event), { signal });
    canvas.addEventListener("pointermove", (event) => this.hover(event), { signal });
    canvas.addEventListener("keydown", (event) => this.key(event), { signal });
    canvas.addEventListener("wheel", (event) => this.wheel(event), { signal, passive: false });
    this.tick();
  }

  end(): void {
    this.observer.disconnect();
    this.controller.abort();
    clearTimeout(this.timer);
  }

  setWorld(world: World): void {
    this.world = world;
    this.draw();
  }

  setSelection(selected: MeshSelection): void {
    this.selected = selected;
    this.draw();
  }

  /** Starts a ripple animation at a node. */
  showActivity(id: string): void {
    if (!this.reducedMotion.matches) this.ripples.push({ id, at: performance.now() });
  }

  /** Rotates the globe to a node, or back to the ground stations. */
  focusNode(id: string | undefined): void {
    this.focusedNode = id;
    this.isAimed = this.isUserRotated;
  }

  private tick(): void {
    this.timer = window.setTimeout(() => {
      // Browsers deliver no animation frames to a hidden page, so drawing pauses.
      requestAnimationFrame(() => {
        if (this.controller.signal.aborted) return;
        this.draw();
        this.tick();
      });
    }, this.frameDelay());
  }

  /** Returns the longest frame delay that still looks smooth. */
  private frameDelay(): number {
    if (this.reducedMotion.matches) return IDLE_FRAME_MS;
    if (this.ripples.length > 0 || this.rotationRemaining() > 0) return FRAME_MS;
    const { orbits = [], speed = 1 } = this.scene ?? {};
    const turn = Math.min(...orbits.map(({ periodMs }) => periodMs)) / speed;
    const step = (STEP_PX * turn) / (Math.PI * this.canvas.clientHeight * this.view.zoom);
    return Math.max(FRAME_MS, Math.min(step, IDLE_FRAME_MS));
  }

  /** Returns the remaining fraction of the current rotation. */
  private rotationRemaining(): number {
    const done = (performance.now() - this.turnedAt) / TURN_MS;
    return this.reducedMotion.matches ? 0 : Math.max(0, 1 - done) ** 3;
  }

  /** Returns the globe's current centre. */
  private centre(): LonLat {
    const { view, rotation } = this;
    const left = this.rotationRemaining();
    return [view.centre[0] - rotation[0] * left, view.centre[1] - rotation[1] * left];
  }

  private draw(): void {
    const { canvas } = this;
    const ctx = canvas.getContext("2d");
    const [width, height] = [canvas.clientWidth, canvas.clientHeight];
    if (!ctx || width === 0 || height === 0) return;
    const scale = Math.min(devicePixelRatio, 2);
    if (canvas.width !== Math.round(width * scale) || canvas.height !== Math.round(height * scale)) {
      canvas.width = Math.round(width * scale);
      canvas.height = Math.round(height * scale);
    }
    const scene = this.sceneNow();
    this.scene = scene;
    if (scene.mode === "globe" && !this.isAimed) this.aim(scene);
    ctx.setTransform(scale, 0, 0, scale, 0, 0);
    ctx.clearRect(0, 0, width, height);
    const size: [number, number] = [width, height];
    const { world, selected, palette } = this;
    const view = { ...this.view, centre: this.centre() };
    if (scene.mode === "globe")
      this.drawn = globe(ctx, this.backdrop, size, view, scene, world, selected, palette);
    else if (scene.mode === "map") this.drawn = map(ctx, size, scene, world, selected, palette);
    else this.drawn = graph(ctx, size, scene, selected, palette);
    this.last = performance.now();
    this.ripples = this.ripples.filter(({ at }) => this.last - at < RIPPLE_MS);
    for (const { id, at } of this.ripples) {
      const position = this.drawn.find(({ marker }) => marker.id === id);
      if (position) ripple(ctx, position.x, position.y, (this.last - at) / RIPPLE_MS, palette);
    }
  }

  /** Starts rotating the globe to its target, once the target's position is available. */
  private aim(scene: Scene): void {
    const placed = scene.markers.filter((marker) => marker.position);
    const stations = placed.filter(({ isSatellite }) => !isSatellite);
    const among = this.focusedNode
      ? placed.filter(({ id }) => id === this.focusedNode)
      : stations.length > 0
        ? stations
        : placed;
    if (among.length === 0) return;
    const sum = (k: 0 | 1 | 2) => among.reduce((total, { position }) => total + (position?.[k] ?? 0), 0);
    const [longitude, latitude] = groundPoint([sum(0), sum(1), sum(2)]);
    const centre: LonLat = [longitude, Math.max(-35, Math.min(35, latitude))];
    const [fromLongitude, fromLatitude] = this.centre();
    const isFirst = this.turnedAt === Number.NEGATIVE_INFINITY;
    this.rotation = isFirst
      ? [ENTRANCE_DEGREES, 0]
      : [((longitude - fromLongitude + 540) % 360) - 180, centre[1] - fromLatitude];
    this.view = { ...this.view, centre };
    this.isAimed = true;
    this.turnedAt = performance.now();
  }

  private turn(dx: number, dy: number): void {
    const [longitude, latitude] = this.view.centre;
    const centre: LonLat = [longitude + dx, Math.max(-80, Math.min(80, latitude + dy))];
    this.view = { ...this.view, centre };
    this.isUserRotated = true;
    this.draw();
  }

  private zoom(by: number): void {
    this.view = { ...this.view, zoom: Math.max(1, Math.min(ZOOM_MAX, this.view.zoom * by)) };
    this.draw();
  }

  private hit(event: PointerEvent): DrawnNode | undefined {
    const distance = ({ x, y }: DrawnNode) => Math.hypot(x - event.offsetX, y - event.offsetY);
    const nearest = [...this.drawn].sort((a, b) => distance(a) - distance(b))[0];
    return nearest && distance(nearest) < HIT_RADIUS_PX ? nearest : undefined;
  }

  private hover(event: PointerEvent): void {
    const hit = this.hit(event);
    const grabs = this.scene?.mode === "globe" ? "grab" : "default";
    this.canvas.style.cursor = hit ? "pointer" : grabs;
    this.canvas.title = hit?.marker.name ?? "";
  }

  private drag(begin: PointerEvent): void {
    const { canvas } = this;
    const hit = this.hit(begin);
    let [x, y, moved] = [begin.clientX, begin.clientY, 0];
    const controller = new AbortController();
    canvas.setPointerCapture(begin.pointerId);
    const move = (event: PointerEvent) => {
      const degrees = 90 / (Math.min(canvas.clientWidth, canvas.clientHeight) / 2) / this.view.zoom;
      moved += Math.abs(event.clientX - x) + Math.abs(event.clientY - y);
      if (this.scene?.mode === "globe" && moved > 4) {
        this.turn((x - event.clientX) * degrees, (event.clientY - y) * degrees);
      }
      [x, y] = [event.clientX, event.clientY];
    };
    const end = () => {
      controller.abort();
      if (hit && moved <= 4) this.choose(hit.marker.id);
    };
    canvas.addEventListener("pointermove", move, { signal: controller.signal });
    canvas.addEventListener("pointerup", end, { signal: controller.signal });
    // A touch that scrolls the page cancels the drag.
    canvas.addEventListener("pointercancel", () => controller.abort(), { signal: controller.signal });
  }

  private wheel(event: WheelEvent): void {
    // Without Ctrl, the wheel scrolls the page.
    if (!event.ctrlKey || this.scene?.mode !== "globe") return;
    event.preventDefault();
    this.zoom(Math.exp(-event.deltaY / 300));
  }

  private key(event: KeyboardEvent): void {
    const turns: Record<string, [number, number]> = {
      ArrowLeft: [-10, 0],
      ArrowRight: [10, 0],
      ArrowUp: [0, 10],
      ArrowDown: [0, -10],
    };
    const turn = turns[event.key];
    if (this.scene?.mode !== "globe" || event.ctrlKey || event.metaKey || event.altKey) return;
    if (turn) this.turn(...turn);
    else if (event.key === "+" || event.key === "=") this.zoom(1.25);
    else if (event.key === "-") this.zoom(0.8);
    else return;
    event.preventDefault();
  }
}
