// Scales and SVG paths for charts. In a path, x is the index and y runs from 0 (top) to 100.

import { MINUTES, type Series } from "./hour";

export const VIEW_BOX = `0 0 ${MINUTES - 1} 100`;
/** The lowest top of an error axis, so that a rare failure does not look like an outage. */
export const ERROR_AXIS_MIN = 0.1;

/** Returns the top of an axis that covers all values: a round number with a round half. */
export function axisMax(values: Series, atLeast = 0): number {
  const peak = Math.max(atLeast, ...values.map((value) => value ?? 0)) || 1;
  const power = 10 ** Math.floor(Math.log10(peak));
  return power * ([1, 2, 3, 4, 6, 8].find((step) => step * power >= peak) ?? 10);
}

/** Returns a line that breaks at gaps. With round caps, an isolated value is drawn as a dot. */
export function linePath(values: Series, max: number): string {
  const segments = values.map((value, i) => {
    if (value === null) return "";
    const point = `${i} ${Number((100 - (100 * value) / max).toFixed(1))}`;
    return typeof values[i - 1] === "number" ? `L${point}` : `M${point}h0`;
  });
  return segments.join("");
}
