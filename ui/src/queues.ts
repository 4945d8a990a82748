// Combines the mesh-wide counts of waiting messages with the details of this node's queues.

import { formatDuration } from "./format";
import type { WorkloadActivity } from "./traffic/types";
import type { QueueView } from "./types";

export interface Backlog {
  /** Unset for messages without a known subscriber. */
  workload: string | undefined;
  messages: number;
  note: string;
}

/** Returns the workloads with waiting messages, the longest backlog first. */
export function backlogs(workloads: Map<string, WorkloadActivity>, queues: QueueView[]): Backlog[] {
  const names = new Set([...workloads.keys(), ...queues.map(({ workload }) => workload)]);
  const all = [...names].map((workload) => {
    const local = queues.filter((queue) => queue.workload === workload);
    const here = local.reduce((sum, { messages }) => sum + messages, 0);
    // The mesh-wide count includes this node's messages.
    const messages = Math.max(here, workloads.get(workload ?? "")?.waitingMessages ?? 0);
    return {
      workload,
      messages,
      note: here > 0 ? `${here.toLocaleString("en")} on this node, ${describe(local)}` : "",
    };
  });
  return all.filter(({ messages }) => messages > 0).sort((a, b) => b.messages - a.messages);
}

function describe(queues: QueueView[]): string {
  const oldest = `oldest ${formatDuration(Math.max(...queues.map(({ oldestMs }) => oldestMs)))}`;
  if (queues.some(({ way }) => way === "Nowhere")) return `${oldest}, no route`;
  return queues.some(({ way }) => way === "Contact") ? `${oldest}, waiting for a contact` : oldest;
}
