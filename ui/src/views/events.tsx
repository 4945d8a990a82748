import { useState } from "preact/hooks";
import { recentEvents } from "../event-filter";
import { formatAge, formatTimestamp } from "../format";
import type { MeshState } from "../mesh-state";
import { StatusIcon } from "../shape";
import type { MeshEvent } from "../types";
import { useLimit } from "./limit";

/** Number of events shown at first, and in the expanded list. */
const SHOWN_MAX = 10;
const EXPANDED_MAX = 50;

export function EventSection({ mesh, clock }: { mesh: MeshState; clock: number }) {
  const [showAll, setShowAll] = useState(false);
  return (
    <section>
      <h2>
        Events
        <label class="option">
          <input type="checkbox" checked={showAll} onChange={() => setShowAll(!showAll)} /> include minor
          events
        </label>
      </h2>
      <Events mesh={mesh} events={mesh.events} showAll={showAll} clock={clock} />
    </section>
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
  const [entries, more] = useLimit(recentEvents(events, showAll, EXPANDED_MAX), SHOWN_MAX);
  if (entries.length === 0) return <p class="empty">No events yet.</p>;
  return (
    <>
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
      {more}
    </>
  );
}
