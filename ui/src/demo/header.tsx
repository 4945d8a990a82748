// The demo's header: progress and simulated time.

import { formatCount, formatTimeOfDay, formatTimestamp } from "../format";
import type { DemoState } from "./state";

/** The demo's phases, in order. */
const PHASES: [phase: string, title: string][] = [
  ["watching", "Detecting ships"],
  ["urgent-job", "Urgent job"],
  ["station-lost", "Station lost"],
  ["satellite-dead", "Satellite crash"],
  ["cloud-cut-off", "Cloud disconnected"],
  ["forged", "Forged release"],
  ["well", "Recovered"],
];

export function DemoHeader({ state, skyMs, isLive }: { state: DemoState; skyMs: number; isLive: boolean }) {
  const { phase, clock, nodes } = state;
  const isAt = (step: string) => step === phase || (step === "well" && phase === "over");
  return (
    <header class="top">
      <a class="brand" href="#/" aria-label="Overview">
        <img src="/icon.svg" alt="" width="26" height="26" />
        <span>
          Orbweave
          <small>{formatCount(nodes.length, "node")} on this machine</small>
        </span>
      </a>
      <ol class="chapters" aria-label="Phases">
        {PHASES.map(([step, title]) => (
          <li key={step} aria-current={isAt(step) ? "step" : undefined}>
            {title}
          </li>
        ))}
      </ol>
      <p class="clock">
        <time title={formatTimestamp(skyMs)} class={`pulse ${isLive ? "live" : ""}`}>
          {formatTimeOfDay(skyMs).slice(0, 5)} UTC
        </time>
        <small>{isLive ? `simulated, ${clock.speed}× speed` : "not live"}</small>
      </p>
      <progress
        max={clock.lengthMs}
        value={Math.min(clock.elapsedMs, clock.lengthMs)}
        aria-label="Demo progress"
      />
    </header>
  );
}
