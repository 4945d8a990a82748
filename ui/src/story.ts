// What a newcomer wants to know first: how the mesh is, and what wants to be looked at.

import type { Picture } from "./picture";
import { nextPasses, openPasses } from "./sky";
import { groupShape, groupState, progress, worstFirst } from "./stores";
import type { Sky, WorkloadView } from "./types";
import { count, countdown, listed, span } from "./words";

/** A workload that changed so lately is given time to come up. */
const COMES_UP_MS = 60_000;

export type Tone = "well" | "busy" | "warning" | "error";

/** Something that a person should look at. */
export interface Concern {
  tone: "warning" | "error";
  title: string;
  text?: string | undefined;
  /** A command that tells more, or mends it. */
  command?: string | undefined;
  /** A place on this page that tells more. */
  place?: string | undefined;
}

export interface Story {
  tone: Tone;
  headline: string;
  detail: string;
}

/** All that wants to be looked at, the worst first. */
export function concerns(picture: Picture, clock: number): Concern[] {
  const all = [
    ...workloadConcerns(picture, clock),
    ...nodeConcerns(picture, clock),
    ...zoneConcerns(picture),
    ...findingConcerns(picture),
  ];
  return all.sort((a, b) => Number(b.tone === "error") - Number(a.tone === "error"));
}

function workloadConcerns(picture: Picture, clock: number): Concern[] {
  const found: Concern[] = [];
  for (const workload of picture.workloads.values()) {
    const { name, running, replicas, generation, rolledBackTo } = workload;
    if (workload.deleted) continue;
    const place = `/workloads/${name}`;
    if (rolledBackTo !== undefined) {
      const title = `${name} went back to generation ${rolledBackTo}`;
      const text = `Generation ${generation} did not come up.`;
      found.push({ tone: "warning", title, text, command: `orbweave rollout status ${name}`, place });
    }
    if (running >= replicas || comesUp(picture, workload, clock)) continue;
    const lacking = [...picture.instances.values()].find(
      (instance) => instance.workload === name && instance.phase !== "Running",
    );
    found.push({
      tone: running === 0 ? "error" : "warning",
      title: running === 0 ? `${name} does not run` : `${name} runs ${running} of ${replicas} replicas`,
      text: lacking?.note || undefined,
      command: `orbweave why ${name}/${lacking?.slot ?? 0}`,
      place,
    });
  }
  return found;
}

/** Whether what is missing of a workload is on its way. */
function comesUp(picture: Picture, workload: WorkloadView, clock: number): boolean {
  if (picture.now(clock) - workload.createdMs < COMES_UP_MS) return true;
  const missing = [...picture.instances.values()].filter(
    (instance) => instance.workload === workload.name && instance.phase !== "Running",
  );
  const isPrepared = (phase: string) => ["Claimed", "Fetching", "Compiling", "Starting"].includes(phase);
  return missing.length > 0 && missing.every((instance) => isPrepared(instance.phase));
}

function nodeConcerns(picture: Picture, clock: number): Concern[] {
  const found: Concern[] = [];
  for (const node of picture.nodes.values()) {
    const place = `/nodes/${node.id}`;
    const silence =
      node.lastHeardMs === undefined ? "" : ` for ${span(clock - node.toldAt + node.lastHeardMs)}`;
    if (node.state === "Down") {
      const text = node.scheduled
        ? `It was in reach, and was not heard${silence}. Its replicas are replaced.`
        : `It was not heard${silence}. Its replicas are replaced. On its machine, start it again:`;
      const command = node.scheduled ? undefined : "orbweave up -d";
      found.push({ tone: "warning", title: `${node.name} is down`, text, command, place });
    } else if (node.state === "Overdue") {
      const text = `It was in reach, and was not heard${silence}. Its replicas stay for now.`;
      found.push({ tone: "warning", title: `${node.name} is overdue`, text, place });
    }
  }
  return found;
}

