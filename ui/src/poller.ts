// Polls an endpoint that the live stream does not cover, while the page is visible.

import { get } from "./api";

export class Poller<T> {
  value: T | undefined;
  private timer: ReturnType<typeof setTimeout> | undefined;

  constructor(
    private readonly path: string,
    private readonly intervalMs: number,
    private readonly changed: () => void,
  ) {}

  /** Fetches the value and schedules the next poll. */
  async poll(): Promise<void> {
    clearTimeout(this.timer);
    if (!document.hidden) {
      // Errors are retried at the next poll. The live stream reports an unresponsive node.
      const value = await get<T>(this.path).catch(() => undefined);
      if (value !== undefined) {
        this.value = value;
        this.changed();
      }
    }
    clearTimeout(this.timer);
    this.timer = setTimeout(() => void this.poll(), this.intervalMs);
  }
}
