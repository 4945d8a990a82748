// Test fixtures: stream lines that describe a small mesh.

import { type Line, MeshState } from "../src/mesh-state";
import { Traffic } from "../src/traffic/state";
import type { Activity, WorkloadActivity } from "../src/traffic/types";
import type { InstanceView, NodeView, WorkloadView } from "../src/types";

export const NOW = 1_800_000_000_000;

export function node(name: string, more: Partial<NodeView> = {}): Line {
  const resources = { cpuMilli: 1_000, memoryBytes: 1, instances: 1 };
  const value: NodeView = {
    id: name.repeat(64).slice(0, 64),
    name,
    state: "Alive",
    self: name === "a",
    zone: "default",
    labels: {},
    addresses: [],
    capacity: resources,
    free: resources,
    generation: 1,
    service: "open",
    serviceSinceMs: 0,
    ...more,
  };
  return { kind: "node", id: value.id, value };
}

export function workload(
  name: string,
  running: number,
  replicas: number,
  more: Partial<WorkloadView> = {},
): Line {
  const value: WorkloadView = {
    name,
    namespace: "default",
    generation: 2,
    version: "1.0.0",
    replicas,
    running,
    deleted: false,
    component: "",
    createdMs: NOW - 3_600_000,
    ...more,
  };
  return { kind: "workload", id: name, value };
}

export function replica(
  of: string,
  slot: number,
  phase: InstanceView["phase"],
  on?: string,
  note = "",
): Line {
  const value: InstanceView = { workload: of, slot, nodeName: on ?? "", phase, epoch: 1, sinceMs: 0, note };
  if (on) value.node = on.repeat(64).slice(0, 64);
  return { kind: "instance", id: `${of}/${slot} ${value.node ?? ""}`, value };
}

export function zone(name: string, own: boolean, members: number): Line {
  const value = { name, own, members, state: "Alive", gateways: [], replicas: 0, running: 0 };
  return { kind: "zone", id: name, value };
}

export function serving(name: string, more: Partial<WorkloadActivity> = {}): WorkloadActivity {
  const load = {
    requestsPerSecond: 10,
    failuresPerSecond: 0,
    p50Ms: 1,
    p99Ms: 2,
    cpuCores: 0,
    memoryBytes: 0,
  };
  return { name, ...load, waitingMessages: 0, nodes: [], ...more };
}

export function failing(name: string): WorkloadActivity {
  return serving(name, { degraded: { requests: 74, failures: 70, windowSeconds: 5, error: "trap" } });
}

export function report(...workloads: WorkloadActivity[]): Activity {
  return { atMs: NOW, workloads, nodes: [], calls: [], missing: [] };
}

export function traffic(...workloads: WorkloadActivity[]): Traffic {
  const value = report(...workloads);
  return new Traffic({ value }, { value });
}

export function meshState(...lines: Line[]): MeshState {
  const made = new MeshState();
  for (const line of [zone("default", true, 1), ...lines, { at: NOW }]) made.apply(line, NOW);
  return made;
}
