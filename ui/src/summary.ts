// Derives the mesh's health summary and its list of problems.

import { formatCount, formatCountdown, formatDuration, formatList } from "./format";
import type { MeshState } from "./mesh-state";
import { nextPasses, openPasses } from "./sky";
import { groupShape, groupState, progress, worstFirst } from "./stores";
import type { Sky, WorkloadView } from "./types";

/** Grace period after a deployment, in which missing replicas are not a problem. */
const STARTUP_GRACE_MS = 60_000;

export type Tone = "well" | "busy" | "warning" | "error";

/** A problem that needs the operator's attention. */
export interface Problem {
  tone: "warning" | "error";
  title: string;
  text?: string | undefined;
  /** A command that diagnoses or fixes the problem. */
  command?: string | undefined;
  /** The route of the related detail page. */
  href?: string | undefined;
}

export interface Summary {
  tone: Tone;
  headline: string;
  detail: string;
}

/** Returns all problems, errors first. */
export function findProblems(mesh: MeshState, clock: number): Problem[] {
  const all = [
    ...workloadProblems(mesh, clock),
    ...nodeProblems(mesh, clock),
    ...zoneProblems(mesh),
    ...findingProblems(mesh),
  ];
  return all.sort((a, b) => Number(b.tone === "error") - Number(a.tone === "error"));
}

function workloadProblems(mesh: MeshState, clock: number): Problem[] {
  const problems: Problem[] = [];
  for (const workload of mesh.workloads.values()) {
    const { name, running, replicas, generation, rolledBackTo } = workload;
    if (workload.deleted) continue;
    const href = `/workloads/${name}`;
    if (rolledBackTo !== undefined) {
      const title = `${name} was rolled back to generation ${rolledBackTo}`;
      const text = `Generation ${generation} failed to start.`;
      problems.push({ tone: "warning", title, text, command: `orbweave rollout status ${name}`, href });
    }
    if (running >= replicas || isStarting(mesh, workload, clock)) continue;
    const missing = [...mesh.instances.values()].find(
      (instance) => instance.workload === name && instance.phase !== "Running",
    );
    problems.push({
      tone: running === 0 ? "error" : "warning",
      title:
        running === 0 ? `${name} is not running` : `${name} is running ${running} of ${replicas} replicas`,
      text: missing?.note || undefined,
      command: `orbweave why ${name}/${missing?.slot ?? 0}`,
      href,
    });
  }
  return problems;
}

/** Returns whether the workload is in its grace period, or all its missing replicas are starting. */
function isStarting(mesh: MeshState, workload: WorkloadView, clock: number): boolean {
  if (mesh.now(clock) - workload.createdMs < STARTUP_GRACE_MS) return true;
  const missing = [...mesh.instances.values()].filter(
    (instance) => instance.workload === workload.name && instance.phase !== "Running",
  );
  const isStartupPhase = (phase: string) => ["Claimed", "Fetching", "Compiling", "Starting"].includes(phase);
  return missing.length > 0 && missing.every((instance) => isStartupPhase(instance.phase));
}

function nodeProblems(mesh: MeshState, clock: number): Problem[] {
  const problems: Problem[] = [];
  for (const node of mesh.nodes.values()) {
    const href = `/nodes/${node.id}`;
    const unseenFor =
      node.lastHeardMs === undefined
        ? ""
        : ` for ${formatDuration(clock - node.receivedAt + node.lastHeardMs)}`;
    if (node.state === "Down") {
      const text = node.scheduled
        ? `It missed a scheduled contact and has not been seen${unseenFor}. Its replicas are rescheduled.`
        : `It has not been seen${unseenFor}. Its replicas are rescheduled. To restart it, run on its machine:`;
      const command = node.scheduled ? undefined : "orbweave up -d";
      problems.push({ tone: "warning", title: `${node.name} is down`, text, command, href });
    } else if (node.state === "Overdue") {
      const text = `It missed a scheduled contact and has not been seen${unseenFor}. It keeps its replicas for now.`;
      problems.push({ tone: "warning", title: `${node.name} is overdue`, text, href });
    }
  }
  return problems;
}

