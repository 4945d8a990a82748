// The state of stored data, formatted for display.

import { compareNames, formatBytes, formatCount } from "./format";
import type { Shape } from "./shape";
import type { ChangeView, GroupView, UsageView, VoterView } from "./types";

/** The fill from which a store counts as nearly full, as in `orbweave doctor`. */
export const NEARLY_FULL_PERCENT = 90;
const SEVERITY: Shape[] = ["error", "warning", "busy", "away", "well"];

/** The progress of the slowest new voter, in percent. */
export function progress(change: ChangeView): number {
  return Math.min(100, ...change.to.map(({ percent }) => percent ?? 100));
}

function fill(store: UsageView): number {
  return store.bytesMax ? Math.floor((store.bytes * 100) / store.bytesMax) : 0;
}

/** The store that is closest to its limit. */
export function fullest(group: GroupView): UsageView | undefined {
  return group.stores.filter(({ bytesMax }) => bytesMax).sort((a, b) => fill(b) - fill(a))[0];
}

/** The fill of the fullest store, if it is nearly full. */
function nearlyFull(group: GroupView): number | undefined {
  const percent = Math.max(0, ...group.stores.map(fill));
  return percent >= NEARLY_FULL_PERCENT && !group.deleted ? percent : undefined;
}

export function groupShape(group: GroupView): Shape {
  if (group.health === "unavailable" || group.lostObjects > 0) return "error";
  if (group.health !== "healthy" || nearlyFull(group)) return "warning";
  return group.change ? "busy" : "well";
}

export function groupState(group: GroupView): string {
  const full = nearlyFull(group);
  return [
    group.health === "unavailable" ? "no quorum" : group.health,
    group.change && `moving (${progress(group.change)} %)`,
    full && `${full} % full`,
    group.lostObjects > 0 && `${formatCount(group.lostObjects, "object")} lost`,
  ]
    .filter(Boolean)
    .join(", ");
}

export function worstFirst(groups: GroupView[]): GroupView[] {
  const rank = (group: GroupView) => SEVERITY.indexOf(groupShape(group));
  return [...groups].sort((a, b) => rank(a) - rank(b) || compareNames(a.name, b.name));
}

export function voterShape({ state }: VoterView): Shape {
  return state === "ready" ? "well" : state === "copying" ? "busy" : "error";
}

export function voterState({ state, percent, drained, tooOld }: VoterView): string {
  return [
    state === "copying" ? `copying ${percent ?? 0} %` : state,
    drained && "drained",
    tooOld && "old release",
  ]
    .filter(Boolean)
    .join(", ");
}

export function usage(store: UsageView): string {
  const limit = store.bytesMax ? ` of ${formatBytes(store.bytesMax)} (${fill(store)} %)` : "";
  return `${formatCount(store.keys, store.container ? "object" : "key")}, ${formatBytes(store.bytes)}${limit}`;
}
