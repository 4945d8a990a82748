// Status icons. Each differs in both shape and colour, for accessibility.

import type { InstanceView, NodeState, NodeView } from "./types";

/** In order: a filled circle, a half-filled circle, an empty circle, a triangle and a cross. */
export type Shape = "well" | "busy" | "away" | "warning" | "error";

const NODE_SHAPES: Record<NodeState, Shape> = {
  Alive: "well",
  Suspect: "busy",
  Dark: "away",
  Overdue: "warning",
  Down: "error",
  Left: "away",
};

export function nodeShape(node: NodeView): Shape {
  return NODE_SHAPES[node.state] ?? "busy";
}

export function instanceShape(instance: InstanceView): Shape {
  switch (instance.phase) {
    case "Running":
      return "well";
    case "Failed":
      return "error";
    case "Unplaced":
      return "warning";
    case "Draining":
      return "away";
    case "Elsewhere":
      return instance.elsewhereRuns ? "well" : "busy";
    default:
      return "busy";
  }
}

const PATHS: Record<Shape, string> = {
  well: "M6 1.5a4.5 4.5 0 1 1 0 9 4.5 4.5 0 0 1 0-9Z",
  busy: "M6 1.5a4.5 4.5 0 1 1 0 9 4.5 4.5 0 0 1 0-9Zm0 1.5v6a3 3 0 0 0 0-6Z",
  away: "M6 1.5a4.5 4.5 0 1 1 0 9 4.5 4.5 0 0 1 0-9ZM6 3a3 3 0 1 0 0 6 3 3 0 0 0 0-6Z",
  warning: "M6 1.2 11.2 10.5H.8L6 1.2Z",
  error: "M2.6 1.2 6 4.6l3.4-3.4 1.4 1.4L7.4 6l3.4 3.4-1.4 1.4L6 7.4l-3.4 3.4-1.4-1.4L4.6 6 1.2 2.6Z",
};

/** SVG paths of the icons, for drawing on a canvas. */
export const SHAPES = PATHS;

export function StatusIcon({ shape, label }: { shape: Shape; label?: string | undefined }) {
  return (
    <svg class={`mark ${shape}`} viewBox="0 0 12 12" role="img" aria-label={label} aria-hidden={!label}>
      {label && <title>{label}</title>}
      <path d={PATHS[shape]} fill-rule="evenodd" />
    </svg>
  );
}
