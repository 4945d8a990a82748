// The timeline of passes and of the work that is planned for them.

import {
  HOURS,
  isLate,
  JOBS_PER_ROW_MAX,
  LABEL_WIDTH,
  ROWS_MAX,
  type Row,
  rows,
  spanMs,
  stack,
  type Work,
} from "../contacts";
import {
  formatBytes,
  formatCount,
  formatCountdown,
  formatDuration,
  formatTimeOfDay,
  formatTimestamp,
} from "../format";
import type { MeshState } from "../mesh-state";
import { StatusIcon } from "../shape";
import type { Contact, Contacts } from "../types";
import { Command } from "./command";

const STAGES: Record<Work["stage"], string> = {
  upload: "to be uploaded",
  queued: "queued on board",
  running: "running",
  download: "to be downloaded",
};

interface Props {
  mesh: MeshState;
  contacts: Contacts;
  clock: number;
  /** Whether the page has no details of jobs to link to. */
  hasNoJobPages?: boolean;
}

/** The values that all parts of the timeline need. */
interface Chart {
  mesh: MeshState;
  now: number;
  /** Converts a time to a fraction of the timeline's width, from 0 to 1. */
  position: (ms: number) => number;
  hasJobPages: boolean;
}

export function Passes({ mesh, contacts, clock, hasNoJobPages }: Props) {
  const now = mesh.now(clock);
  const all = rows(mesh, contacts, now);
  if (all.length === 0) return null;
  // Sorting by name keeps the rows in place while their passes come and go.
  const byName = (a: Row, b: Row) =>
    mesh.nodeName(a.node).localeCompare(mesh.nodeName(b.node), "en", { numeric: true });
  const shown = all.slice(0, ROWS_MAX).sort(byName);
  const span = spanMs(shown, contacts, now);
  const position = (ms: number) => Math.max(0, Math.min(1, (ms - now) / span));
  const chart = { mesh, now, position, hasJobPages: !hasNoJobPages };
  const late = new Set(all.flatMap(({ work }) => work.filter(isLate).map(({ job }) => job))).size;
  return (
    <section class="passes">
      <h2>Passes {late > 0 && <small class="late">{formatCount(late, "job")} late</small>}</h2>
      <p class="axis" aria-hidden="true">
        <span>now</span>
        <span>{formatTime(now + span / 2, now)}</span>
        <span>{formatTime(now + span, now)} UTC</span>
      </p>
      <ul>
        {shown.map((row) => (
          <NodeRow key={row.node} row={row} chart={chart} isComplete={!contacts.hasMorePasses} />
        ))}
      </ul>
      {contacts.work.length > 0 && <Key />}
      {all.length > ROWS_MAX && (
        <p class="more">
          and {formatCount(all.length - ROWS_MAX, "more node")}: <Command text="orbweave contacts" />
        </p>
      )}
    </section>
  );
}

function NodeRow({ row, chart, isComplete }: { row: Row; chart: Chart; isComplete: boolean }) {
  const { mesh, now, position } = chart;
  const { node, passes, work } = row;
  const bars = stack(passes, position);
  const none = isComplete ? `no pass in the next ${HOURS} h` : "";
  return (
    <li data-passes={node}>
      <p class="caption">
        <a href={`#/nodes/${node}`}>{mesh.nodeName(node)}</a>
        <span>{passes[0] ? describeNext(passes[0], chart) : none}</span>
      </p>
      <div class="lanes" style={{ "--lanes": Math.max(0, ...bars.map(({ lane }) => lane)) + 1 }}>
        {bars.map(({ pass, lane, labelAt }) => (
          <div key={`${pass.station} ${pass.endsMs}`} style={{ "--lane": lane }}>
            {labelAt !== undefined && (
              <span aria-hidden="true" style={{ left: percent(labelAt), width: percent(LABEL_WIDTH) }}>
                {mesh.nodeName(pass.station)}
              </span>
            )}
            <Mark
              kind={pass.beginsMs <= now ? "pass open" : "pass"}
              from={position(pass.beginsMs)}
              to={position(pass.endsMs)}
              text={describePass(pass, chart)}
            />
          </div>
        ))}
      </div>
      {work.slice(0, JOBS_PER_ROW_MAX).map((one) => (
        <WorkRow key={one.job} work={one} passes={bars.map(({ pass }) => pass)} chart={chart} />
      ))}
      {work.length > JOBS_PER_ROW_MAX && (
        <p class="more">and {formatCount(work.length - JOBS_PER_ROW_MAX, "more job")}</p>
      )}
    </li>
  );
}

