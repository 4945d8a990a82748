import { compareNames, formatAge, formatList } from "../format";
import type { Polled } from "../poller";
import type { SecretView } from "../types";
import { useLimit } from "./limit";

const SHOWN_MAX = 5;

/** The names and users of secrets. A deleted secret is listed only while a workload references it. */
export function Secrets({
  secrets: { value = [], error },
  now,
}: {
  secrets: Polled<SecretView[]>;
  now: number;
}) {
  const listed = value
    .filter(({ deleted, usedBy }) => !deleted || usedBy.length > 0)
    .sort((a, b) => Number(b.deleted) - Number(a.deleted) || compareNames(a.name, b.name));
  const [shown, more] = useLimit(listed, SHOWN_MAX);
  if (listed.length === 0 && !error) return null;
  return (
    <section>
      <h2>Secrets</h2>
      {error && <p class="note bad">Cannot update the list: {error}</p>}
      <ul class="rows pairs">
        {shown.map(({ name, version, deleted, changedMs, usedBy }) => (
          <li key={name} class="row" data-secret={name}>
            <b>{name}</b>
            <span class={deleted ? "amount bad" : "amount"}>
              {deleted ? "deleted" : `version ${version}`}
            </span>
            <small>
              {usedBy.length > 0 ? `used by ${formatList(usedBy)}` : "unused"}, changed{" "}
              {formatAge(now - changedMs)}
            </small>
          </li>
        ))}
      </ul>
      {more}
    </section>
  );
}
