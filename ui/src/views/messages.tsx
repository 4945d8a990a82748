import type { Polled } from "../poller";
import { backlogs } from "../queues";
import type { Traffic } from "../traffic/state";
import type { QueueView } from "../types";
import { useLimit } from "./limit";

const SHOWN_MAX = 5;

export function Messages({
  traffic,
  queues: { value = [], error },
}: {
  traffic: Traffic;
  queues: Polled<QueueView[]>;
}) {
  const [shown, more] = useLimit(backlogs(traffic.workloads, error ? [] : value), SHOWN_MAX);
  if (shown.length === 0 && !error) return null;
  return (
    <section>
      <h2>Waiting messages</h2>
      {error && <p class="note bad">Cannot load this node's queues: {error}</p>}
      <ul class="rows pairs">
        {shown.map(({ workload, messages, note }) => (
          <li key={workload ?? ""} class="row">
            <b>{workload ? <a href={`#/workloads/${workload}`}>{workload}</a> : "Unknown subscriber"}</b>
            <span>{messages.toLocaleString("en")}</span>
            {note && <small>{note}</small>}
          </li>
        ))}
      </ul>
      {more}
    </section>
  );
}
