import { StatusIcon } from "../shape";
import type { Problem } from "../summary";
import { Command } from "./command";

const SHOWN_MAX = 6;

/** The list of problems and their fixes. */
export function Problems({ problems }: { problems: Problem[] }) {
  if (problems.length === 0) return null;
  return (
    <section class="concerns">
      <h2>Problems</h2>
      <ul>
        {problems.slice(0, SHOWN_MAX).map(({ tone, title, text, command, href }) => (
          <li key={title}>
            <StatusIcon shape={tone} label={tone} />
            <div>
              <strong>{href ? <a href={`#${href}`}>{title}</a> : title}</strong>
              {text && <p>{text}</p>}
              {command && <Command text={command} />}
            </div>
          </li>
        ))}
      </ul>
      {problems.length > SHOWN_MAX && <p class="more">and {problems.length - SHOWN_MAX} more</p>}
    </section>
  );
}
