// Line charts of the last hour. Labels are HTML, so that they keep their size when the plot is stretched.

import { useState } from "preact/hooks";
import { formatTimeOfDay } from "../format";
import { MINUTE_MS, MINUTES, type Series } from "../traffic/hour";
import { axisMax, linePath, VIEW_BOX } from "../traffic/plot";

const LAST = MINUTES - 1;
const TICK_MS = 15 * MINUTE_MS;

interface Line {
  values: Series;
  kind: "requests" | "errors" | "latency" | "median" | "faint";
}

export function Sparkline({ values, kind, axisMin = 0 }: Line & { axisMin?: number }) {
  return (
    <svg class="plot sparkline" viewBox={VIEW_BOX} preserveAspectRatio="none" aria-hidden="true">
      <path class={kind} d={linePath(values, axisMax(values, axisMin))} />
    </svg>
  );
}

interface Props {
  title: string;
  startMs: number;
  lines: (Line & { now: number | null | undefined; label?: string })[];
  format: (value: number | null | undefined) => string;
  axisMin?: number;
}

/** A chart with axes. Its caption shows the current values, or those of the minute under the pointer. */
export function Chart({ title, startMs, lines, format, axisMin }: Props) {
  const [cursor, setCursor] = useState<number>();
  const max = axisMax(
    lines.flatMap(({ values }) => values),
    axisMin,
  );
  const time = (minute: number) => formatTimeOfDay(startMs + minute * MINUTE_MS).slice(0, 5);
  const ticks = [...Array(MINUTES).keys()].filter((minute) => (startMs + minute * MINUTE_MS) % TICK_MS === 0);
  const point = (event: PointerEvent) => {
    const { left, width } = (event.currentTarget as Element).getBoundingClientRect();
    setCursor(Math.max(0, Math.min(LAST, Math.round((LAST * (event.clientX - left)) / width))));
  };
  return (
    <figure class="chart">
      <figcaption>
        <small>
          {title} {cursor === undefined ? "now" : `at ${time(cursor)}`}
        </small>
        {lines.map(({ kind, label, now, values }) => (
          <b key={kind} class={kind}>
            {format(cursor === undefined ? now : values[cursor])} <small>{label}</small>
          </b>
        ))}
      </figcaption>
      <div class="y-axis">
        {[max, max / 2, 0].map((value) => (
          <span key={value}>{format(value)}</span>
        ))}
      </div>
      <svg
        class="plot"
        viewBox={VIEW_BOX}
        preserveAspectRatio="none"
        role="img"
        aria-label={`${title} in the last hour`}
        onPointerDown={point}
        onPointerMove={point}
        onPointerLeave={() => setCursor(undefined)}
      >
        <path
          class="grid"
          d={[...[0, 50, 100].map((y) => `M0 ${y}H${LAST}`), ...ticks.map((x) => `M${x} 0V100`)].join("")}
        />
        {cursor !== undefined && <path class="faint" d={`M${cursor} 0V100`} />}
        {lines.map(({ kind, values }) => (
          <path key={kind} class={kind} d={linePath(values, max)} />
        ))}
      </svg>
      <div class="x-axis">
        {ticks.map((minute) => (
          <span key={minute} style={{ left: `${(100 * minute) / LAST}%` }}>
            {time(minute)}
          </span>
        ))}
      </div>
    </figure>
  );
}
