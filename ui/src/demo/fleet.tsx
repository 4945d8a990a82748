// The demo's nodes by tier, shown until the first image arrives.

import { type Shape, StatusIcon } from "../shape";
import type { DemoNode } from "./state";

const TIERS: Record<DemoNode["tier"], string> = {
  cloud: "Clouds",
  ground: "Ground stations",
  edge: "Edge sites",
  satellite: "Satellites",
};

export const SHAPES: Record<DemoNode["state"], Shape> = {
  starting: "away",
  up: "well",
  dead: "error",
  "cut-off": "warning",
};

export function Fleet({ nodes }: { nodes: DemoNode[] }) {
  return (
    <section class="fleet">
      <h2>Nodes</h2>
      <dl>
        {(Object.keys(TIERS) as DemoNode["tier"][]).map((tier) => (
          <div key={tier}>
            <dt>{TIERS[tier]}</dt>
            {nodes
              .filter((node) => node.tier === tier)
              .map(({ name, state }) => (
                <dd key={name}>
                  <StatusIcon shape={SHAPES[state] ?? "busy"} label={state} /> {name}
                </dd>
              ))}
          </div>
        ))}
      </dl>
    </section>
  );
}
