import type { ComponentChildren } from "preact";
import { useState } from "preact/hooks";

/** Shortens a long list. Returns the items to show, and a button that shows the rest. */
export function useLimit<T>(items: T[], limit: number): [T[], ComponentChildren] {
  const [isExpanded, setExpanded] = useState(false);
  const button = items.length > limit && (
    <button
      type="button"
      class="more link"
      aria-expanded={isExpanded}
      onClick={() => setExpanded(!isExpanded)}
    >
      {isExpanded ? "Show fewer" : `Show all ${items.length}`}
    </button>
  );
  return [isExpanded ? items : items.slice(0, limit), button];
}
