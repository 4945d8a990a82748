import { isFailure, type Problem } from "../problems";
import { StatusIcon } from "../shape";
import { Command } from "./command";
import { useLimit } from "./limit";

/** Number of failing workloads above which only their names are shown. */
const REASONS_MAX = 3;
/** Number of warnings shown at first. Errors are never hidden. */
const WARNINGS_MAX = 4;

/** All failing workloads, followed by the other problems and their fixes. */
export function Problems({ problems }: { problems: Problem[] }) {
  const failures = problems.filter(isFailure);
  const [others, more] = useLimit(
    problems.filter((problem) => !isFailure(problem)),
    problems.filter(({ tone }) => tone === "error").length - failures.length + WARNINGS_MAX,
  );
  const isCompact = failures.length > REASONS_MAX;
  if (problems.length === 0) return null;
  return (
    <section class="concerns" aria-label="Problems">
      {isCompact && (
        <div class="failing">
          {failures.map(({ workload, title, text, href }) => (
            <a key={workload} href={`#${href}`} title={text ?? title}>
              <StatusIcon shape="error" label="failing" /> {workload}
            </a>
          ))}
        </div>
      )}
      <ul>
        {(isCompact ? others : [...failures, ...others]).map(({ tone, title, text, command, href }) => (
          <li key={title} class={tone}>
            <StatusIcon shape={tone} label={tone} />
            <div>
              <strong>{href ? <a href={`#${href}`}>{title}</a> : title}</strong> {text && <p>{text}</p>}{" "}
              {command && <Command text={command} />}
            </div>
          </li>
        ))}
      </ul>
      {more}
    </section>
  );
}
