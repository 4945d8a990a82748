// Buttons that trigger faults ahead of the demo's schedule.

import { useState } from "preact/hooks";
import { request } from "../api";
import type { Action } from "./state";

const LABELS: Record<Action["state"], string> = {
  ready: "",
  running: "in progress",
  done: "done",
  unavailable: "unavailable",
};

interface Props {
  actions: Action[];
  isOver: boolean;
  done: () => void;
}

export function Actions({ actions, isOver, done }: Props) {
  const [pendingId, setPendingId] = useState<string>();
  const [failure, setFailure] = useState("");
  const start = async (id: string) => {
    setPendingId(id);
    setFailure("");
    await request(`/demo/actions/${encodeURIComponent(id)}`, { method: "POST" }).catch((error) =>
      setFailure(`The action failed: ${error.message}.`),
    );
    setPendingId(undefined);
    done();
  };
  return (
    <section class="actions">
      <h2>
        Break something <small>{isOver ? "again" : "or wait for the scheduled faults"}</small>
      </h2>
      <div>
        {actions.map(({ id, label, state }) => (
          <button
            key={id}
            type="button"
            class={`act ${state}`}
            aria-disabled={state !== "ready" || pendingId !== undefined}
            onClick={() => state === "ready" && !pendingId && void start(id)}
          >
            {label} <small>{pendingId === id ? "starting" : LABELS[state]}</small>
          </button>
        ))}
      </div>
      <p role="alert">{failure}</p>
    </section>
  );
}
