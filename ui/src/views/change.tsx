// Controls that modify the mesh. Shown only with `orbweave ui --may-change`.

import { useEffect, useState } from "preact/hooks";
import { get, post } from "../api";
import { Command } from "./command";

const HOUR_MS = 3_600_000;
const CALL_MS = 10_000;

/** Creates a single-use join ticket. */
export function AddNode() {
  const [created, setCreated] = useState<{ ticket?: string; error?: string }>({});
  const create = () =>
    post<{ ticket: string }>("/v1/tickets", { uses: 1, ttlMs: HOUR_MS }).then(setCreated, (error) =>
      setCreated({ error: error.message }),
    );
  return (
    <div class="change">
      <button type="button" class="act" onClick={create}>
        Add a node
      </button>
      {created.error && <p role="alert">{created.error}</p>}
      {created.ticket && (
        <p>
          Run on the new machine within an hour: <Command text={`orbweave join ${created.ticket} -d`} />
        </p>
      )}
    </div>
  );
}

/** Calls a function that a workload exports. */
export function Call({ workload }: { workload: string }) {
  const [functions, setFunctions] = useState<string[]>([]);
  const [result, setResult] = useState<{ text: string; isError: boolean }>();
  useEffect(() => {
    const controller = new AbortController();
    // Functions are listed only if a replica runs on the local node; otherwise the user types the name.
    get<{ functions: string[] }>(`/v1/workloads/${workload}`, controller.signal).then(
      (all) => setFunctions(all.functions),
      () => setFunctions([]),
    );
    return () => controller.abort();
  }, [workload]);

  const call = (event: SubmitEvent) => {
    event.preventDefault();
    const form = new FormData(event.currentTarget as HTMLFormElement);
    const [name, args] = [form.get("function"), form.get("args")];
    const body = { workload, function: name, args, deadlineMs: CALL_MS };
    post<{ result: string }>("/v1/calls", body).then(
      (response) => setResult({ text: response.result || "done", isError: false }),
      (error) => setResult({ text: error.message, isError: true }),
    );
  };
  return (
    <form class="change" onSubmit={call}>
      <h3>Call a function</h3>
      <input name="function" list="functions" placeholder="function" aria-label="Function" required />
      <datalist id="functions">
        {functions.map((signature) => (
          <option key={signature} value={signature.split(": func")[0]} label={signature} />
        ))}
      </datalist>
      <input name="args" placeholder='arguments: "Ada", 3' aria-label="Arguments in WAVE" />
      <button type="submit" class="act">
        Call
      </button>
      {result && <pre class={result.isError ? "failed" : ""}>{result.text}</pre>}
    </form>
  );
}
