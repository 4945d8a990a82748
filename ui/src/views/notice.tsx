import { formatDuration } from "../format";
import type { Connection } from "../live";
import type { MeshState } from "../mesh-state";
import { Command } from "./command";

/** A banner shown while the page is connecting or its data is stale. */
export function Notice({
  connection,
  mesh,
  clock,
}: {
  connection: Connection;
  mesh: MeshState;
  clock: number;
}) {
  const name = mesh.status?.name ?? "The node";
  const isEmpty = mesh.at === 0;
  if (connection.state === "connecting" || (isEmpty && connection.state === "live")) {
    return (
      <p class="notice quiet" role="status">
        Connecting to the node…
      </p>
    );
  }
  if (connection.state !== "silent" && connection.state !== "lost") return null;
  const old = formatDuration(clock - connection.since);
  return (
    <div class="notice" role="alert">
      <strong>{name} is not responding.</strong>{" "}
      {isEmpty ? "Retrying." : `The data shown is ${old} old. Retrying.`}
      {connection.state === "lost" && (
        <>
          {" "}
          If the node was restarted, reopen the dashboard: <Command text="orbweave ui" />
        </>
      )}
    </div>
  );
}

/** The page shown when the node denies access. */
export function AccessDenied({ why, fix }: { why: string; fix: string | undefined }) {
  return (
    <main class="refusal">
      <h1>This page cannot be opened.</h1>
      <p>Access was denied: {why}.</p>
      {fix && <p>{fix}.</p>}
      <p>
        On the node's machine, run this to get a valid URL: <Command text="orbweave ui" />
      </p>
    </main>
  );
}
