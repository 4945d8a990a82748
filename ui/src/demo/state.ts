// The response of `GET /demo/state`.

export interface DemoState {
  phase: string;
  headline: string;
  detail: string;
  clock: { skyMs: number; speed: number; elapsedMs: number; lengthMs: number };
  nodes: DemoNode[];
  ways: { onBoard: PipelineStats; bentPipe: PipelineStats };
  promises: GuaranteeCounts;
  latest: Photo | null;
  /** Timestamps are real time since the start. */
  log: { atMs: number; text: string }[];
  actions: Action[];
}

export interface DemoNode {
  name: string;
  tier: "cloud" | "ground" | "edge" | "satellite";
  id: string;
  state: "starting" | "up" | "dead" | "cut-off";
}

/** Statistics of one image-to-alert pipeline. Wait times are simulated time; work times are real time. */
export interface PipelineStats {
  images: number;
  alerts: number;
  waiting: number;
  waitP50Ms: number | null;
  waitP95Ms: number | null;
  workP50Ms: number | null;
  workP95Ms: number | null;
  bytes: number;
}

export interface GuaranteeCounts {
  alertsLost: number;
  unverifiedRun: number;
  healthyRestarted: number;
  forgeriesRefused: number;
  forgeriesOffered: number;
}

/** A ship's bounding box: left, top, width and height in pixels. */
export type Box = [number, number, number, number];

export interface Photo {
  id: string;
  satellite: string;
  ships: number;
  width: number;
  height: number;
  boxes: Box[];
  state: "found" | "waiting" | "arrived";
  way: string;
}

export interface Action {
  id: string;
  label: string;
  state: "ready" | "running" | "done" | "unavailable";
}