function zoneConcerns(picture: Picture): Concern[] {
  const found: Concern[] = [];
  for (const { name, state } of picture.zones.values()) {
    if (state === "Lost") {
      const text = "None of its gateways is heard. Other zones take its replicas over.";
      found.push({ tone: "error", title: `Zone ${name} is lost`, text, command: "orbweave zones" });
    } else if (state === "Split") {
      const text = "Its gateways do not follow one leader: its nodes do not all hear one another.";
      found.push({ tone: "warning", title: `Zone ${name} is split`, text, command: "orbweave zones" });
    }
  }
  return found;
}

function findingConcerns(picture: Picture): Concern[] {
  // That nodes are down is told by node.
  const findings = (picture.status?.findings ?? []).filter((finding) => finding.code !== "member-down");
  return findings.map(({ level, what, fix }) => ({
    tone: level === "error" ? "error" : "warning",
    title: capital(what),
    text: fix ? capital(fix) : undefined,
  }));
}

function capital(text: string): string {
  return text.charAt(0).toUpperCase() + text.slice(1);
}

/** The mesh in a few sentences. */
export function story(picture: Picture, sky: Sky | undefined, found: Concern[], clock: number): Story {
  const workloads = [...picture.workloads.values()].filter((workload) => !workload.deleted);
  const detail = [inNumbers(picture, workloads), sky && inReach(picture, sky, clock)]
    .filter(Boolean)
    .join(" ");
  const [worst] = found;
  if (worst) {
    const headline = found.length === 1 ? `${worst.title}.` : `${found.length} things to look at.`;
    return { tone: worst.tone, headline, detail };
  }
  const coming = workloads.filter(({ running, replicas }) => running < replicas);
  if (coming.length > 0) {
    const names = listed(coming.map(({ name }) => name));
    const headline = `${names} ${coming.length === 1 ? "is" : "are"} coming up.`;
    return { tone: "busy", headline, detail };
  }
  const unsure = [...picture.nodes.values()].filter(({ state }) => state === "Suspect");
  if (unsure.length > 0) {
    const headline = `${listed(unsure.map(({ name }) => name))} did not answer just now.`;
    return { tone: "busy", headline, detail };
  }
  // Findings report these with advice, but arrive separately: never claim that all is well meanwhile.
  const [data] = worstFirst([...picture.stores.values()]);
  if (data && groupShape(data) !== "well") {
    const tone = data.health === "unavailable" ? "error" : "warning";
    return data.change && groupShape(data) === "busy"
      ? {
          tone: "busy",
          headline: `The data of ${data.name} is moving: ${progress(data.change)} % copied.`,
          detail,
        }
      : { tone, headline: `The data of ${data.name}: ${groupState(data)}.`, detail };
  }
  const isNew = workloads.length === 0 && picture.now(clock) > 0;
  return { tone: "well", headline: isNew ? "Ready for work." : "All is well.", detail };
}

function inNumbers(picture: Picture, workloads: WorkloadView[]): string {
  const all = picture.byZone();
  // Of some zones no more is known than how many nodes they have.
  const members = all.reduce((sum, { zone, nodes }) => sum + (nodes.length || zone.members), 0);
  const zones = all.length > 1 ? ` in ${count(all.length, "zone")}` : "";
  const running = workloads.reduce((sum, workload) => sum + workload.running, 0);
  const work =
    workloads.length === 0
      ? "Nothing is deployed yet."
      : `${count(running, "replica")} of ${count(workloads.length, "workload")} ${running === 1 ? "runs" : "run"} on ${members === 1 ? "it" : "them"}.`;
  return `${picture.status?.meshName ?? "This"} is a mesh of ${count(members, "node")}${zones}. ${work}`;
}

/** Which satellites can be reached, or when the next one can. */
function inReach(picture: Picture, sky: Sky, clock: number): string {
  const [now, passes] = [picture.now(clock), picture.passes(sky)];
  const open = new Set(openPasses(passes, now).map(({ node }) => node));
  if (open.size > 0) {
    const names = [...open].map((id) => picture.nodeName(id));
    return `${listed(names)} ${open.size === 1 ? "is" : "are"} in reach.`;
  }
  const [next] = nextPasses(passes, now);
  return next ? `${picture.nodeName(next.node)} is in reach in ${countdown(next.beginsMs - now)}.` : "";
}
