// Filters and groups events for display.

import type { Shape } from "./shape";
import type { MeshEvent } from "./types";

/** Status icons of the significant event kinds. Other kinds are intermediate steps. */
const EVENT_SHAPES: Record<string, Shape> = {
  "node-ready": "well",
  "node-joined": "well",
  "member-up": "well",
  "member-suspect": "busy",
  "member-down": "error",
  "workload-accepted": "busy",
  "workload-deleted": "away",
  started: "well",
  failed: "error",
  "rolled-back": "warning",
  "release-refused": "warning",
  "record-refused": "warning",
  "peer-refused": "warning",
  "request-retried": "busy",
  "self-doubt": "warning",
  "self-doubt-over": "well",
  cordon: "away",
  quota: "away",
  "zone-up": "well",
  "zone-lost": "error",
  "zone-split": "warning",
  "handed-over": "busy",
  "voters-changed": "busy",
  "copies-restored": "well",
  "provider-recovered": "well",
  "job-refused": "warning",
  "job-over": "well",
  clock: "warning",
  twin: "error",
  "disk-failed": "error",
  "disk-back": "well",
  trouble: "warning",
  "messages-wait": "busy",
  "message-expired": "warning",
  "message-dropped": "warning",
};

export interface EventEntry {
  event: MeshEvent;
  shape: Shape;
  /** Number of consecutive repetitions. */
  times: number;
}

function shapeOf({ kind, text }: MeshEvent): Shape | undefined {
  // A graceful departure is also reported as `member-down`, but is not an error.
  return kind === "member-down" && text.endsWith(" left") ? "away" : EVENT_SHAPES[kind];
}

/** Returns the latest events, newest first, with consecutive repetitions merged. */
export function recentEvents(events: MeshEvent[], showAll: boolean, limit: number): EventEntry[] {
  const entries: EventEntry[] = [];
  for (let i = events.length - 1; i >= 0 && entries.length < limit; i--) {
    const event = events[i];
    const shape = event && shapeOf(event);
    if (!event || !(shape || showAll)) continue;
    const before = entries.at(-1);
    if (before && before.event.text === event.text && before.event.node === event.node) before.times += 1;
    else entries.push({ event, shape: shape ?? "away", times: 1 });
  }
  return entries;
}
