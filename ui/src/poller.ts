// Polls an endpoint that the live stream does not cover, while the page is visible.

import { get } from "./api";

/** A function can make many costly requests, so the next poll waits this many times as long as it took. */
const PAUSE_FACTOR = 4;
const PAUSE_MAX_MS = 30_000;

export class Poller<T> {
  value: T | undefined;
  private timer: ReturnType<typeof setTimeout> | undefined;

  constructor(
    /** A path, or a function that makes the requests. It returns `undefined` if there is nothing to fetch. */
    private readonly source: string | (() => Promise<T | undefined>),
    private readonly intervalMs: number,
    private readonly changed: () => void,
  ) {}

  /** Fetches the value and schedules the next poll. */
  async poll(): Promise<void> {
    clearTimeout(this.timer);
    const started = performance.now();
    if (!document.hidden) {
      const request = typeof this.source === "string" ? get<T>(this.source) : this.source();
      // Errors are retried at the next poll. The live stream reports an unresponsive node.
      const value = await request.catch(() => undefined);
      if (value !== undefined) {
        this.value = value;
        this.changed();
      }
    }
    clearTimeout(this.timer);
    const tookMs = typeof this.source === "string" ? 0 : performance.now() - started;
    const pauseMs = Math.min(PAUSE_FACTOR * tookMs, PAUSE_MAX_MS);
    this.timer = setTimeout(() => void this.poll(), Math.max(this.intervalMs, pauseMs));
  }
}
