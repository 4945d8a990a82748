// The mesh as the node sees it, put together from the lines of its stream.

import type {
  GroupView,
  InstanceView,
  LinkView,
  MeshEvent,
  NetworkView,
  NodeView,
  Pass,
  PathView,
  RolloutView,
  Sky,
  Status,
  WorkloadView,
  ZoneView,
} from "./types";

/** Events that are kept. */
const EVENTS_MAX = 1_000;

/** A line of `GET /v1/live`: a thing, or the time at which all things before it were so. */
export interface Line {
  kind?: string;
  id?: string;
  value?: unknown;
  at?: number;
  skipped?: number;
}

/** Something, and when this page was told, by the clock of this machine. */
export type Told<T> = T & { toldAt: number };

export class Picture {
  /** The time that it holds for, by the node's clock; 0 until it is complete. */
  at = 0;
  /** How far the node's clock is ahead of this machine's. */
  ahead = 0;
  status: Told<Status> | undefined;
  network: NetworkView | undefined;
  mayChange = false;
  instancesLeftOut = 0;
  events: MeshEvent[] = [];
  readonly nodes = new Map<string, Told<NodeView>>();
  readonly zones = new Map<string, Told<ZoneView>>();
  readonly workloads = new Map<string, Told<WorkloadView>>();
  readonly instances = new Map<string, Told<InstanceView>>();
  readonly rollouts = new Map<string, Told<RolloutView>>();
  /** Stored data, by the workload that owns it. */
  readonly stores = new Map<string, Told<GroupView>>();
  /** The workloads that a revocation stopped. */
  readonly stopped = new Map<string, Told<{ reason: string }>>();
  /** When other zones told of their nodes, by the node's clock. */
  readonly beyond = new Map<string, Told<{ atMs: number }>>();
  readonly links = new Map<string, Told<LinkView>>();
  /** The paths of this node's links, by peer. */
  readonly paths = new Map<string, Told<PathView>>();

  /** Takes a line in. */
  take(line: Line, now: number): void {
    if (line.at !== undefined) {
      this.at = line.at;
      this.ahead = line.at - now;
      return;
    }
    const { kind, id = "", value } = line;
    switch (kind) {
      case "event":
        this.add(value as MeshEvent);
        break;
      case "status":
        this.status = { ...(value as Status), toldAt: now };
        break;
      case "network":
        this.network = value as NetworkView | undefined;
        break;
      case "path":
        set(this.paths, id, value, now);
        break;
      case "reader":
        this.mayChange = (value as { mayChange: boolean }).mayChange;
        break;
      case "leftOut":
        this.instancesLeftOut = (value as number | undefined) ?? 0;
        break;
      case "instance":
        this.follow(id, value as InstanceView | undefined, now);
        set(this.instances, id, value, now);
        break;
      case "node":
        set(this.nodes, id, value, now);
        break;
      case "zone":
        set(this.zones, id, value, now);
        break;
      case "workload":
        set(this.workloads, id, value, now);
        break;
      case "rollout":
        set(this.rollouts, id, value, now);
        break;
      case "store":
        set(this.stores, id, value, now);
        break;
      case "stopped":
        set(this.stopped, id, value, now);
        break;
      case "beyond":
        set(this.beyond, id, value, now);
        break;
      case "link":
        set(this.links, id, value, now);
        break;
      // A later version may tell of more.
    }
  }

  /** Goes on from what was known before the stream broke off: the node may have forgotten events. */
  continue(before: Picture): void {
    const key = (event: MeshEvent) => `${event.atMs} ${event.node} ${event.kind} ${event.text}`;
    const known = new Set(this.events.map(key));
    const others = before.events.filter((event) => !known.has(key(event)));
    this.events = [...others, ...this.events].sort((a, b) => a.atMs - b.atMs).slice(-EVENTS_MAX);
  }

  /** The time now, by the node's clock. */
  now(clock: number): number {
    return clock + this.ahead;
  }

  nodeName(id: string): string {
    return this.nodes.get(id)?.name ?? id.slice(0, 10);
  }

  /** Whether a node takes part, be it out of reach as planned. */
  isThere(id: string): boolean {
    const state = this.nodes.get(id)?.state;
    return state !== undefined && state !== "Down" && state !== "Left";
  }

  /** Passes that are open and those to come, in their order: those at both ends of which somebody lives. */
  passes(sky: Sky): Pass[] {
    return sky.passes.filter(
      ({ node, station }) => this.isThere(node) && (!station || this.isThere(station)),
    );
  }

  /** Nodes by zone, that of the answering node first. */
  byZone(): { zone: ZoneView; nodes: Told<NodeView>[] }[] {
    const zones = [...this.zones.values()].sort((a, b) => Number(b.own) - Number(a.own));
    const nodes = [...this.nodes.values()].filter((node) => node.state !== "Left");
    return zones.map((zone) => ({ zone, nodes: nodes.filter((node) => node.zone === zone.name) }));
  }

  /** A text with the names of nodes that it calls by the beginning of their ids. */
  named(text: string): string {
    return text.replace(/\b[0-9a-f]{10}\b/g, (id) => this.byShortId(id)?.name ?? id);
  }

  private byShortId(id: string): NodeView | undefined {
    for (const node of this.nodes.values()) if (node.id.startsWith(id)) return node;
    return undefined;
  }

  private add(event: MeshEvent): void {
    this.events.push(event);
    if (this.events.length > 2 * EVENTS_MAX) this.events.splice(0, EVENTS_MAX);
  }

  /** Nodes tell events of their own alone: that a replica runs elsewhere is seen by its claim. */
  private follow(id: string, is: InstanceView | undefined, now: number): void {
    const before = this.instances.get(id)?.phase;
    const isNew = is?.phase === "Running" && before !== "Running" && this.at > 0;
    if (!isNew || !is.node || this.nodes.get(is.node)?.self) return;
    const { workload, slot, node } = is;
    const text = `${workload}/${slot} runs`;
    this.add({ atMs: this.now(now), node, kind: "started", workload, slot, text });
  }
}

function set<T>(things: Map<string, Told<T>>, id: string, value: unknown, now: number): void {
  if (value === undefined) things.delete(id);
  else things.set(id, { ...(value as T), toldAt: now });
}
