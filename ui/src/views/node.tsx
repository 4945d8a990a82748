import { natText, pathText } from "../paths";
import type { Picture } from "../picture";
import { instanceShape, Mark, nodeShape } from "../shape";
import { nextPasses, openPasses } from "../sky";
import type { Resources, Sky } from "../types";
import { ago, bytes, cores, count, countdown, short } from "../words";
import { Command } from "./command";
import { Events } from "./events";
import { said } from "./nodes";

const PATHS_SHOWN = 40;

interface Props {
  picture: Picture;
  sky: Sky | undefined;
  id: string;
  clock: number;
}

export function NodePage({ picture, sky, id, clock }: Props) {
  const node = picture.nodes.get(id);
  if (!node) {
    return (
      <article>
        <a class="back" href="#/">
          Overview
        </a>
        <h2>{short(id)}</h2>
        <p class="empty">This node is not known any more.</p>
      </article>
    );
  }
  const now = picture.now(clock);
  const instances = [...picture.instances.values()].filter((instance) => instance.node === id);
  const events = picture.events.filter((event) => event.node === id || event.about === id);
  const known = sky ? picture.passes(sky).filter((pass) => pass.node === id || pass.station === id) : [];
  const passes = [...openPasses(known, now), ...nextPasses(known, now)];
  const labels = Object.entries(node.labels);
  const path = picture.paths.get(id);
  const network = node.self ? picture.network : undefined;
  return (
    <article data-shown-node={id}>
      <a class="back" href="#/">
        Overview
      </a>
      <h2>
        <Mark shape={nodeShape(node)} says={node.state} /> {node.name}
      </h2>
      <p class="detail">{said(node, picture, clock)}</p>
      <Room capacity={node.capacity} free={node.free} />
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
                ? `up to ${bytes(network.relayBytesPerSecond)}/s for each peer`
                : "off"}
            </dd>
          </>
        )}
        <dt>Id</dt>
        <dd>
          <code>{short(id)}</code>
        </dd>
      </dl>
      {network && <Paths picture={picture} />}
      {passes[0] && (
        <>
          <h3>Passes</h3>
          <ul class="plain">
            {passes.slice(0, 5).map((pass) => (
              <li key={`${pass.node} ${pass.station} ${pass.endsMs}`}>
                {picture.nodeName(pass.node)}
                {pass.station && ` over ${picture.nodeName(pass.station)}`}
                {pass.beginsMs <= now
                  ? `: in reach, ${countdown(pass.endsMs - now)} left`
                  : ` in ${countdown(pass.beginsMs - now)}`}
              </li>
            ))}
          </ul>
        </>
      )}
      <h3>{count(instances.length, "replica")}</h3>
      <ul class="rows">
        {instances.map((instance) => (
          <li key={`${instance.workload} ${instance.slot}`}>
            <a href={`#/workloads/${instance.workload}`}>
              <b>
                <Mark shape={instanceShape(instance)} /> {instance.workload}/{instance.slot}
              </b>
              <span class="state">{instance.phase.toLowerCase()}</span>
            </a>
          </li>
        ))}
      </ul>
      {node.service === "open" ? (
        <p>
          To empty it without a gap: <Command text={`orbweave drain ${node.name} --wait`} />
        </p>
      ) : (
        <p>
          It takes nothing new since {ago(now - node.serviceSinceMs)}. To take it back:{" "}
          <Command text={`orbweave uncordon ${node.name}`} />
        </p>
      )}
      <h3>What happened</h3>
      <Events picture={picture} events={events} everything clock={clock} />
    </article>
  );
}

/** The paths of this node's links, the indirect ones first. */
function Paths({ picture }: { picture: Picture }) {
  const paths = [...picture.paths.values()].sort(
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

/** What a node offers, and how much of it is taken. */
function Room({ capacity, free }: { capacity: Resources; free: Resources }) {
  const rows: [string, number, number, (amount: number) => string][] = [
    ["Processor", capacity.cpuMilli, free.cpuMilli, cores],
    ["Memory", capacity.memoryBytes, free.memoryBytes, bytes],
    ["Replicas", capacity.instances, free.instances, String],
  ];
  return (
    <dl class="room">
      {rows.map(([name, all, left, words]) => (
        <div key={name}>
          <dt>{name}</dt>
          <dd>
            <meter min={0} max={all} value={Math.max(0, all - left)} aria-label={`${name} taken`} />
            {words(Math.max(0, all - left))} of {words(all)}
          </dd>
        </div>
      ))}
    </dl>
  );
}