function WorkRow({ work, passes, chart }: { work: Work; passes: Contact[]; chart: Chart }) {
  const { mesh, now, position } = chart;
  const { job, batches, stage, startsMs, resultMs, deadlineMs } = work;
  const transfers = passes.flatMap((pass) =>
    pass.queued.filter((queued) => queued.job === job).map((queued) => ({ pass, ...queued })),
  );
  const moment = (kind: string, name: string, ms: number | undefined) =>
    ms !== undefined &&
    position(ms) < 1 && <Mark kind={kind} from={position(ms)} text={`${name} ${formatTimestamp(ms)}`} />;
  return (
    <div class="work" data-work={job} data-late={isLate(work)}>
      <div class="course">
        <i class="wait" style={{ width: percent(position(resultMs)) }} />
        {transfers.map(({ pass, direction, bytes }) => (
          <Mark
            key={`${pass.station} ${pass.endsMs} ${direction}`}
            kind={direction}
            from={position(pass.beginsMs)}
            to={position(pass.endsMs)}
            text={`${direction}load of ${formatBytes(bytes)} through ${mesh.nodeName(pass.station)}`}
          />
        ))}
        {moment("run", stage === "running" ? "running at" : "run starts at", startsMs)}
        {moment("result", "result at", resultMs)}
        {moment("deadline", "deadline", deadlineMs)}
      </div>
      <p>
        {chart.hasJobPages ? <a href={`#/jobs/${job}`}>{job}</a> : <b>{job}</b>}
        {batches > 1 && ` (${formatCount(batches, "batch", "batches")})`} {STAGES[stage]}
        {work.through && `, result at ${formatTime(resultMs, now)} through ${mesh.nodeName(work.through)}`}
        {`, deadline ${formatTime(deadlineMs, now)} `}
        {isLate(work) && (
          <strong class="late">
            <StatusIcon shape="warning" />{" "}
            {Number.isFinite(resultMs)
              ? `late by ${formatDuration(resultMs - deadlineMs)}`
              : "no known pass can return the result"}
          </strong>
        )}
      </p>
    </div>
  );
}

/** A bar, or without `to` a symbol, with its text for pointers and screen readers. */
function Mark({ kind, from, to, text }: { kind: string; from: number; to?: number; text: string }) {
  const style = { left: percent(from), width: to === undefined ? undefined : percent(to - from) };
  return <i class={kind} style={style} role="img" aria-label={text} title={text} />;
}

function Key() {
  const names = { up: "upload", run: "run", down: "download", result: "result", deadline: "deadline" };
  return (
    <p class="legend" aria-hidden="true">
      {Object.entries(names).map(([kind, name]) => (
        <span key={kind}>
          <i class={kind} /> {name}
        </span>
      ))}
    </p>
  );
}

function describeNext({ station, beginsMs, endsMs }: Contact, { mesh, now }: Chart): string {
  return beginsMs <= now
    ? `over ${mesh.nodeName(station)}, ${formatCountdown(endsMs - now)} left`
    : `${mesh.nodeName(station)} in ${formatCountdown(beginsMs - now)}`;
}

function describePass(pass: Contact, { mesh, now }: Chart): string {
  const when =
    pass.beginsMs <= now
      ? `until ${formatTimestamp(pass.endsMs)}`
      : `at ${formatTimestamp(pass.beginsMs)} for ${formatDuration(pass.endsMs - pass.beginsMs)}`;
  const volume = `${formatBytes(pass.uploadBytesMax)} up and ${formatBytes(pass.downloadBytesMax)} down`;
  return `pass over ${mesh.nodeName(pass.station)} ${when}, at most ${volume}`;
}

/** Formats a time to the minute, with its date unless it is within 12 hours of `now`. */
function formatTime(ms: number, now: number): string {
  return Math.abs(ms - now) <= 12 * 3_600_000
    ? formatTimeOfDay(ms).slice(0, 5)
    : formatTimestamp(ms).slice(0, 16);
}

function percent(fraction: number): string {
  return `${(fraction * 100).toFixed(2)}%`;
}
