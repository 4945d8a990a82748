// Traffic and resource use: of the whole mesh, of one workload and of one node.

import {
  compareNames,
  formatBytes,
  formatCount,
  formatLatency,
  formatNumber,
  formatPercent,
} from "../format";
import { ERROR_AXIS_MIN } from "../traffic/plot";
import { errorRatio, type Traffic } from "../traffic/state";
import type { Activity, Load } from "../traffic/types";
import { Chart } from "./chart";
import { useLimit } from "./limit";

const ROWS_MAX = 10;

export function Totals({ activity: { workloads, nodes } }: { activity: Activity }) {
  const sum = (loads: Load[], field: keyof Load) =>
    loads.reduce((total, load) => total + (load[field] ?? 0), 0);
  const requestsPerSecond = sum(workloads, "requestsPerSecond");
  const errors = errorRatio({ requestsPerSecond, failuresPerSecond: sum(workloads, "failuresPerSecond") });
  return (
    <dl class="totals">
      <div>
        <dt>Requests/s</dt>
        <dd>{formatNumber(requestsPerSecond)}</dd>
      </div>
      <div>
        <dt>Errors</dt>
        <dd class={errors ? "bad" : ""}>{formatPercent(errors)}</dd>
      </div>
      <div>
        <dt>CPU cores</dt>
        <dd>{formatNumber(sum(nodes, "cpuCores"))}</dd>
      </div>
      <div>
        <dt>Memory</dt>
        <dd>{formatBytes(sum(nodes, "memoryBytes"))}</dd>
      </div>
    </dl>
  );
}

export function WorkloadTraffic({ traffic, name }: { traffic: Traffic; name: string }) {
  const [load, hour] = [traffic.load(name), traffic.hour(name)];
  const { nodes = [], waitingMessages = 0 } = traffic.workloads.get(name) ?? {};
  return (
    <>
      {hour && (
        <div class="charts">
          <Chart
            title="Requests/s"
            startMs={hour.startMs}
            format={formatNumber}
            lines={[{ kind: "requests", values: hour.requestsPerSecond, now: load?.requestsPerSecond }]}
          />
          <Chart
            title="Errors"
            startMs={hour.startMs}
            format={formatPercent}
            axisMin={ERROR_AXIS_MIN}
            lines={[
              {
                kind: hour.failures || load?.failuresPerSecond ? "errors" : "faint",
                values: hour.errorRatio,
                now: load && errorRatio(load),
              },
            ]}
          />
          <Chart
            title="Latency"
            startMs={hour.startMs}
            format={formatLatency}
            lines={[
              { kind: "latency", label: "p99", values: hour.p99Ms, now: load?.p99Ms },
              { kind: "median", label: "p50", values: hour.p50Ms, now: load?.p50Ms },
            ]}
          />
        </div>
      )}
      <p class="note">
        {hour &&
          `Last hour: ${formatCount(hour.requests, "request")}, ${formatCount(hour.failures, "failure")}.`}
        {waitingMessages > 0 && ` ${formatCount(waitingMessages, "message is", "messages are")} waiting.`}
      </p>
      <LoadTable subject="Node" rows={nodes.map((load) => ({ ...load, href: `#/nodes/${load.node}` }))} />
    </>
  );
}

export function NodeTraffic({ traffic, id }: { traffic: Traffic; id: string }) {
  const rows = [...traffic.workloads.values()].flatMap(({ name, nodes }) =>
    nodes.filter(({ node }) => node === id).map((load) => ({ ...load, name, href: `#/workloads/${name}` })),
  );
  return <LoadTable subject="Workload" rows={rows} />;
}

function LoadTable({ subject, rows }: { subject: string; rows: (Load & { name: string; href: string })[] }) {
  const hasFailures = (load: Load) => Number(load.failuresPerSecond > 0);
  const sorted = [...rows].sort((a, b) => hasFailures(b) - hasFailures(a) || compareNames(a.name, b.name));
  const [shown, more] = useLimit(sorted, ROWS_MAX);
  if (rows.length === 0) return null;
  return (
    <>
      <table class="loads">
        <thead>
          <tr>
            {[subject, "Req/s", "Errors", "p99", "Cores", "Memory"].map((label) => (
              <th key={label}>{label}</th>
            ))}
          </tr>
        </thead>
        <tbody>
          {shown.map((row) => (
            <tr key={row.href}>
              <td>
                <a href={row.href}>{row.name}</a>
              </td>
              <td>{formatNumber(row.requestsPerSecond)}</td>
              <td class={hasFailures(row) ? "bad" : ""}>{formatPercent(errorRatio(row))}</td>
              <td>{formatLatency(row.p99Ms)}</td>
              <td>{formatNumber(row.cpuCores)}</td>
              <td>{formatBytes(row.memoryBytes)}</td>
            </tr>
          ))}
        </tbody>
      </table>
      {more}
    </>
  );
}
