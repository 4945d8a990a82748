// The graph of which workload calls which.

import { useId, useMemo } from "preact/hooks";
import { type Cell, connectedGroups, layoutCalls, type Route } from "../traffic/call-graph";
import type { CallEdge } from "../traffic/types";
import { useLimit } from "./limit";

const GROUPS_MAX = 4;
const LABEL_CHARS_MAX = 24;
const CHAR_PX = 7.3;
const GAP_PX = 44;
const ROW_PX = 36;
const BOX_HEIGHT_PX = 26;
const MARGIN_PX = 8;
const KINDS: Record<string, string> = { http: "HTTP", call: "linked call", message: "message" };

interface Props {
  edges: CallEdge[];
  failing: string[];
}

export function Calls({ edges, failing }: Props) {
  const hasFailing = (group: CallEdge[]) =>
    Number(group.some(({ from, to }) => failing.includes(from) || failing.includes(to)));
  const [shown, more] = useLimit(
    connectedGroups(edges).sort((a, b) => hasFailing(b) - hasFailing(a)),
    GROUPS_MAX,
  );
  if (edges.length === 0) return null;
  return (
    <section class="calls">
      <h3>
        Calls <small>in the last hour</small>
      </h3>
      <div class="groups">
        {shown.map((group) => (
          <Group key={group[0]?.from} edges={group} failing={failing} />
        ))}
      </div>
      <p class="legend">
        {[...new Set(edges.map(({ kind }) => kind))].map((kind) => (
          <span key={kind}>
            <i class="line" data-kind={kind} /> {KINDS[kind] ?? kind}
          </span>
        ))}
      </p>
      {more}
    </section>
  );
}

function Group({ edges, failing }: Props) {
  const { workloads, routes, columns, rows } = useMemo(() => layoutCalls(edges), [JSON.stringify(edges)]);
  const arrow = useId();
  const boxPx = 16 + CHAR_PX * Math.max(...[...workloads.keys()].map((name) => label(name).length));
  return (
    <div>
      <svg
        width={columns * (boxPx + GAP_PX) - GAP_PX + 2}
        height={rows * ROW_PX + MARGIN_PX}
        aria-label="Calls between workloads"
      >
        <marker
          id={arrow}
          viewBox="0 0 8 8"
          refX="8"
          refY="4"
          markerWidth="6"
          markerHeight="6"
          orient="auto-start-reverse"
        >
          <path d="M0 0 8 4 0 8Z" />
        </marker>
        {routes.map((route) => {
          const { from, to, kind } = route.edge;
          const text = `${from} to ${to}: ${KINDS[kind] ?? kind}`;
          const marker = { [route.isReversed ? "marker-start" : "marker-end"]: `url(#${arrow})` };
          return (
            <path
              key={text}
              class={failing.includes(to) ? "edge bad" : "edge"}
              data-kind={kind}
              d={edgePath(route, boxPx)}
              {...marker}
            >
              <title>{text}</title>
            </path>
          );
        })}
        {[...workloads].map(([name, cell]) => {
          const { x, y } = leftEdge(cell, boxPx);
          return (
            <a key={name} href={`#/workloads/${name}`} class={failing.includes(name) ? "bad" : ""}>
              <title>{name}</title>
              <rect x={x} y={y - BOX_HEIGHT_PX / 2} width={boxPx} height={BOX_HEIGHT_PX} rx="6" />
              <text x={x + boxPx / 2} y={y}>
                {label(name)}
              </text>
            </a>
          );
        })}
      </svg>
    </div>
  );
}

function label(name: string): string {
  return name.length > LABEL_CHARS_MAX ? `${name.slice(0, LABEL_CHARS_MAX - 1)}…` : name;
}

function leftEdge({ column, row }: Cell, boxPx: number): { x: number; y: number } {
  return { x: 1 + column * (boxPx + GAP_PX), y: MARGIN_PX + (row + 0.5) * ROW_PX };
}

function edgePath({ cells, isReversed }: Route, boxPx: number): string {
  const points = cells.map((cell) => leftEdge(cell, boxPx));
  // The offset separates the two directions between a pair of workloads.
  const offset = isReversed ? 8 : 0;
  const segments = points.map(({ x, y }, i) => {
    const isSelfCall = points.length === 1;
    if (isSelfCall) return `M${x + boxPx - 28} ${y - BOX_HEIGHT_PX / 2}c0 -12 18 -12 18 0`;
    const before = points[i - 1];
    if (!before) return `M${x + boxPx} ${y + offset}`;
    const curve = `c${GAP_PX / 2} 0 ${GAP_PX / 3} ${y - before.y} ${GAP_PX - 6} ${y - before.y}`;
    return `${curve}H${i < points.length - 1 ? x + boxPx : x}`;
  });
  return segments.join("");
}