function zoneProblems(mesh: MeshState): Problem[] {
  const problems: Problem[] = [];
  for (const { name, state } of mesh.zones.values()) {
    if (state === "Lost") {
      const text = "None of its gateways is reachable. Other zones take over its replicas.";
      problems.push({ tone: "error", title: `Zone ${name} is lost`, text, command: "orbweave zones" });
    } else if (state === "Split") {
      const text = "Its gateways disagree on the leader: some of its nodes cannot reach each other.";
      problems.push({ tone: "warning", title: `Zone ${name} is split`, text, command: "orbweave zones" });
    }
  }
  return problems;
}

function findingProblems(mesh: MeshState): Problem[] {
  // Down nodes are already reported individually.
  const findings = (mesh.status?.findings ?? []).filter((finding) => finding.code !== "member-down");
  return findings.map(({ level, what, fix }) => ({
    tone: level === "error" ? "error" : "warning",
    title: capitalize(what),
    text: fix ? capitalize(fix) : undefined,
  }));
}

function capitalize(text: string): string {
  return text.charAt(0).toUpperCase() + text.slice(1);
}

/** Returns the headline and a short description of the mesh. */
export function summarize(
  mesh: MeshState,
  sky: Sky | undefined,
  problems: Problem[],
  clock: number,
): Summary {
  const workloads = [...mesh.workloads.values()].filter((workload) => !workload.deleted);
  const detail = [describeSize(mesh, workloads), sky && describeContacts(mesh, sky, clock)]
    .filter(Boolean)
    .join(" ");
  const [worst] = problems;
  if (worst) {
    const headline =
      problems.length === 1 ? `${worst.title}.` : `${problems.length} problems need attention.`;
    return { tone: worst.tone, headline, detail };
  }
  const starting = workloads.filter(({ running, replicas }) => running < replicas);
  if (starting.length > 0) {
    const names = formatList(starting.map(({ name }) => name));
    const headline = `${names} ${starting.length === 1 ? "is" : "are"} starting.`;
    return { tone: "busy", headline, detail };
  }
  const suspects = [...mesh.nodes.values()].filter(({ state }) => state === "Suspect");
  if (suspects.length > 0) {
    const headline = `${formatList(suspects.map(({ name }) => name))} may be down.`;
    return { tone: "busy", headline, detail };
  }
  // Findings report these with advice, but arrive separately: never claim that all is well meanwhile.
  const [data] = worstFirst([...mesh.stores.values()]);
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
  const isNew = workloads.length === 0 && mesh.now(clock) > 0;
  return { tone: "well", headline: isNew ? "Ready for work." : "All is well.", detail };
}

function describeSize(mesh: MeshState, workloads: WorkloadView[]): string {
  const all = mesh.byZone();
  // For some zones, only the member count is available.
  const members = all.reduce((sum, { zone, nodes }) => sum + (nodes.length || zone.members), 0);
  const zones = all.length > 1 ? ` in ${formatCount(all.length, "zone")}` : "";
  const running = workloads.reduce((sum, workload) => sum + workload.running, 0);
  const work =
    workloads.length === 0
      ? "Nothing is deployed yet."
      : `${formatCount(running, "replica")} of ${formatCount(workloads.length, "workload")} ${running === 1 ? "runs" : "run"} on ${members === 1 ? "it" : "them"}.`;
  return `${mesh.status?.meshName ?? "This"} is a mesh of ${formatCount(members, "node")}${zones}. ${work}`;
}

/** Describes the satellites in contact, or the next contact. */
function describeContacts(mesh: MeshState, sky: Sky, clock: number): string {
  const [now, passes] = [mesh.now(clock), mesh.passes(sky)];
  const open = new Set(openPasses(passes, now).map(({ node }) => node));
  if (open.size > 0) {
    const names = [...open].map((id) => mesh.nodeName(id));
    return `${formatList(names)} ${open.size === 1 ? "is" : "are"} in contact.`;
  }
  const [next] = nextPasses(passes, now);
  return next
    ? `${mesh.nodeName(next.node)} will be in contact in ${formatCountdown(next.beginsMs - now)}.`
    : "";
}
