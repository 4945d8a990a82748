// Formats quantities, durations and timestamps.

const SECOND = 1_000;
const MINUTE = 60 * SECOND;
const HOUR = 60 * MINUTE;
const DAY = 24 * HOUR;

/** Formats a duration in one or two units: `12 s`, `3 min`, `2 h 5 min`, `4 days`. */
export function formatDuration(ms: number): string {
  const s = Math.max(0, ms);
  if (s < MINUTE) return `${Math.floor(s / SECOND)} s`;
  if (s < HOUR) return `${Math.floor(s / MINUTE)} min`;
  if (s < 10 * HOUR) {
    const minutes = Math.floor((s % HOUR) / MINUTE);
    return `${Math.floor(s / HOUR)} h${minutes > 0 ? ` ${minutes} min` : ""}`;
  }
  if (s < 2 * DAY) return `${Math.floor(s / HOUR)} h`;
  return `${Math.floor(s / DAY)} days`;
}

/** Formats an age: `just now`, `12 s ago`. */
export function formatAge(ms: number): string {
  return ms < 2 * SECOND ? "just now" : `${formatDuration(ms)} ago`;
}

/** Formats a remaining time, to the second below ten minutes: `4:07`. */
export function formatCountdown(ms: number): string {
  const s = Math.max(0, Math.round(ms / SECOND));
  if (s >= 600) return formatDuration(ms);
  return `${Math.floor(s / 60)}:${String(s % 60).padStart(2, "0")}`;
}

/** Formats a round-trip time: `0.4 ms`, `42 ms`, `1.2 s`. */
export function formatRoundTrip(us: number): string {
  if (us < 10_000) return `${(us / 1_000).toFixed(1)} ms`;
  if (us < 1_000_000) return `${Math.round(us / 1_000)} ms`;
  return `${(us / 1_000_000).toFixed(1)} s`;
}

/** Formats a size in binary units: `64 MiB`, `1.5 GiB`. */
export function formatBytes(count: number): string {
  const units: [number, string][] = [
    [2 ** 40, "TiB"],
    [2 ** 30, "GiB"],
    [2 ** 20, "MiB"],
    [2 ** 10, "KiB"],
  ];
  const fits = units.find(([size]) => count >= size);
  if (!fits) return `${count} B`;
  const amount = count / fits[0];
  return `${amount < 10 ? Number(amount.toFixed(1)) : Math.round(amount)} ${fits[1]}`;
}

/** Formats millicores: `0.5 cores`. */
export function formatCores(milli: number): string {
  const amount = Number((milli / 1_000).toFixed(milli < 10_000 ? 1 : 0));
  return `${amount} ${amount === 1 ? "core" : "cores"}`;
}

/** Formats a count with its noun: `1 node`, `3 nodes`. */
export function formatCount(n: number, one: string, many = `${one}s`): string {
  return `${n.toLocaleString("en")} ${n === 1 ? one : many}`;
}

/** Formats the time of day in UTC: `14:03:22`. */
export function formatTimeOfDay(ms: number): string {
  return new Date(ms).toISOString().slice(11, 19);
}

/** Formats a timestamp in UTC: `2026-11-21 02:45:07 UTC`. */
export function formatTimestamp(ms: number): string {
  return `${new Date(ms).toISOString().slice(0, 19).replace("T", " ")} UTC`;
}

/** Formats a list as `a, b and c`, abbreviating a long one with `and N more`. */
export function formatList(names: string[], limit = 3): string {
  const shown = names.length > limit + 1 ? names.slice(0, limit) : names;
  const more = names.length - shown.length;
  const all = more > 0 ? [...shown, `${more} more`] : shown;
  const last = all.at(-1) ?? "";
  return all.length < 2 ? last : `${all.slice(0, -1).join(", ")} and ${last}`;
}

/** Returns the id prefix that the command line accepts. */
export function shortId(id: string): string {
  return id.slice(0, 10);
}

/** Orders names so that `n2` precedes `n10`. */
export const compareNames = new Intl.Collator("en", { numeric: true }).compare;

const NO_VALUE = "–";
const COMPACT = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });

/** Formats a measurement in at most three digits, and never rounds it to zero: `0.25`, `42`, `12.3K`. */
export function formatNumber(value: number | null | undefined): string {
  if (value === null || value === undefined) return NO_VALUE;
  if (value > 0 && value < 0.01) return "<0.01";
  return COMPACT.format(Number(value.toFixed(value < 1 ? 2 : value < 10 ? 1 : 0)));
}

/** Formats a ratio from 0 to 1: `0.4 %`. */
export function formatPercent(ratio: number | null | undefined): string {
  return typeof ratio === "number" ? `${formatNumber(100 * ratio)} %` : NO_VALUE;
}

/** Formats a latency: `0.25 ms`, `1.2 s`. */
export function formatLatency(ms: number | null | undefined): string {
  if (typeof ms !== "number") return NO_VALUE;
  return Math.round(ms) < 1_000 ? `${formatNumber(ms)} ms` : `${formatNumber(ms / 1_000)} s`;
}

/** Removes the escape sequences that set colours and styles in a terminal. */
export function withoutColours(text: string): string {
  // biome-ignore lint/suspicious/noControlCharactersInRegex: these sequences start with one
  return text.replace(/\u001b\[[0-9:;]*m/g, "");
}
