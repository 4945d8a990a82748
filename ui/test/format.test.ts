import assert from "node:assert/strict";
import { test } from "node:test";
import {
  formatAge,
  formatBytes,
  formatCores,
  formatCount,
  formatCountdown,
  formatDuration,
  formatList,
  formatRoundTrip,
  formatTimestamp,
  withoutColours,
} from "../src/format";

test("quantities are formatted in a suitable unit", () => {
  assert.deepEqual(
    [0, 59_999, 60_000, 3_600_000, 7_500_000, 36_000_000, 3 * 86_400_000].map(formatDuration),
    ["0 s", "59 s", "1 min", "1 h", "2 h 5 min", "10 h", "3 days"],
  );
  assert.deepEqual([400, 9_990, 42_000, 1_240_000].map(formatRoundTrip), [
    "0.4 ms",
    "10.0 ms",
    "42 ms",
    "1.2 s",
  ]);
  assert.deepEqual([1_023, 64 * 2 ** 20, 1.5 * 2 ** 30].map(formatBytes), ["1023 B", "64 MiB", "1.5 GiB"]);
  assert.deepEqual([500, 1_000, 64_000].map(formatCores), ["0.5 cores", "1 core", "64 cores"]);
});

test("ages, countdowns and timestamps are formatted", () => {
  assert.deepEqual([0, 12_000].map(formatAge), ["just now", "12 s ago"]);
  assert.deepEqual([247_000, 599_400, 660_000, -5].map(formatCountdown), ["4:07", "9:59", "11 min", "0:00"]);
  assert.equal(formatTimestamp(1_795_228_707_123), "2026-11-21 02:38:27 UTC");
});

test("counts are pluralised and long lists abbreviated", () => {
  assert.deepEqual([formatCount(1, "node"), formatCount(1_200, "task")], ["1 node", "1,200 tasks"]);
  assert.deepEqual(
    [["a"], ["a", "b"], ["a", "b", "c", "d"], ["a", "b", "c", "d", "e"]].map((all) => formatList(all)),
    ["a", "a and b", "a, b, c and d", "a, b, c and 2 more"],
  );
});

test("colours are removed from a log line, and other text is unchanged", () => {
  assert.equal(withoutColours("\u001b[1;32m200\u001b[m [5m \u001b[2J"), "200 [5m \u001b[2J");
});
