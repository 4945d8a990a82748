import type { Picture } from "../picture";
import { Mark, nodeShape, type Shape } from "../shape";
import { quality, scene } from "../stage/scene";
import type { Sky } from "../types";

const SAYS: Record<Shape, string> = {
  well: "alive",
  busy: "did not answer just now",
  away: "out of reach as planned",
  warning: "overdue",
  error: "down",
};

/** What the signs in the picture mean: those that are in it. */
export function Legend({ picture, sky, clock }: { picture: Picture; sky: Sky | undefined; clock: number }) {
  const shapes = new Set([...picture.nodes.values()].map(nodeShape));
  const { mode, contacts, ways } = scene(picture, sky, clock);
  const slow = [...picture.links.values()].some(({ rttUs }) => quality(rttUs) === "slow");
  return (
    <p class="legend">
      {(Object.keys(SAYS) as Shape[])
        .filter((shape) => shapes.has(shape))
        .map((shape) => (
          <span key={shape}>
            <Mark shape={shape} /> {mode === "graph" && shape === "well" ? "replica" : SAYS[shape]}
          </span>
        ))}
      {contacts.length > 0 && (
        <span>
          <i class="line contact" /> in reach
        </span>
      )}
      <span>
        <i class="line good" /> link
      </span>
      {ways.some((way) => way.quality === "relayed") && (
        <span>
          <i class="line relayed" /> relayed
        </span>
      )}
      {slow && (
        <span>
          <i class="line slow" /> over 120 ms
        </span>
      )}
      {mode === "globe" && <span class="hint">drag to turn</span>}
    </p>
  );
}
