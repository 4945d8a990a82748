// Derives the problems that need the operator's attention.

import { formatCount, formatDuration, formatList } from "./format";
import type { MeshState } from "./mesh-state";
import type { Traffic } from "./traffic/state";
import type { Degraded } from "./traffic/types";
import type { WorkloadView } from "./types";

const MISSING_NAMES_MAX = 10;
/** Grace period after a deployment, in which missing replicas are not a problem. */
const STARTUP_GRACE_MS = 60_000;

/** A problem that needs the operator's attention. */
export interface Problem {
  tone: "warning" | "error";
  title: string;
  text?: string | undefined;
  /** A command that diagnoses or fixes the problem. */
  command?: string | undefined;
  /** The route of the related detail page. */
  href?: string | undefined;
  workload?: string;
}

/** Returns all problems, errors first. */
export function findProblems(mesh: MeshState, traffic: Traffic, clock: number): Problem[] {
  const all = [
    ...reportProblems(traffic),
    ...[...mesh.workloads.values()].flatMap((workload) => workloadProblems(mesh, traffic, workload, clock)),
    ...nodeProblems(mesh, clock),
    ...zoneProblems(mesh),
    ...findingProblems(mesh, traffic),
  ];
  return all.sort((a, b) => Number(b.tone === "error") - Number(a.tone === "error"));
}

/** Returns whether the problem is a workload that is not serving. A workload has at most one of these. */
export function isFailure(problem: Problem): problem is Problem & { workload: string } {
  return problem.tone === "error" && problem.workload !== undefined;
}

export function failingWorkloads(problems: Problem[]): string[] {
  return problems.filter(isFailure).map(({ workload }) => workload);
}

/** Returns the reasons why the traffic shown is incomplete. */
export function reportProblems({ error, historyError, missing }: Traffic): Problem[] {
  const warning = (title: string, text: string): Problem => ({ tone: "warning", title, text });
  if (error) return [warning("Traffic data is unavailable", `${capitalize(error)}. Retrying.`)];
  const problems = [];
  if (historyError)
    problems.push(warning("Traffic history is unavailable", `${capitalize(historyError)}. Retrying.`));
  if (missing.length > 0)
    problems.push(
      warning("Traffic data is incomplete", `No report from ${formatList(missing, MISSING_NAMES_MAX)}.`),
    );
  return problems;
}

function workloadProblems(
  mesh: MeshState,
  traffic: Traffic,
  workload: WorkloadView,
  clock: number,
): Problem[] {
  const { name, generation, rolledBackTo, deleted } = workload;
  if (deleted) return [];
  const shortage = replicaProblem(mesh, workload, clock);
  const problems = shortage ? [shortage] : [];
  const degraded = traffic.workloads.get(name)?.degraded;
  // If no replica runs, that explains the failed requests.
  if (degraded && shortage?.tone !== "error") {
    problems.push({ tone: "error", title: `${name} is failing`, text: describeFailures(degraded) });
  }
  if (rolledBackTo !== undefined) {
    const title = `${name} was rolled back to generation ${rolledBackTo}`;
    const text = `Generation ${generation} failed.`;
    problems.push({ tone: "warning", title, text, command: `orbweave rollout status ${name}` });
  }
  return problems.map((problem) => ({ ...problem, workload: name, href: `/workloads/${name}` }));
}

function describeFailures({ failures, requests, windowSeconds, error }: Degraded): string {
  const share = `${failures.toLocaleString("en")} of ${formatCount(requests, "request")}`;
  return `${share} failed in the last ${windowSeconds} s, most often with: ${error}`;
}

function replicaProblem(mesh: MeshState, workload: WorkloadView, clock: number): Problem | undefined {
  const { name, running, replicas } = workload;
  if (running >= replicas || isStarting(mesh, workload, clock)) return undefined;
  const missing = [...mesh.instances.values()].find(
    (instance) => instance.workload === name && instance.phase !== "Running",
  );
  return {
    tone: running === 0 ? "error" : "warning",
    title: running === 0 ? `${name} is not running` : `${name} is running ${running} of ${replicas} replicas`,
    text: missing?.note || undefined,
    command: `orbweave why ${name}/${missing?.slot ?? 0}`,
  };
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

function findingProblems(mesh: MeshState, traffic: Traffic): Problem[] {
  // Down nodes are already reported individually, and so are degraded workloads while there is a report.
  const duplicates = traffic.now ? ["member-down", "workload-degraded"] : ["member-down"];
  const findings = (mesh.status?.findings ?? []).filter(({ code }) => !duplicates.includes(code));
  return findings.map(({ code, level, what, fix }) => ({
    tone: level === "error" || code === "workload-degraded" ? "error" : "warning",
    title: capitalize(what),
    text: fix ? capitalize(fix) : undefined,
  }));
}

function capitalize(text: string): string {
  return text.charAt(0).toUpperCase() + text.slice(1);
}
