// Polls the demo's state while the page is open.

import { ApiError, get } from "../api";
import type { DemoState } from "./state";

const POLL_INTERVAL_MS = 500;
/** Generous, because all of the demo's nodes share this machine. */
const TIMEOUT_MS = 6_000;

export class DemoPoller {
  state: DemoState | undefined;
  /** Time of the last response, by the browser's clock. */
  lastResponseAt = Date.now();
  accessError: string | undefined;

  constructor(private readonly changed: () => void) {}

  /** Polls until the demo denies access. */
  async run(): Promise<void> {
    while (!this.accessError) {
      await this.poll();
      this.changed();
      await new Promise((resolve) => setTimeout(resolve, POLL_INTERVAL_MS));
    }
  }

  /** Fetches the state once. */
  async poll(): Promise<void> {
    try {
      this.state = await get<DemoState>("/demo/state", AbortSignal.timeout(TIMEOUT_MS));
      this.lastResponseAt = Date.now();
    } catch (error) {
      // Other errors are retried, and the page reports the state as stale.
      if (error instanceof ApiError && (error.status === 401 || error.status === 403)) {
        this.accessError = error.message;
      }
    }
  }

  /** Returns the time since the last response, if it exceeds the timeout. */
  staleMs(clock: number): number | undefined {
    const staleMs = clock - this.lastResponseAt;
    return staleMs > TIMEOUT_MS ? staleMs : undefined;
  }
}
