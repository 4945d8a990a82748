import type { Polled } from "../poller";
import { backlogs, describeLosses, describeStorage } from "../queues";
import type { Traffic } from "../traffic/state";
import type { MessageStorage, QueueView } from "../types";
import { useLimit } from "./limit";

const SHOWN_MAX = 5;

export function Messages({
  traffic,
  queues: { value = [], error },
  storage: { value: storage },
}: {
  traffic: Traffic;
  queues: Polled<QueueView[]>;
  storage: Polled<MessageStorage>;
}) {
  const [shown, more] = useLimit(backlogs(traffic.workloads, error ? [] : value), SHOWN_MAX);
  const losses = storage && describeLosses(storage);
  if (shown.length === 0 && !error && !losses) return null;
  return (
    <section>
      <h2>Waiting messages</h2>
      {error && <p class="note bad">Cannot load this node's queues: {error}</p>}
      <ul class="rows pairs">
        {shown.map(({ workload, messages, note, warning }) => (
          <li key={workload ?? ""} class="row">
            <b>{workload ? <a href={`#/workloads/${workload}`}>{workload}</a> : "Unknown subscriber"}</b>
            <span>{messages.toLocaleString("en")}</span>
            {note && <small>{note}</small>}
            {warning && <small class="bad">{warning}</small>}
          </li>
        ))}
      </ul>
      {more}
      {storage && <p class="note">{describeStorage(storage)}</p>}
      {losses && <p class="note bad">{losses}</p>}
    </section>
  );
}
