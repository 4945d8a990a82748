import { useState } from "preact/hooks";
import { isStateChange, recentEvents } from "../event-filter";
import { formatAge, formatTimestamp } from "../format";
import type { MeshState } from "../mesh-state";
import { StatusIcon } from "../shape";
import type { MeshEvent } from "../types";

/** Maximum number of events shown. */
const SHOWN_MAX = 30;

export function EventSection({ mesh, clock }: { mesh: MeshState; clock: number }) {
  const [showAll, setShowAll] = useState(false);
  return (
    <section>
      <h2>
        Events
        <label class="option">
          <input type="checkbox" checked={showAll} onChange={() => setShowAll(!showAll)} /> show all
        </label>
      </h2>
      <Events mesh={mesh} events={mesh.events} showAll={showAll} clock={clock} />
    </section>
  );
}

/** The latest significant event, as a sentence. */
export function LatestEvent({ mesh, clock }: { mesh: MeshState; clock: number }) {
  const last = recentEvents(mesh.events, false, SHOWN_MAX).find(isStateChange);
  if (!last) return null;
  const when = formatAge(mesh.now(clock) - last.event.atMs);
  return (
    <span class="last">
      {when.charAt(0).toUpperCase() + when.slice(1)}: {mesh.withNodeNames(last.event.text)}.
    </span>
  );
}

interface Props {
  mesh: MeshState;
  events: MeshEvent[];
  showAll: boolean;
  clock: number;
}

export function Events({ mesh, events, showAll, clock }: Props) {
  const now = mesh.now(clock);
  const entries = recentEvents(events, showAll, SHOWN_MAX);
  if (entries.length === 0) return <p class="empty">No events yet.</p>;
  return (
    <ol class="events">
      {entries.map(({ event, shape, times }) => (
        <li key={`${event.atMs} ${event.node} ${event.text}`}>
          <StatusIcon shape={shape} />
          <div>
            {mesh.withNodeNames(event.text)}
            {times > 1 && <small> {times} times</small>}
            {event.cause && <p>{mesh.withNodeNames(event.cause)}</p>}
          </div>
          <small>{mesh.nodeName(event.node)}</small>
          <time title={formatTimestamp(event.atMs)}>{formatAge(now - event.atMs)}</time>
        </li>
      ))}
    </ol>
  );
}
