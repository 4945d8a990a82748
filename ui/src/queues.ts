// Combines the mesh-wide counts of waiting messages with the details of this node's queues.

import { formatBytes, formatDuration } from "./format";
import type { WorkloadActivity } from "./traffic/types";
import type { MessageStorage, QueueView } from "./types";

/** The thresholds of `orbweave doctor`. */
const CROWDED_PERCENT = 75;
const CROWDED_WITHIN_MS = 3_600_000;

export interface Backlog {
  /** Unset for messages without a known subscriber. */
  workload: string | undefined;
  messages: number;
  note: string;
  /** What needs an operator, or empty. */
  warning: string;
}

/** Returns the workloads with waiting messages: those with a warning first, then the longest backlog. */
export function backlogs(workloads: Map<string, WorkloadActivity>, queues: QueueView[]): Backlog[] {
  const names = new Set([...workloads.keys(), ...queues.map(({ workload }) => workload)]);
  const all = [...names].map((workload) => {
    const local = queues.filter((queue) => queue.workload === workload);
    const waiting = local.filter(({ setAside }) => !setAside);
    const here = sum(waiting.map(({ messages }) => messages));
    // The mesh-wide count includes this node's messages.
    const messages = Math.max(here, workloads.get(workload ?? "")?.waitingMessages ?? 0);
    return {
      workload,
      messages,
      note: here > 0 ? `${count(here)} on this node, ${describe(waiting)}` : "",
      warning: warn(local),
    };
  });
  return all
    .filter(({ messages, warning }) => messages > 0 || warning)
    .sort((a, b) => Number(!a.warning) - Number(!b.warning) || b.messages - a.messages);
}

export function describeStorage({ bytes, limitBytes }: MessageStorage): string {
  return `This node uses ${formatBytes(bytes)} of its ${formatBytes(limitBytes)} for messages.`;
}

/** Returns an empty text if no message was lost. */
export function describeLosses({ lost }: MessageStorage): string {
  const causes = Object.entries(lost).flatMap(([cause, n]) => (n > 0 ? [`${count(n)} ${cause}`] : []));
  return causes.length > 0 ? `Lost since this node started: ${causes.join(", ")}.` : "";
}

function describe(queues: QueueView[]): string {
  const parts = [`oldest ${formatDuration(Math.max(...queues.map(({ oldestMs }) => oldestMs)))}`];
  if (queues.some(({ way }) => way === "Nowhere")) parts.push("no route");
  else if (queues.some(({ way }) => way === "Contact")) parts.push("waiting for a contact");
  const fullInMs = Math.min(...queues.map(({ fullInMs }) => fullInMs ?? Infinity));
  if (fullInMs > 0 && fullInMs < Infinity) parts.push(`full in ${formatDuration(fullInMs)}`);
  const uncopied = sum(queues.map(({ uncopied }) => uncopied ?? 0));
  if (uncopied > 0) parts.push(`${count(uncopied)} without a second copy`);
  return parts.join(", ");
}

function warn(queues: QueueView[]): string {
  const parts = [];
  const percent = Math.max(0, ...queues.map(({ usedPercent }) => usedPercent ?? 0));
  const fillsSoon = queues.some(({ fullInMs }) => (fullInMs ?? Infinity) < CROWDED_WITHIN_MS);
  if (percent >= CROWDED_PERCENT || fillsSoon) parts.push(`queue ${percent} % full`);
  const aside = sum(queues.map(({ setAside, messages }) => (setAside ? messages : 0)));
  if (aside > 0) parts.push(`${count(aside)} set aside on this node`);
  return parts.join(", ");
}

function sum(numbers: number[]): number {
  return numbers.reduce((total, n) => total + n, 0);
}

function count(n: number): string {
  return n.toLocaleString("en");
}
