import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";
import { ApiError, request } from "../api";
import { formatTimeOfDay, formatTimestamp, withoutColours } from "../format";
import { lines } from "../live";
import type { MeshState } from "../mesh-state";
import type { LogEntry } from "../types";

/** Number of log lines to retain. */
const LINES_MAX = 500;

/** A workload's live log from all nodes. */
export function Logs({ workload, mesh }: { workload: string; mesh: MeshState }) {
  const [shown, setShown] = useState<LogEntry[]>([]);
  const [error, setError] = useState("");
  const box = useRef<HTMLOListElement>(null);
  const isAtEnd = useRef(true);

  useEffect(() => {
    const controller = new AbortController();
    follow(workload, controller.signal, setShown).catch((error) => {
      // Ignore other errors: the user navigated away, or the banner already reports the lost connection.
      if (error instanceof ApiError) setError(error.message);
    });
    return () => controller.abort();
  }, [workload]);
  useLayoutEffect(() => {
    if (box.current && isAtEnd.current) box.current.scrollTop = box.current.scrollHeight;
  }, [shown]);

  const scrolled = () => {
    const { scrollTop = 0, scrollHeight = 0, clientHeight = 0 } = box.current ?? {};
    isAtEnd.current = scrollHeight - scrollTop - clientHeight < 30;
  };
  return (
    <>
      <h3>Log</h3>
      {shown.length === 0 ? (
        <p class="empty">{error || "No log output."}</p>
      ) : (
        // biome-ignore lint/a11y/noNoninteractiveTabindex: a scrollable region must be focusable
        <ol class="log" ref={box} onScroll={scrolled} tabIndex={0} aria-label={`Log of ${workload}`}>
          {shown.map((line, i) => (
            <li key={`${line.atMs} ${i}`} class={line.stream}>
              <time title={`${formatTimestamp(line.atMs)} on ${mesh.nodeName(line.node)}`}>
                {formatTimeOfDay(line.atMs)}
              </time>
              <span>{withoutColours(line.text)}</span>
            </li>
          ))}
        </ol>
      )}
    </>
  );
}

async function follow(
  workload: string,
  signal: AbortSignal,
  show: (lines: LogEntry[]) => void,
): Promise<void> {
  const path = `/v1/logs?workload=${workload}&everywhere=true&follow=true&last=${LINES_MAX}`;
  const all: LogEntry[] = [];
  let isScheduled = false;
  for await (const line of lines<Partial<LogEntry>>(await request(path, { signal }))) {
    // Skip notices about unreachable nodes and dropped lines; the command line shows them.
    if (line.text === undefined) continue;
    all.push(line as LogEntry);
    if (all.length > LINES_MAX) all.splice(0, all.length - LINES_MAX);
    if (isScheduled) continue;
    isScheduled = true;
    setTimeout(() => {
      isScheduled = false;
      if (!signal.aborted) show([...all]);
    }, 100);
  }
}
