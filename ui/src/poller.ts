// Polls an endpoint that the live stream does not cover, while the page is visible.

import { get } from "./api";
import { formatDuration } from "./format";

/** A function can make many costly requests, so the next poll waits this many times as long as it took. */
const PAUSE_FACTOR = 4;
const PAUSE_MAX_MS = 30_000;
const TIMEOUT_MS = 30_000;

export interface Polled<T> {
  /** The result of the last successful poll. */
  value?: T | undefined;
  /** The reason why the latest poll failed. */
  error?: string | undefined;
}

export class Poller<T> implements Polled<T> {
  value: T | undefined;
  error: string | undefined;
  private timer: ReturnType<typeof setTimeout> | undefined;

  constructor(
    /** A path, or a function that makes the requests. It returns `undefined` if there is nothing to fetch. */
    private readonly source: string | (() => Promise<T | undefined>),
    private readonly intervalMs: number,
    private readonly changed: () => void,
    /** The timeout of a request for a path. */
    private readonly timeoutMs = TIMEOUT_MS,
  ) {}

  /** Fetches the value and schedules the next poll. */
  async poll(): Promise<void> {
    clearTimeout(this.timer);
    const started = performance.now();
    if (!document.hidden) await this.load();
    clearTimeout(this.timer);
    const tookMs = typeof this.source === "string" ? 0 : performance.now() - started;
    const pauseMs = Math.min(PAUSE_FACTOR * tookMs, PAUSE_MAX_MS);
    this.timer = setTimeout(() => void this.poll(), Math.max(this.intervalMs, pauseMs));
  }

  private async load(): Promise<void> {
    const { source, timeoutMs } = this;
    const signal = AbortSignal.timeout(timeoutMs);
    try {
      this.value = (await (typeof source === "string" ? get<T>(source, signal) : source())) ?? this.value;
      this.error = undefined;
    } catch (error) {
      const reason = error instanceof Error ? error.message : String(error);
      this.error = signal.aborted ? `no response within ${formatDuration(timeoutMs)}` : reason;
    }
    this.changed();
  }
}
