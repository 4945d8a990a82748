// The traffic of all workloads, combined from the polls with and without history.

import type { Polled } from "../poller";
import { type Hour, hourOf } from "./hour";
import type { Activity, Load, WorkloadActivity } from "./types";

const IDLE: Load = {
  requestsPerSecond: 0,
  failuresPerSecond: 0,
  p50Ms: null,
  p99Ms: null,
  cpuCores: 0,
  memoryBytes: 0,
};

export class Traffic {
  /** The latest report. It is unset after a failed poll, so that old numbers never look current. */
  readonly now: Activity | undefined;
  readonly error: string | undefined;
  readonly historyError: string | undefined;
  /** The nodes and zones that are missing from the current numbers or from the history. */
  readonly missing: string[];
  readonly workloads: Map<string, WorkloadActivity>;
  private readonly history: Activity | undefined;

  constructor(current: Polled<Activity>, history: Polled<Activity>) {
    this.error = current.error;
    this.historyError = history.error;
    this.now = current.error ? undefined : current.value;
    this.history = history.error ? undefined : history.value;
    this.missing = [...new Set([...(this.now?.missing ?? []), ...(this.history?.missing ?? [])])];
    this.workloads = new Map(this.now?.workloads.map((workload) => [workload.name, workload]));
  }

  /** Returns a workload's current load, if there is a report. A report omits idle workloads. */
  load(name: string): Load | undefined {
    return this.now && (this.workloads.get(name) ?? IDLE);
  }

  /** Returns a workload's last hour, if the history is available. */
  hour(name: string): Hour | undefined {
    const { history } = this;
    return (
      history &&
      hourOf(history.workloads.find((workload) => workload.name === name)?.history ?? [], history.atMs)
    );
  }
}

/** Returns the share of requests that fail, from 0 to 1, or null without requests. */
export function errorRatio(load: Pick<Load, "requestsPerSecond" | "failuresPerSecond">): number | null {
  return load.requestsPerSecond > 0 ? load.failuresPerSecond / load.requestsPerSecond : null;
}
