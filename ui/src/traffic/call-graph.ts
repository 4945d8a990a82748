// Lays out calls between workloads on a grid, with callers to the left of their callees.

import { compareNames } from "../format";
import type { CallEdge } from "./types";

export interface Cell {
  column: number;
  row: number;
}

export interface Route {
  edge: CallEdge;
  /** One cell per column, from left to right. The inner cells contain no workload. */
  cells: Cell[];
  /** Whether the edge closes a cycle, and so points to the left. */
  isReversed: boolean;
}

export interface CallGraph {
  workloads: Map<string, Cell>;
  routes: Route[];
  columns: number;
  rows: number;
}

/** Splits edges into connected groups, the largest first. */
export function connectedGroups(edges: CallEdge[]): CallEdge[][] {
  const parents = new Map<string, string>();
  const root = (name: string): string => {
    const parent = parents.get(name);
    return parent === undefined ? name : root(parent);
  };
  for (const { from, to } of edges) if (root(from) !== root(to)) parents.set(root(to), root(from));
  const groups = new Map<string, CallEdge[]>();
  for (const edge of edges) groups.set(root(edge.from), [...(groups.get(root(edge.from)) ?? []), edge]);
  return [...groups.values()].sort((a, b) => b.length - a.length);
}

export function layoutCalls(edges: CallEdge[]): CallGraph {
  const workloads = assignColumns(edges);
  const routes = edges.flatMap((edge) => {
    const [from, to] = [workloads.get(edge.from), workloads.get(edge.to)];
    return from && to ? [route(edge, from, to)] : [];
  });
  const cells = [...new Set([...workloads.values(), ...routes.flatMap((route) => route.cells)])];
  const length = Math.max(0, ...cells.map(({ column }) => column + 1));
  const columns = Array.from({ length }, (_, i) => cells.filter(({ column }) => column === i));
  const rows = Math.max(0, ...columns.map((column) => column.length));
  for (const column of columns) assignRows(column, routes, rows);
  return { workloads, routes, columns: length, rows };
}

/** Puts each workload one column after its last caller, ignoring the edges that close a cycle. */
function assignColumns(edges: CallEdge[]): Map<string, Cell> {
  const callers = (name: string) => edges.filter(({ to }) => to === name).map(({ from }) => from);
  const visited = new Set<string>();
  const order: string[] = [];
  const visit = (name: string) => {
    if (visited.has(name)) return;
    visited.add(name);
    for (const { from, to } of edges) if (from === name) visit(to);
    order.unshift(name);
  };
  const names = [...new Set(edges.map(({ from }) => from))];
  for (const name of [...names.filter((name) => callers(name).length === 0), ...names]) visit(name);
  const cells = new Map<string, Cell>();
  for (const name of order) {
    const column = 1 + Math.max(-1, ...callers(name).map((caller) => cells.get(caller)?.column ?? -1));
    cells.set(name, { column, row: 0 });
  }
  return new Map([...cells].sort(([a], [b]) => compareNames(a, b)));
}

function route(edge: CallEdge, from: Cell, to: Cell): Route {
  const isReversed = from.column > to.column;
  const [left, right] = isReversed ? [to, from] : [from, to];
  const cells = [left];
  for (let column = left.column + 1; column < right.column; column++) cells.push({ column, row: 0 });
  if (left !== right) cells.push(right);
  return { edge, cells, isReversed };
}

/** Centres a column, and orders it by the mean row of each cell's left neighbours to reduce crossings. */
function assignRows(column: Cell[], routes: Route[], rows: number): void {
  const ranked = column.map((cell) => {
    const neighbours = routes.flatMap(({ cells }) => cells[cells.indexOf(cell) - 1] ?? []);
    return { cell, mean: neighbours.reduce((sum, { row }) => sum + row / neighbours.length, 0) };
  });
  ranked.sort((a, b) => a.mean - b.mean);
  for (const [i, { cell }] of ranked.entries()) cell.row = i + (rows - column.length) / 2;
}
