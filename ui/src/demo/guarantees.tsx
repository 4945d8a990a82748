// Counters of guarantee violations. Each must stay at zero.

import type { GuaranteeCounts, PipelineStats } from "./state";

export function Guarantees({ promises, pipeline }: { promises: GuaranteeCounts; pipeline: PipelineStats }) {
  const { alertsLost, unverifiedRun, healthyRestarted, forgeriesRefused, forgeriesOffered } = promises;
  const refused = `${forgeriesRefused} of ${forgeriesOffered} forgeries rejected`;
  return (
    <section class="promises" aria-label="Guarantees">
      <Guarantee
        count={alertsLost}
        label="alerts lost"
        more={`${pipeline.alerts} delivered, ${pipeline.waiting} in transit`}
      />
      <Guarantee
        count={unverifiedRun}
        label="unverified code run"
        more={forgeriesOffered > 0 ? refused : "nodes verify every release"}
      />
      <Guarantee
        count={healthyRestarted}
        label="healthy replicas restarted"
        more="only failed replicas move"
      />
    </section>
  );
}

function Guarantee({ count, label, more }: { count: number; label: string; more: string }) {
  return (
    <p class={count === 0 ? "kept" : "broken"}>
      <strong>{count.toLocaleString("en")}</strong>
      <span>
        {label}
        <small>{more}</small>
      </span>
    </p>
  );
}
