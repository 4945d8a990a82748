// Converts a workload's sparse history to series with one value per minute.

import type { Minute } from "./types";

export const MINUTES = 60;
export const MINUTE_MS = 60_000;
/** Time into the current minute before which its request rate is too noisy to draw. */
const PARTIAL_MS_MIN = 5_000;

/** Values, oldest first. Null is a gap. */
export type Series = (number | null)[];

export interface Hour {
  startMs: number;
  requests: number;
  failures: number;
  requestsPerSecond: Series;
  errorRatio: Series;
  p50Ms: Series;
  p99Ms: Series;
}

export function hourOf(history: Minute[], atMs: number): Hour {
  const partialMs = atMs % MINUTE_MS;
  const startMs = atMs - partialMs - (MINUTES - 1) * MINUTE_MS;
  const byIndex = new Map(history.map((minute) => [Math.floor((minute.atMs - startMs) / MINUTE_MS), minute]));
  const minutes = Array.from({ length: MINUTES }, (_, i) => byIndex.get(i));
  const series = (value: (minute: Minute) => number) =>
    minutes.map((minute) => (minute?.requests ? value(minute) : null));
  return {
    startMs,
    requests: minutes.reduce((sum, minute) => sum + (minute?.requests ?? 0), 0),
    failures: minutes.reduce((sum, minute) => sum + (minute?.failures ?? 0), 0),
    requestsPerSecond: minutes.map((minute, i) => {
      const lengthMs = i === MINUTES - 1 ? partialMs : MINUTE_MS;
      return lengthMs < PARTIAL_MS_MIN ? null : ((minute?.requests ?? 0) * 1_000) / lengthMs;
    }),
    errorRatio: series(({ failures, requests }) => failures / requests),
    p50Ms: series(({ p50Ms }) => p50Ms),
    p99Ms: series(({ p99Ms }) => p99Ms),
  };
}
