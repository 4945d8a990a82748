// The response of `GET /v1/activity`, which node/api/src/activity.rs documents.

export interface Activity {
  atMs: number;
  workloads: WorkloadActivity[];
  nodes: NodeLoad[];
  calls: CallEdge[];
  missing: string[];
}

export interface Load {
  requestsPerSecond: number;
  failuresPerSecond: number;
  p50Ms: number | null;
  p99Ms: number | null;
  cpuCores: number;
  memoryBytes: number;
}

export interface WorkloadActivity extends Load {
  name: string;
  degraded?: Degraded;
  waitingMessages: number;
  nodes: NodeLoad[];
  history?: Minute[];
}

export interface NodeLoad extends Load {
  node: string;
  name: string;
}

export interface Degraded {
  requests: number;
  failures: number;
  windowSeconds: number;
  error: string;
}

export interface Minute {
  atMs: number;
  requests: number;
  failures: number;
  p50Ms: number;
  p99Ms: number;
}

export interface CallEdge {
  from: string;
  to: string;
  kind: string;
}
