//! Rolls back a new revision that fails real requests far more often than the previous one.
//!
//! A node compares the two revisions by its own replicas. Without enough requests to the previous revision,
//! there is no evidence that it is better, and the new one stays.

use super::Agent;
use super::progress::RolloutState;
use crate::catalogue::Catalogue;
use crate::context::Context;
use crate::protocol::reports::ServingReport;
use orbweave_model::{Hash, Mono, WorkloadName};
use std::collections::BTreeMap;
use std::time::Duration;

/// Time after a revision's first request on this node in which it can be rolled back, unless `settle` is longer.
const PROBATION_MIN: Duration = Duration::from_secs(60);
/// Number of requests for which the probation lasts at least.
const PROBATION_REQUESTS_MIN: u64 = 20;
/// Time after a revision's last request at which its outcomes are forgotten.
const OUTCOMES_TTL: Duration = Duration::from_secs(3_600);
/// Minimum number of failures of the new revision, and of requests to the previous one.
const SAMPLE_SIZE_MIN: u64 = 10;
/// Number of earlier requests from which each report halves their weight.
const SAMPLE_SIZE_MAX: u64 = 200;
/// The new failure rate must be this multiple of the previous one, and exceed it by this many points.
const FAILURE_RATE_FACTOR_MIN: u64 = 2;
const FAILURE_PERCENT_INCREASE_MIN: u64 = 25;

/// The recent outcomes of each revision of each workload on this node.
pub(super) type OutcomesByRevision = BTreeMap<(WorkloadName, Hash), Outcomes>;

#[derive(Debug, Clone, Copy)]
pub(super) struct Outcomes {
    requests: u64,
    failures: u64,
    /// The mark of the latest revision, and the generation that it replaces, when counting began. Each rollout
    /// counts from zero.
    rollout: (u64, Option<u64>),
    started_at: Mono,
    reported_at: Mono,
}

impl Outcomes {
    fn add(&mut self, report: &ServingReport, now: Mono) {
        if self.requests >= SAMPLE_SIZE_MAX {
            (self.requests, self.failures) = (self.requests / 2, self.failures / 2);
        }
        self.requests += u64::from(report.successes) + u64::from(report.failures);
        self.failures += u64::from(report.failures);
        self.reported_at = now;
    }

    fn failure_percent(&self) -> u64 {
        100 * self.failures / self.requests.max(1)
    }

    fn is_far_worse_than(&self, previous: &Self) -> bool {
        let before = previous.failure_percent();
        let threshold = (before * FAILURE_RATE_FACTOR_MIN).max(before + FAILURE_PERCENT_INCREASE_MIN);
        self.failures.min(previous.requests) >= SAMPLE_SIZE_MIN && self.failure_percent() >= threshold
    }
}

impl Agent {
    /// Records the outcomes of requests, and returns whether a rollout has failed as a result.
    pub fn on_serving_reports(
        &mut self,
        ctx: &mut Context,
        catalogue: &Catalogue,
        reports: &[ServingReport],
    ) -> bool {
        let now = ctx.now.mono;
        self.outcomes.retain(|_, outcomes| now.since(outcomes.reported_at) < OUTCOMES_TTL);
        let reports: BTreeMap<_, _> = reports.iter().map(|report| (report.instance, report)).collect();
        let mut failing = BTreeMap::new();
        for ((name, number), slot) in &self.slots {
            let Some(instance) = &slot.current_instance else { continue };
            let Some((report, desired)) = reports.get(&instance.id).zip(catalogue.workloads().get(name))
            else {
                continue;
            };
            let previous = desired.rollout().and_then(|rollout| rollout.previous.as_ref());
            let rollout = (desired.revision_mark(), previous.map(|previous| previous.generation));
            let empty = Outcomes { requests: 0, failures: 0, rollout, started_at: now, reported_at: now };
            let outcomes = self.outcomes.entry((name.clone(), instance.revision_hash)).or_insert(empty);
            let is_latest = instance.revision_hash == desired.revision_hash;
            if is_latest && outcomes.rollout != rollout {
                *outcomes = empty;
            }
            outcomes.add(report, now);
            if is_latest && report.failures > 0 {
                failing.insert(name.clone(), (*number, desired, &report.error));
            }
        }
        let mut has_failed = false;
        for (name, (number, desired, error)) in failing {
            if let Some((new, previous)) = self.find_regression(now, catalogue, &name) {
                let why = format!("{new} % of its requests failed, against {previous} % before: {error}");
                self.fail_rollout(ctx, desired, &(name, number), why);
                has_failed = true;
            }
        }
        has_failed
    }

    /// Returns the failure percentages of the new and the previous revision, if the new one must be rolled back.
    fn find_regression(&self, now: Mono, catalogue: &Catalogue, name: &WorkloadName) -> Option<(u64, u64)> {
        let desired = catalogue.workloads().get(name)?;
        let probation = Duration::from_millis(desired.rollout()?.settle_ms).max(PROBATION_MIN);
        let new = self.outcomes.get(&(name.clone(), desired.revision_hash))?;
        let previous =
            self.outcomes.get(&(name.clone(), desired.previous_revision.as_ref()?.revision_hash))?;
        let is_on_probation = (now.since(new.started_at) <= probation
            || new.requests <= PROBATION_REQUESTS_MIN)
            && !self.rollouts.get(name).is_none_or(RolloutState::has_failed);
        (is_on_probation && new.is_far_worse_than(previous))
            .then(|| (new.failure_percent(), previous.failure_percent()))
    }
}
