// Arranges passes and planned work into the rows of a timeline.

import type { MeshState } from "./mesh-state";
import type { AssignedBatch, Contact, Contacts } from "./types";

const MINUTE = 60_000;
/** Maximum number of nodes on the timeline. */
export const ROWS_MAX = 6;
/** Maximum number of jobs shown per node. */
export const JOBS_PER_ROW_MAX = 3;
/** Maximum number of lines into which a node's overlapping passes are stacked. */
export const LANES_MAX = 3;
/** Width of a station's label, as a fraction of the timeline. */
export const LABEL_WIDTH = 0.16;
/** How far ahead passes are requested. */
export const HOURS = 24;
/** The possible time ranges of the timeline. The first is about one orbit. */
const SPANS_MS = [90, 180, 360, 720, HOURS * 60].map((minutes) => minutes * MINUTE);
const SPAN_MIN_MS = 10 * MINUTE;
const STAGES: AssignedBatch["stage"][] = ["upload", "queued", "running", "download"];

/** The batches of one job on one node. */
export interface Work {
  job: string;
  batches: number;
  /** The stage of the batch that has made the least progress. */
  stage: AssignedBatch["stage"];
  deadlineMs: number;
  /** When the first batch starts, unless it has run or has no plan. */
  startsMs: number | undefined;
  /** When the last result is on the ground. Infinite if the known passes cannot complete a batch. */
  resultMs: number;
  through: string | undefined;
}

export interface Row {
  node: string;
  /** The current and next passes, by start time. */
  passes: Contact[];
  /** Late jobs first, then by deadline. */
  work: Work[];
}

export function isLate(work: Work): boolean {
  return work.resultMs > work.deadlineMs;
}

/** Returns the ids of this zone's active nodes on scheduled links. */
export function scheduledNodes(mesh: MeshState): string[] {
  const isWanted = (id: string, zone: string) => mesh.isActive(id) && mesh.zones.get(zone)?.own;
  return [...mesh.nodes.values()].filter((n) => n.scheduled && isWanted(n.id, n.zone)).map(({ id }) => id);
}

/** Returns a row for each scheduled node: those with late work first, then with any work, then by next pass. */
export function rows(mesh: MeshState, contacts: Contacts, now: number): Row[] {
  const scheduled = scheduledNodes(mesh);
  if (scheduled.length === 0) return [];
  const ids = [...scheduled, ...contacts.work.map(({ worker }) => worker)];
  const byNode = new Map<string, Row>(ids.map((node) => [node, { node, passes: [], work: [] }]));
  for (const pass of contacts.passes) if (pass.endsMs > now) byNode.get(pass.node)?.passes.push(pass);
  for (const batch of contacts.work) addBatch(byNode.get(batch.worker)?.work ?? [], batch, contacts.atMs);
  const all = [...byNode.values()];
  for (const { work } of all) {
    work.sort((a, b) => Number(isLate(b)) - Number(isLate(a)) || a.deadlineMs - b.deadlineMs);
  }
  const urgency = ({ work: [first] }: Row) => (first ? 1 + Number(isLate(first)) : 0);
  const next = ({ passes: [first] }: Row) => (first ? Math.max(first.beginsMs, now) : Number.MAX_VALUE);
  return all.sort((a, b) => urgency(b) - urgency(a) || next(a) - next(b) || a.node.localeCompare(b.node));
}

function addBatch(all: Work[], batch: AssignedBatch, atMs: number): void {
  const { job, stage, deadlineMs, through, resultMs = Infinity } = batch;
  const startsMs = stage === "running" ? atMs : batch.startsMs;
  const work = all.find((other) => other.job === job);
  if (!work) {
    all.push({ job, batches: 1, stage, deadlineMs, startsMs, resultMs, through });
    return;
  }
  work.batches += 1;
  if (STAGES.indexOf(stage) < STAGES.indexOf(work.stage)) work.stage = stage;
  if (startsMs !== undefined) work.startsMs = Math.min(startsMs, work.startsMs ?? Infinity);
  if (resultMs > work.resultMs) Object.assign(work, { resultMs, through });
}

/** Returns the time up to which a response lists all passes. */
function completeUntil({ passes, hasMorePasses }: Contacts): number {
  return hasMorePasses ? (passes.at(-1)?.beginsMs ?? 0) : Infinity;
}

/** Returns the shortest time range that shows each row's next pass and results, and lacks no pass. */
export function spanMs(shown: Row[], contacts: Contacts, now: number): number {
  const times = shown.flatMap(({ passes, work }) => [
    passes[0]?.beginsMs ?? now,
    ...work.slice(0, JOBS_PER_ROW_MAX).map(({ resultMs }) => resultMs),
  ]);
  const last = Math.max(now, ...times.filter(Number.isFinite));
  const span = SPANS_MS.find((span) => now + span > last) ?? Math.max(...SPANS_MS);
  return Math.max(SPAN_MIN_MS, Math.min(span, completeUntil(contacts) - now));
}

/** A pass on the timeline. Positions are fractions of the timeline's width. */
export interface Bar {
  pass: Contact;
  lane: number;
  /** Absent if no lane has space for the label. */
  labelAt: number | undefined;
}

/** Stacks passes into lanes so that their bars and labels do not overlap. */
export function stack(passes: Contact[], position: (ms: number) => number): Bar[] {
  const freeFrom = new Array<number>(LANES_MAX).fill(0);
  return passes
    .filter(({ beginsMs }) => position(beginsMs) < 1)
    .map((pass) => {
      const labelAt = Math.min(position(pass.beginsMs), 1 - LABEL_WIDTH);
      const lane = freeFrom.findIndex((from) => from <= labelAt);
      if (lane < 0) return { pass, lane: LANES_MAX - 1, labelAt: undefined };
      freeFrom[lane] = Math.max(position(pass.endsMs), labelAt + LABEL_WIDTH);
      return { pass, lane, labelAt };
    });
}

/**
 * Fetches the data of the timeline. In a large fleet, the first response covers only the next moments, so the
 * passes of the nodes that are shown are then fetched node by node.
 */
export async function loadContacts(
  mesh: MeshState,
  get: (path: string) => Promise<Contacts>,
): Promise<Contacts | undefined> {
  if (scheduledNodes(mesh).length === 0) return undefined;
  const path = `/v1/contacts?hours=${HOURS}&limit=200`;
  const all = await get(path);
  if (!all.hasMorePasses) return all;
  const parts: Contacts[] = [];
  for (const { node } of rows(mesh, all, all.atMs).slice(0, ROWS_MAX)) {
    parts.push(await get(`${path}&node=${node}`));
  }
  const until = Math.min(...parts.map(completeUntil));
  const passes = parts.flatMap((part) => part.passes).filter(({ beginsMs }) => beginsMs <= until);
  passes.sort((a, b) => a.beginsMs - b.beginsMs);
  return { ...all, passes, hasMorePasses: Number.isFinite(until) };
}
