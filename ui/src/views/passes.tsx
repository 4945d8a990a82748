import { formatCountdown, formatDuration, formatTimestamp } from "../format";
import type { MeshState } from "../mesh-state";
import { nextPasses, openPasses } from "../sky";
import type { Pass, Sky } from "../types";

/** Maximum number of passes listed, open ones first. */
const SHOWN_MAX = 6;
/** Time range of the bars. */
const AHEAD_MS = 90 * 60_000;

export function Passes({ mesh, sky, clock }: { mesh: MeshState; sky: Sky; clock: number }) {
  const now = mesh.now(clock);
  const known = mesh.passes(sky);
  const passes = [...openPasses(known, now), ...nextPasses(known, now)].slice(0, SHOWN_MAX);
  if (passes.length === 0) return null;
  return (
    <section class="passes">
      <h2>Passes</h2>
      <ol>
        {passes.map((pass) => (
          <PassRow key={`${pass.node} ${pass.station} ${pass.endsMs}`} pass={pass} mesh={mesh} now={now} />
        ))}
      </ol>
    </section>
  );
}

function PassRow({ pass, mesh, now }: { pass: Pass; mesh: MeshState; now: number }) {
  const isOpen = pass.beginsMs <= now;
  const part = (at: number) => `${Math.max(0, Math.min(100, ((at - now) / AHEAD_MS) * 100))}%`;
  const over = pass.station ? ` over ${mesh.nodeName(pass.station)}` : "";
  const high = pass.elevation === undefined ? "" : `, ${Math.round(pass.elevation)}° elevation`;
  const title = `${formatTimestamp(pass.beginsMs)} for ${formatDuration(pass.endsMs - pass.beginsMs)}${high}`;
  return (
    <li class={isOpen ? "open" : ""} title={title}>
      <span>
        <a href={`#/nodes/${pass.node}`}>{mesh.nodeName(pass.node)}</a>
        {over}
      </span>
      <span class="track" aria-hidden="true">
        <i style={{ left: part(pass.beginsMs), right: `calc(100% - ${part(pass.endsMs)})` }} />
      </span>
      <span class="amount">
        {isOpen ? `${formatCountdown(pass.endsMs - now)} left` : `in ${formatCountdown(pass.beginsMs - now)}`}
      </span>
    </li>
  );
}
