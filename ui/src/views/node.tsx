import type { ComponentChildren } from "preact";
import { formatAge, formatBytes, formatCores, formatCount, formatCountdown, shortId } from "../format";
import type { MeshState } from "../mesh-state";
import { natText, pathText } from "../paths";
import { instanceShape, nodeShape, StatusIcon } from "../shape";
import { nextPasses, openPasses } from "../sky";
import type { Resources, Sky } from "../types";
import { Command } from "./command";
import { Events } from "./events";
import { describeNode } from "./nodes";

const PATHS_SHOWN = 40;

interface Props {
  mesh: MeshState;
  sky: Sky | undefined;
  id: string;
  clock: number;
  /** The node's traffic. */
  children?: ComponentChildren;
}

export function NodePage({ mesh, sky, id, clock, children }: Props) {
  const node = mesh.nodes.get(id);
  if (!node) {
    return (
      <article>
        <a class="back" href="#/">
          Overview
        </a>
        <h2>{shortId(id)}</h2>
        <p class="empty">This node was not found.</p>
      </article>
    );
  }
  const now = mesh.now(clock);
  const instances = [...mesh.instances.values()].filter((instance) => instance.node === id);
  const events = mesh.events.filter((event) => event.node === id || event.about === id);
  const known = sky ? mesh.passes(sky).filter((pass) => pass.node === id || pass.station === id) : [];
  const passes = [...openPasses(known, now), ...nextPasses(known, now)];
  const labels = Object.entries(node.labels);
  const path = mesh.paths.get(id);
  const network = node.self ? mesh.network : undefined;
  return (
    <article data-shown-node={id}>
      <a class="back" href="#/">
        Overview
      </a>
      <h2>
        <StatusIcon shape={nodeShape(node)} label={node.state} /> {node.name}
      </h2>
      <p class="detail">{describeNode(node, mesh, clock)}</p>
      <Capacity capacity={node.capacity} free={node.free} />
      {children}
      <dl>
        <dt>Zone</dt>
        <dd>{node.zone}</dd>
        {labels.length > 0 && (
          <>
            <dt>Labels</dt>
            <dd>{labels.map(([key, value]) => `${key}=${value}`).join(", ")}</dd>
          </>
        )}
        <dt>Addresses</dt>
        <dd>{(network ?? node).addresses.join(", ")}</dd>
        {path && (
          <>
            <dt>Path</dt>
            <dd data-path={path.kind}>{pathText(path)}</dd>
          </>
        )}
        {network && (
          <>
            <dt>NAT</dt>
            <dd>{natText(network)}</dd>
            <dt>Relay</dt>
            <dd>
              {network.relayBytesPerSecond
                ? `up to ${formatBytes(network.relayBytesPerSecond)}/s for each peer`
                : "off"}
            </dd>
          </>
        )}
        <dt>Id</dt>
        <dd>
          <code>{shortId(id)}</code>
        </dd>
      </dl>
      {network && <Paths mesh={mesh} />}
      {passes[0] && (
        <>
          <h3>Passes</h3>
          <ul class="plain">
            {passes.slice(0, 5).map((pass) => (
              <li key={`${pass.node} ${pass.station} ${pass.endsMs}`}>
                {mesh.nodeName(pass.node)}
                {pass.station && ` over ${mesh.nodeName(pass.station)}`}
                {pass.beginsMs <= now
                  ? `: in contact, ${formatCountdown(pass.endsMs - now)} left`
                  : ` in ${formatCountdown(pass.beginsMs - now)}`}
              </li>
            ))}
          </ul>
        </>
      )}
      <h3>{formatCount(instances.length, "replica")}</h3>
      <ul class="rows">
        {instances.map((instance) => (
          <li key={`${instance.workload} ${instance.slot}`}>
            <a href={`#/workloads/${instance.workload}`}>
              <b>
                <StatusIcon shape={instanceShape(instance)} /> {instance.workload}/{instance.slot}
              </b>
              <span class="state">{instance.phase.toLowerCase()}</span>
            </a>
          </li>
        ))}
      </ul>
      {node.service === "open" ? (
        <p>
          To move its work away without downtime: <Command text={`orbweave drain ${node.name} --wait`} />
        </p>
      ) : (
        <p>
          It stopped accepting new work {formatAge(now - node.serviceSinceMs)}. To undo this:{" "}
          <Command text={`orbweave uncordon ${node.name}`} />
        </p>
      )}
      <h3>Events</h3>
      <Events mesh={mesh} events={events} showAll clock={clock} />
    </article>
  );
}

/** The paths of this node's links, the indirect ones first. */
function Paths({ mesh }: { mesh: MeshState }) {
  const paths = [...mesh.paths.values()].sort(
    (a, b) => Number(a.kind === "direct") - Number(b.kind === "direct") || a.name.localeCompare(b.name),
  );
  if (paths.length === 0) return null;
  return (
    <>
      <h3>Paths to peers</h3>
      <ul class="plain">
        {paths.slice(0, PATHS_SHOWN).map((path) => (
          <li key={path.peer} data-path={path.kind}>
            <a href={`#/nodes/${path.peer}`}>{path.name}</a> <span class="state">{pathText(path)}</span>
          </li>
        ))}
      </ul>
      {paths.length > PATHS_SHOWN && <p class="more">and {paths.length - PATHS_SHOWN} more</p>}
    </>
  );
}

/** A node's capacity and allocated resources. */
function Capacity({ capacity, free }: { capacity: Resources; free: Resources }) {
  const rows: [string, number, number, (amount: number) => string][] = [
    ["CPU", capacity.cpuMilli, free.cpuMilli, formatCores],
    ["Memory", capacity.memoryBytes, free.memoryBytes, formatBytes],
    ["Replicas", capacity.instances, free.instances, String],
  ];
  return (
    <dl class="room">
      {rows.map(([name, all, left, format]) => (
        <div key={name}>
          <dt>{name}</dt>
          <dd>
            <meter min={0} max={all} value={Math.max(0, all - left)} aria-label={`${name} allocated`} />
            {format(Math.max(0, all - left))} of {format(all)}
          </dd>
        </div>
      ))}
    </dl>
  );
}
