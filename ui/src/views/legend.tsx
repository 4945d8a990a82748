import { quality, scene } from "../canvas/scene";
import type { MeshState } from "../mesh-state";
import { nodeShape, type Shape, StatusIcon } from "../shape";
import type { Sky } from "../types";

const LABELS: Record<Shape, string> = {
  well: "alive",
  busy: "suspected down",
  away: "between contacts",
  warning: "overdue",
  error: "down",
};

/** The legend for the symbols currently on the canvas. */
export function Legend({ mesh, sky, clock }: { mesh: MeshState; sky: Sky | undefined; clock: number }) {
  const shapes = new Set([...mesh.nodes.values()].map(nodeShape));
  const { mode, contacts, links } = scene(mesh, sky, clock);
  const slow = [...mesh.links.values()].some(({ rttUs }) => quality(rttUs) === "slow");
  return (
    <p class="legend">
      {(Object.keys(LABELS) as Shape[])
        .filter((shape) => shapes.has(shape))
        .map((shape) => (
          <span key={shape}>
            <StatusIcon shape={shape} /> {LABELS[shape]}
          </span>
        ))}
      {contacts.length > 0 && (
        <span>
          <i class="line contact" /> in contact
        </span>
      )}
      <span>
        <i class="line good" /> link
      </span>
      {links.some((link) => link.quality === "relayed") && (
        <span>
          <i class="line relayed" /> relayed
        </span>
      )}
      {slow && (
        <span>
          <i class="line slow" /> over 120 ms
        </span>
      )}
      {mode === "globe" && <span class="hint">drag to rotate</span>}
    </p>
  );
}
