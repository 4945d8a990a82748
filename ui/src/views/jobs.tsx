import { formatAge, formatCount, formatDuration } from "../format";
import { type Shape, StatusIcon } from "../shape";
import type { JobView } from "../types";
import { Command } from "./command";

const SHOWN_MAX = 8;
const SHAPES: Record<JobView["state"], Shape> = {
  running: "busy",
  succeeded: "well",
  failed: "error",
  cancelled: "away",
  indeterminate: "warning",
};

export function Jobs({ jobs, clock }: { jobs: JobView[]; clock: number }) {
  if (jobs.length === 0) return null;
  const newest = [...jobs].sort((a, b) => b.createdMs - a.createdMs);
  return (
    <section>
      <h2>Jobs</h2>
      <ul class="rows">
        {newest.slice(0, SHOWN_MAX).map((job) => (
          <li key={`${job.name} ${job.createdMs}`}>
            <a href={`#/jobs/${job.name}`} data-job={job.name}>
              <b>
                <StatusIcon shape={SHAPES[job.state]} /> {job.name}
              </b>
              <span class="state">
                {job.state}, {formatAge(clock - job.createdMs)}
              </span>
              <span class="amount">
                {job.tasksOver} of {job.tasks.toLocaleString("en")}
              </span>
            </a>
          </li>
        ))}
      </ul>
      {jobs.length > SHOWN_MAX && <p class="more">and {jobs.length - SHOWN_MAX} more: search by name</p>}
    </section>
  );
}

export function JobPage({ job, name, clock }: { job: JobView | undefined; name: string; clock: number }) {
  if (!job) {
    return (
      <article>
        <a class="back" href="#/">
          Overview
        </a>
        <h2>{name}</h2>
        <p class="empty">No job with this name was found.</p>
      </article>
    );
  }
  const left = job.deadlineMs - clock;
  return (
    <article>
      <a class="back" href="#/">
        Overview
      </a>
      <h2>
        <StatusIcon shape={SHAPES[job.state]} /> {job.name}
      </h2>
      <p class="detail">
        Job, {job.state}. {job.tasksOver} of {formatCount(job.tasks, "task")} finished
        {job.tasksFailed > 0 && `, ${job.tasksFailed} failed`}.
      </p>
      <progress max={job.tasks} value={job.tasksOver} aria-label="Finished tasks" />
      {job.note && <p>{job.note}</p>}
      <dl>
        <dt>Submitted</dt>
        <dd>{formatAge(clock - job.createdMs)}</dd>
        {job.state === "running" && (
          <>
            <dt>Time left</dt>
            <dd>{formatDuration(left)}</dd>
          </>
        )}
      </dl>
      <p>
        To see its output: <Command text={`orbweave job logs ${job.name}`} />
      </p>
    </article>
  );
}
