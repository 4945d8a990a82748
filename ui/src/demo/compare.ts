// Compares the two image-to-alert pipelines as labelled bars on a common scale.

import { formatBytes, formatDuration, formatRoundTrip } from "../format";
import type { DemoState, PipelineStats } from "./state";

export interface Bar {
  pipeline: "on-board" | "bent-pipe";
  name: string;
  /** Fractions of the longest bar: the value (for durations, p50) and its upper bound (p95). */
  fraction: number;
  upper: number;
  text: string;
  more: string;
}

export interface Measure {
  title: string;
  /** The time base: simulated or real. */
  time: string;
  bars: Bar[];
}

interface Amount {
  /** Null until measured; no bar is drawn then. */
  value: number | null;
  upper?: number | null;
  text: string;
  more?: string;
}

export function measures({ onBoard, bentPipe }: DemoState["ways"], speed: number): Measure[] {
  const measure = (title: string, time: string, amountOf: (pipeline: PipelineStats) => Amount): Measure => {
    const amounts = [amountOf(onBoard), amountOf(bentPipe)];
    const longest = Math.max(1, ...amounts.map(({ value, upper }) => Math.max(value ?? 0, upper ?? 0)));
    const bar = (i: 0 | 1, pipeline: Bar["pipeline"], name: string): Bar => {
      const { value, upper, text, more = "" } = amounts[i] as Amount;
      return {
        pipeline,
        name,
        fraction: (value ?? 0) / longest,
        upper: (upper ?? value ?? 0) / longest,
        text,
        more,
      };
    };
    return {
      title,
      time,
      bars: [bar(0, "on-board", "on board"), bar(1, "bent-pipe", "whole image")],
    };
  };
  return [
    measure("Data downlinked", "", ({ bytes: sent }) => ({
      value: sent,
      text: sent > 0 ? formatBytes(sent) : "nothing yet",
    })),
    measure("Alerts delivered", "", ({ alerts, images }) => ({
      value: alerts,
      upper: images,
      text: `${alerts} of ${images}`,
    })),
    measure("Waiting for a station", `simulated time, ${speed}× speed`, ({ alerts, waitP50Ms, waitP95Ms }) =>
      times(alerts, waitP50Ms, waitP95Ms, formatDuration),
    ),
    measure("Detecting and sending", "real time, measured separately", ({ alerts, workP50Ms, workP95Ms }) =>
      times(alerts, workP50Ms, workP95Ms, (ms) => formatRoundTrip(ms * 1_000)),
    ),
  ];
}

function times(
  alerts: number,
  p50: number | null,
  upper: number | null,
  format: (ms: number) => string,
): Amount {
  if (alerts === 0 || p50 === null) return { value: null, text: "none yet" };
  return { value: p50, upper, text: format(p50), more: upper === null ? "" : `95 % within ${format(upper)}` };
}

/**
 * Returns the factor by which on-board detection reduces the bytes sent, once both pipelines have sent data
 * and it is at least 2.
 */
export function saving({ onBoard, bentPipe }: DemoState["ways"]): number | undefined {
  if (onBoard.bytes === 0 || bentPipe.bytes === 0) return undefined;
  const times = bentPipe.bytes / onBoard.bytes;
  return times < 2 ? undefined : Number(times.toPrecision(2));
}
