// The demo's log, newest first.

import { formatCountdown } from "../format";
import type { DemoState } from "./state";

export function Timeline({ log }: { log: DemoState["log"] }) {
  return (
    <section class="so-far">
      <h2>Timeline</h2>
      <ol>
        {[...log].reverse().map(({ atMs, text }) => (
          <li key={`${atMs} ${text}`}>
            <time>{formatCountdown(atMs)}</time> {text}
          </li>
        ))}
      </ol>
    </section>
  );
}
