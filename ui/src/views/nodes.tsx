import { Fragment } from "preact";
import { pathSummary } from "../paths";
import type { Picture, Told } from "../picture";
import { Mark, nodeShape } from "../shape";
import type { NodeView, ZoneView } from "../types";
import { count, roundTrip, span } from "../words";
import { AddNode } from "./change";
import { Command } from "./command";

/** Nodes of a zone that are listed: a large fleet is searched, not read. */
const SHOWN = 40;
/** Other zones are asked every few seconds; what is older is told with its age. */
const OLD_MS = 15_000;

export function Nodes({ picture, clock }: { picture: Picture; clock: number }) {
  const zones = picture.byZone();
  const isAlone = picture.nodes.size === 1;
  return (
    <section>
      <h2>Nodes</h2>
      {zones.map(({ zone, nodes }) => (
        <Fragment key={zone.name}>
          {zones.length > 1 && <ZoneTitle zone={zone} picture={picture} clock={clock} />}
          <Rows nodes={nodes} picture={picture} clock={clock} />
        </Fragment>
      ))}
      {picture.mayChange && <AddNode />}
      {isAlone && !picture.mayChange && (
        <p class="empty">
          To add a node, make a ticket: <Command text="orbweave ticket create" />
        </p>
      )}
    </section>
  );
}

function ZoneTitle({ zone, picture, clock }: { zone: ZoneView; picture: Picture; clock: number }) {
  const told = picture.beyond.get(zone.name);
  const age = told ? picture.now(clock) - told.atMs : 0;
  return (
    <h3 data-zone={zone.name} data-state={zone.state}>
      {zone.state !== "Alive" && (
        <Mark shape={zone.state === "Lost" ? "error" : "warning"} says={zone.state} />
      )}{" "}
      {zone.name}
      <small>
        {zone.state !== "Alive" && ` ${zone.state.toLowerCase()}`}
        {!zone.own && !told && ` ${count(zone.members, "node")}, ${count(zone.running, "replica")}`}
        {age > OLD_MS && ` as it was ${span(age)} ago`}
      </small>
    </h3>
  );
}

function Rows({ nodes, picture, clock }: { nodes: Told<NodeView>[]; picture: Picture; clock: number }) {
  const running = new Map<string, number>();
  for (const { node, phase } of picture.instances.values()) {
    if (node && phase === "Running") running.set(node, (running.get(node) ?? 0) + 1);
  }
  // Those that want to be looked at come first.
  const trouble = ({ state }: NodeView) => Number(["Down", "Overdue", "Suspect"].includes(state));
  const sorted = [...nodes].sort(
    (a, b) => trouble(b) - trouble(a) || a.name.localeCompare(b.name, "en", { numeric: true }),
  );
  if (nodes.length === 0) return null;
  return (
    <>
      <ul class="rows">
        {sorted.slice(0, SHOWN).map((node) => (
          <li key={node.id}>
            <a href={`#/nodes/${node.id}`} data-node={node.id} data-state={node.state}>
              <b>
                <Mark shape={nodeShape(node)} /> {node.name}
              </b>
              <span class="state">{said(node, picture, clock)}</span>
              <span class="amount">{count(running.get(node.id) ?? 0, "replica")}</span>
            </a>
          </li>
        ))}
      </ul>
      {nodes.length > SHOWN && <p class="more">and {nodes.length - SHOWN} more: search for their names</p>}
    </>
  );
}

/** How a node is, in a few words. */
export function said(node: Told<NodeView>, picture: Picture, clock: number): string {
  const silence = node.lastHeardMs === undefined ? undefined : clock - node.toldAt + node.lastHeardMs;
  const since = silence === undefined ? "" : `, not heard for ${span(silence)}`;
  const service = node.service === "open" ? "" : ", takes nothing new";
  const path = picture.paths.get(node.id);
  const via = path && !(path.kind === "none" && node.scheduled) ? `, ${pathSummary(path)}` : "";
  switch (node.state) {
    case "Alive":
      if (node.self) return `this node${service}`;
      return `alive${node.rttUs === undefined ? "" : `, ${roundTrip(node.rttUs)} away`}${via}${service}`;
    case "Dark": {
      const until = node.darkUntilMs;
      return until
        ? `out of reach as planned, back in ${span(until - picture.now(clock))}`
        : "out of reach as planned";
    }
    case "Suspect":
      return `did not answer just now${since}`;
    case "Overdue":
      return `overdue${since}`;
    case "Down":
      return `down${since}`;
    case "Left":
      return "left";
  }
}
