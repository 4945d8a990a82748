// How the paths of links and a node's NAT are displayed.

import type { NetworkView, PathView } from "./types";

/** `direct`, `over TCP`, `via NAME` or `no path`. */
export function pathSummary(path: PathView): string {
  switch (path.kind) {
    case "direct":
      return "direct";
    case "tcp":
      return "over TCP";
    case "relayed":
      return `via ${path.viaName}`;
    case "none":
      return "no path";
  }
}

/** The summary with the address and the reason. */
export function pathText(path: PathView): string {
  return `${pathSummary(path)}${path.address ? ` to ${path.address}` : ""}: ${path.why}`;
}

export function natText({ nat, observed: [seen] }: NetworkView): string {
  if (nat === "symmetric") return "symmetric: each peer sees a different port";
  if (nat === "undetermined" && seen) return `possibly symmetric: one peer sees this node at ${seen}`;
  if (nat === "none" || nat === "unknown") return nat;
  return `peers see this node at ${seen ?? "a translated address"}`;
}

/** The address at which this machine reaches a listener. */
export function localAddress(listens: string): string {
  return listens.replace(/^(0\.0\.0\.0|\[::\]):/, "localhost:");
}
