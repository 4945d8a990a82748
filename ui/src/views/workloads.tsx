// The table of workloads, with their traffic now and over the last hour.

import { useState } from "preact/hooks";
import { formatLatency, formatNumber, formatPercent } from "../format";
import type { MeshState } from "../mesh-state";
import type { Problem } from "../problems";
import { StatusIcon } from "../shape";
import { ERROR_AXIS_MIN } from "../traffic/plot";
import { type Order, type Row, workloadRows } from "../traffic/rows";
import { errorRatio, type Traffic } from "../traffic/state";
import { Sparkline } from "./chart";
import { Command } from "./command";
import { useLimit } from "./limit";

const SHOWN_MAX = 20;

export function Workloads({
  mesh,
  traffic,
  problems,
}: {
  mesh: MeshState;
  traffic: Traffic;
  problems: Problem[];
}) {
  const [order, setOrder] = useState<Order>("requests");
  const [filter, setFilter] = useState("");
  const all = workloadRows(mesh, traffic, problems, order);
  const matching = all.filter(({ workload }) => workload.name.includes(filter.trim().toLowerCase()));
  const [shown, more] = useLimit(matching, SHOWN_MAX);
  const heading = (column: Order, label: string) => (
    <button
      type="button"
      title={`Sort by ${column}`}
      aria-pressed={order === column}
      onClick={() => setOrder(column)}
    >
      {label}
    </button>
  );
  if (all.length === 0) {
    return (
      <p class="empty">
        To deploy a manifest: <Command text="orbweave deploy -f examples/hello.yaml --wait" />
      </p>
    );
  }
  return (
    <section class="workloads">
      <h2>
        <span>
          Workloads <small>now and last hour</small>
        </span>
        {(all.length > SHOWN_MAX || filter) && (
          <input
            type="search"
            placeholder="Filter"
            aria-label="Filter workloads by name"
            value={filter}
            onInput={(event) => setFilter(event.currentTarget.value)}
          />
        )}
      </h2>
      <div class="headings">
        {heading("name", "Name")}
        <span class="amount">Replicas</span>
        {heading("requests", "Requests/s")}
        {heading("errors", "Errors")}
        {heading("latency", "Latency p99")}
      </div>
      <ul class="rows">
        {shown.map((row) => (
          <Workload key={row.workload.name} row={row} isStopped={mesh.stopped.has(row.workload.name)} />
        ))}
      </ul>
      {matching.length === 0 && <p class="empty">No workload matches the filter.</p>}
      {more}
    </section>
  );
}

function Workload({ row: { workload, shape, load, hour }, isStopped }: { row: Row; isStopped: boolean }) {
  const { name, running, replicas } = workload;
  const errors = load && errorRatio(load);
  return (
    <li>
      <a href={`#/workloads/${name}`} data-workload={name} data-health={shape}>
        <b>
          <StatusIcon shape={shape} label={shape === "error" ? "failing" : undefined} /> {name}
        </b>
        <span class="amount">{isStopped ? "stopped" : `${running} of ${replicas}`}</span>
        <span class="metric" title="Requests per second">
          <span>{formatNumber(load?.requestsPerSecond)}</span>
          <Sparkline values={hour?.requests ? hour.requestsPerSecond : []} kind="requests" />
        </span>
        <span class="metric" title="Errors">
          <span class={errors ? "bad" : "state"}>{formatPercent(errors)}</span>
          <Sparkline
            values={hour?.errorRatio ?? []}
            kind={hour?.failures ? "errors" : "faint"}
            axisMin={ERROR_AXIS_MIN}
          />
        </span>
        <span class="metric" title="Latency p99">
          <span>{formatLatency(load?.p99Ms)}</span>
          <Sparkline values={hour?.p99Ms ?? []} kind="latency" />
        </span>
      </a>
    </li>
  );
}
