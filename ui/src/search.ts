// Search across nodes, workloads, replicas, jobs, zones and events.

import type { MeshState } from "./mesh-state";
import type { JobView } from "./types";

export interface SearchResult {
  kind: "node" | "workload" | "replica" | "job" | "zone" | "event";
  title: string;
  text: string;
  href: string;
}

/** Returns the entries that contain all words of the query, title matches first. */
export function search(mesh: MeshState, jobs: JobView[], text: string, limit = 12): SearchResult[] {
  const words = text.toLowerCase().split(/\s+/).filter(Boolean);
  if (words.length === 0) return [];
  const scored: { result: SearchResult; score: number }[] = [];
  for (const result of allEntries(mesh, jobs)) {
    const title = result.title.toLowerCase();
    const all = `${title} ${result.text.toLowerCase()}`;
    if (!words.every((word) => all.includes(word))) continue;
    const first = words[0] ?? "";
    const titleScore = title === first ? 3 : title.startsWith(first) ? 2 : title.includes(first) ? 1 : 0;
    scored.push({ result, score: titleScore });
  }
  // The sort is stable: ties keep the order of kinds, and events stay newest first.
  return scored
    .sort((a, b) => b.score - a.score || byName(a.result, b.result))
    .slice(0, limit)
    .map(({ result }) => result);
}

/** Orders results of one kind by name. Events keep their order. */
function byName(a: SearchResult, b: SearchResult): number {
  return a.kind === b.kind && a.kind !== "event"
    ? a.title.localeCompare(b.title, "en", { numeric: true })
    : 0;
}

function* allEntries(mesh: MeshState, jobs: JobView[]): Generator<SearchResult> {
  for (const workload of mesh.workloads.values()) {
    if (workload.deleted) continue;
    const { name, version, namespace, application = "", route } = workload;
    const text = [version, namespace, application, route?.host, route?.path].filter(Boolean).join(" · ");
    yield { kind: "workload", title: name, text, href: `/workloads/${name}` };
  }
  for (const node of mesh.nodes.values()) {
    const labels = Object.entries(node.labels).map(([key, value]) => `${key}=${value}`);
    const text = [node.state.toLowerCase(), `zone ${node.zone}`, ...labels, ...node.addresses, node.id].join(
      " · ",
    );
    yield { kind: "node", title: node.name, text, href: `/nodes/${node.id}` };
  }
  for (const job of jobs) {
    yield { kind: "job", title: job.name, text: job.state, href: `/jobs/${job.name}` };
  }
  for (const zone of mesh.zones.values()) {
    yield { kind: "zone", title: zone.name, text: zone.state.toLowerCase(), href: "/" };
  }
  for (const { workload, slot, phase, nodeName } of mesh.instances.values()) {
    const text = `${phase.toLowerCase()}${nodeName ? ` on ${nodeName}` : ""}`;
    yield { kind: "replica", title: `${workload}/${slot}`, text, href: `/workloads/${workload}` };
  }
  for (const event of [...mesh.events].reverse()) {
    const text = [event.kind, event.cause, mesh.nodeName(event.node)].filter(Boolean).join(" · ");
    const href = event.workload ? `/workloads/${event.workload}` : `/nodes/${event.about ?? event.node}`;
    yield { kind: "event", title: event.text, text, href };
  }
}
