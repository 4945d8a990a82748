import { Fragment } from "preact";
import { compareNames, formatCount, formatDuration, formatRoundTrip } from "../format";
import type { MeshState, Received } from "../mesh-state";
import { pathSummary } from "../paths";
import { nodeShape, StatusIcon } from "../shape";
import type { NodeView, ZoneView } from "../types";
import { AddNode } from "./change";
import { Command } from "./command";
import { useLimit } from "./limit";

/** Number of nodes listed at first, divided among the zones. */
const SHOWN_MAX = 16;
/** Age from which a remote zone's data is labelled as old. Zones are polled every few seconds. */
const OLD_MS = 15_000;

export function Nodes({ mesh, clock }: { mesh: MeshState; clock: number }) {
  const zones = mesh.byZone();
  const isAlone = mesh.nodes.size === 1;
  return (
    <section>
      <h2>Nodes</h2>
      {zones.map(({ zone, nodes }) => (
        <Fragment key={zone.name}>
          {zones.length > 1 && <ZoneTitle zone={zone} mesh={mesh} clock={clock} />}
          <Rows nodes={nodes} mesh={mesh} clock={clock} />
        </Fragment>
      ))}
      {mesh.mayChange && <AddNode />}
      {isAlone && !mesh.mayChange && (
        <p class="empty">
          To add a node, create a ticket: <Command text="orbweave ticket create" />
        </p>
      )}
    </section>
  );
}

function ZoneTitle({ zone, mesh, clock }: { zone: ZoneView; mesh: MeshState; clock: number }) {
  const report = mesh.remoteZones.get(zone.name);
  const age = report ? mesh.now(clock) - report.atMs : 0;
  return (
    <h3 data-zone={zone.name} data-state={zone.state}>
      {zone.state !== "Alive" && (
        <StatusIcon shape={zone.state === "Lost" ? "error" : "warning"} label={zone.state} />
      )}{" "}
      {zone.name}
      <small>
        {zone.state !== "Alive" && ` ${zone.state.toLowerCase()}`}
        {!zone.own &&
          !report &&
          ` ${formatCount(zone.members, "node")}, ${formatCount(zone.running, "replica")}`}
        {age > OLD_MS && ` as of ${formatDuration(age)} ago`}
      </small>
    </h3>
  );
}

function Rows({ nodes, mesh, clock }: { nodes: Received<NodeView>[]; mesh: MeshState; clock: number }) {
  const running = new Map<string, number>();
  for (const { node, phase } of mesh.instances.values()) {
    if (node && phase === "Running") running.set(node, (running.get(node) ?? 0) + 1);
  }
  // List unhealthy nodes first.
  const isUnhealthy = ({ state }: NodeView) => Number(["Down", "Overdue", "Suspect"].includes(state));
  const sorted = [...nodes].sort((a, b) => isUnhealthy(b) - isUnhealthy(a) || compareNames(a.name, b.name));
  const [shown, more] = useLimit(sorted, Math.ceil(SHOWN_MAX / mesh.zones.size));
  if (nodes.length === 0) return null;
  return (
    <>
      <ul class="rows">
        {shown.map((node) => (
          <li key={node.id}>
            <a href={`#/nodes/${node.id}`} data-node={node.id} data-state={node.state}>
              <b>
                <StatusIcon shape={nodeShape(node)} /> {node.name}
              </b>
              <span class="state">{describeNode(node, mesh, clock)}</span>
              <span class="amount">{formatCount(running.get(node.id) ?? 0, "replica")}</span>
            </a>
          </li>
        ))}
      </ul>
      {more}
    </>
  );
}

/** Returns a short description of a node's state. */
export function describeNode(node: Received<NodeView>, mesh: MeshState, clock: number): string {
  const unseenMs = node.lastHeardMs === undefined ? undefined : clock - node.receivedAt + node.lastHeardMs;
  const since = unseenMs === undefined ? "" : `, not seen for ${formatDuration(unseenMs)}`;
  const service = node.service === "open" ? "" : ", accepts no new work";
  const path = mesh.paths.get(node.id);
  const via = path && !(path.kind === "none" && node.scheduled) ? `, ${pathSummary(path)}` : "";
  switch (node.state) {
    case "Alive":
      if (node.self) return `this node${service}`;
      return `alive${node.rttUs === undefined ? "" : `, ${formatRoundTrip(node.rttUs)} RTT`}${via}${service}`;
    case "Dark": {
      const until = node.darkUntilMs;
      return until
        ? `between contacts, next in ${formatDuration(until - mesh.now(clock))}`
        : "between contacts";
    }
    case "Suspect":
      return `suspected down${since}`;
    case "Overdue":
      return `overdue${since}`;
    case "Down":
      return `down${since}`;
    case "Left":
      return "left";
  }
}
