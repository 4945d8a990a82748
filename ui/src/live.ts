// Reads the node's stream of updates while the page is visible.

import { ApiError, request } from "./api";
import { parseJson } from "./json";
import { type Line, MeshState } from "./mesh-state";

/** Idle time after which the connection counts as stalled. The node sends a line twice per second. */
const STALL_MS = 3_000;
/** Idle time after which the connection is closed and reopened. */
const IDLE_TIMEOUT_MS = 10_000;
/** Delay between connection attempts. */
const RETRY_DELAY_MS = 1_000;
/** Time for which a hidden page stays connected. Browsers allow few connections per origin. */
const HIDDEN_MS = 30_000;

export type Connection =
  | { state: "connecting" }
  | { state: "live" }
  | { state: "silent"; since: number }
  | { state: "lost"; since: number }
  | { state: "refused"; why: string; fix: string | undefined };

/** Subscribes to a node's updates, and calls back when the mesh state or the connection changes. */
export class LiveStream {
  mesh = new MeshState();
  connection: Connection = { state: "connecting" };
  private lastResponseAt = Date.now();
  private reading: AbortController | undefined;

  constructor(private readonly changed: () => void) {}

  /** Reads and reconnects until the node denies access. */
  async run(): Promise<void> {
    setInterval(() => this.checkStall(), 500);
    // A page in the back-forward cache would otherwise keep one of the few connections per origin.
    addEventListener("pagehide", () => this.reading?.abort());
    while (!this.isRefused()) {
      await untilVisible();
      await this.read().catch((error) => this.handleDisconnect(error));
      if (!this.isRefused()) await pause(RETRY_DELAY_MS);
    }
  }

  private isRefused(): boolean {
    return this.connection.state === "refused";
  }

  private async read(): Promise<void> {
    const reading = new AbortController();
    this.reading = reading;
    const hidden = whenHidden(() => reading.abort());
    try {
      const response = await request("/v1/live", { signal: reading.signal });
      // Start from an empty state, to drop entries that were removed while disconnected.
      let fresh: MeshState | undefined = new MeshState();
      for await (const line of lines<Line>(response)) {
        const now = Date.now();
        this.lastResponseAt = now;
        (fresh ?? this.mesh).apply(line, now);
        if (line.at === undefined) continue;
        if (fresh) {
          fresh.mergeEvents(this.mesh);
          this.mesh = fresh;
          fresh = undefined;
        }
        this.connection = { state: "live" };
        this.changed();
      }
      this.handleDisconnect(undefined);
    } finally {
      hidden();
      reading.abort();
    }
  }

  private handleDisconnect(error: unknown): void {
    if (error instanceof ApiError && error.status < 500) {
      this.connection = { state: "refused", why: error.message, fix: error.fix };
    } else if (this.connection.state !== "lost") {
      this.connection = { state: "lost", since: this.lastResponseAt };
    }
    this.changed();
  }

  /** Detects a stalled connection: a frozen or partitioned node does not close it. */
  private checkStall(): void {
    const idleMs = Date.now() - this.lastResponseAt;
    if (this.connection.state === "live" && idleMs > STALL_MS) {
      this.connection = { state: "silent", since: this.lastResponseAt };
      this.changed();
    } else if (this.connection.state === "silent" && idleMs > IDLE_TIMEOUT_MS) {
      this.reading?.abort();
    }
  }
}

/** Yields the values of a newline-delimited JSON response as they arrive. */
export async function* lines<T>(response: Response): AsyncGenerator<T> {
  const reader = response.body?.pipeThrough(new TextDecoderStream()).getReader();
  let rest = "";
  for (;;) {
    const chunk = await reader?.read();
    if (!chunk || chunk.done) return;
    const segments = (rest + chunk.value).split("\n");
    rest = segments.pop() ?? "";
    for (const line of segments) if (line) yield parseJson<T>(line);
  }
}

function pause(ms: number): Promise<void> {
  return new Promise((resolve) => setTimeout(resolve, ms));
}

/** Waits until the page is visible. */
function untilVisible(): Promise<void> {
  if (!document.hidden) return Promise.resolve();
  return new Promise((resolve) =>
    document.addEventListener("visibilitychange", () => resolve(), { once: true }),
  );
}

/** Calls back once the page has been hidden for `HIDDEN_MS`. Returns a function that cancels this. */
function whenHidden(call: () => void): () => void {
  let timer: ReturnType<typeof setTimeout> | undefined;
  const resetTimer = () => {
    clearTimeout(timer);
    if (document.hidden) timer = setTimeout(call, HIDDEN_MS);
  };
  document.addEventListener("visibilitychange", resetTimer);
  resetTimer();
  return () => {
    clearTimeout(timer);
    document.removeEventListener("visibilitychange", resetTimer);
  };
}
