// The rows of the workload table: health, load and order.

import { compareNames } from "../format";
import type { MeshState } from "../mesh-state";
import type { Problem } from "../problems";
import type { Shape } from "../shape";
import type { WorkloadView } from "../types";
import type { Hour } from "./hour";
import { errorRatio, type Traffic } from "./state";
import type { Load } from "./types";

export interface Row {
  workload: WorkloadView;
  shape: Shape;
  load: Load | undefined;
  hour: Hour | undefined;
}

/** The error ratio from which a workload is listed before the healthy ones. */
const NOTABLE_ERROR_RATIO = 0.05;

/** Sort keys, largest first. The hour's requests change slowly, so the default order is steady. */
const KEYS = {
  name: () => 0,
  requests: ({ hour }: Row) => hour?.requests ?? 0,
  errors: ({ load }: Row) => (load && errorRatio(load)) ?? -1,
  latency: ({ load }: Row) => load?.p99Ms ?? -1,
};

export type Order = keyof typeof KEYS;

/** Returns a row for each workload. Workloads with problems come first in every order. */
export function workloadRows(mesh: MeshState, traffic: Traffic, problems: Problem[], order: Order): Row[] {
  const key: (row: Row) => number = KEYS[order];
  return [...mesh.workloads.values()]
    .filter(({ deleted }) => !deleted)
    .map((workload) => {
      const load = traffic.load(workload.name);
      return { workload, shape: shapeOf(workload, load, problems), load, hour: traffic.hour(workload.name) };
    })
    .sort(
      (a, b) =>
        severity(b) - severity(a) || key(b) - key(a) || compareNames(a.workload.name, b.workload.name),
    );
}

function severity(row: Row): number {
  if (row.shape === "error") return 2;
  return Number(row.shape === "warning" || KEYS.errors(row) >= NOTABLE_ERROR_RATIO);
}

function shapeOf(
  { name, running, replicas }: WorkloadView,
  load: Load | undefined,
  problems: Problem[],
): Shape {
  const worst = problems.find(({ workload }) => workload === name);
  if (worst) return worst.tone;
  if (running < replicas) return "busy";
  // Without a report, running replicas are no evidence that the workload is serving.
  return load && running > 0 ? "well" : "away";
}
