//! Describes schedules and their problems.

use super::sites::Template;
use super::{Current, PUNCTUAL_WITHIN, Schedule, ScheduleStatus, Schedules, SchedulesView, Statuses};
use crate::common::Quorum;
use crate::context::Context;
use crate::cordon::Service;
use crate::job::ticket::STEWARDS_MAX;
use crate::job_view::TicketError;
use orbweave_model::{NodeId, PublicKey, Wall, WorkloadName};
use orbweave_state::record::RecordKind;
use orbweave_trust::{Authority, Roles};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Time before the expiry of a delegation from which it is reported.
const EXPIRY_NOTICE_PERIOD: Duration = Duration::from_secs(30 * 24 * 3_600);

/// A schedule as this node sees it. The fields from `is_confirmed` on are known only in the schedule's zone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScheduleReport {
    /// The schedule's name.
    pub name: WorkloadName,
    /// The version that is in effect, or `None` if the key that signed it is revoked.
    pub schedule: Option<Arc<Schedule>>,
    /// The generation that the operator signed. Each handover adds one to that of the term.
    pub signed_generation: Option<u64>,
    /// The next tick.
    pub next_tick: Option<Wall>,
    /// Whether a majority of the coordinators has this version and its blobs, and their predecessors have stopped.
    pub is_confirmed: bool,
    /// The latest tick that has a job.
    pub last_started: Option<Wall>,
    /// The problems.
    pub problems: Vec<Problem>,
}

/// A reason why a schedule starts no jobs, or soon may not.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Problem {
    /// The operator key that signed the newest version is revoked.
    OperatorRevoked(PublicKey),
    /// The operator key's delegation has expired.
    OperatorExpired(PublicKey),
    /// The release or the calendar is not valid, for the given reason.
    Invalid(String),
    /// The delegation of a role to a key expires at the given time.
    DelegationExpires(PublicKey, Roles, Wall),
    /// The given coordinators are unreachable, and the others are no majority.
    NoMajority(Vec<NodeId>),
    /// The given coordinators are revoked, and the others are no majority.
    MajorityRemoved(Vec<NodeId>),
    /// The given coordinator is revoked.
    CoordinatorRemoved(NodeId),
    /// The given coordinators lack the component or the input, and the other live ones are no majority.
    TooFewCopies(Vec<NodeId>),
    /// The given coordinator is unreachable or drained.
    CoordinatorLost(NodeId),
    /// A majority of previous coordinators, among the given ones, has not stored this version.
    HandoverPending(Vec<NodeId>),
    /// The given coordinator lacks the component or the input.
    BlobsMissing(NodeId),
    /// The latest tick has no job, because earlier jobs had not finished.
    Skipped(Wall),
    /// The latest tick has no job, for another reason.
    Missed(Wall),
    /// This site has not started the newest version of a schedule that runs in each site.
    NotStartedInSite,
}

impl Schedules {
    /// Describes all schedules, including removed ones.
    pub fn reports(&self, ctx: &Context, view: &SchedulesView<'_>) -> Vec<ScheduleReport> {
        let with_status = view.store.of_kind(RecordKind::SCHEDULE_STATUS);
        let mut names: BTreeSet<WorkloadName> = with_status.filter_map(|r| r.id().key.parse().ok()).collect();
        names.extend(self.by_name.keys().chain(self.templates.keys()).cloned());
        let report = |name: WorkloadName| {
            let statuses = view.statuses(&name);
            let current = self.by_name.get(&name);
            let is_pending = |of: &&Template| current.is_none_or(|current| !of.is_run_by(current));
            if let Some(template) = self.templates.get(&name).filter(is_pending) {
                return Some(template.report(ctx, view, current.map(|of| of.report(ctx, view, &statuses))));
            }
            let Some(revoked) = self.revoked_version(view, &name, &statuses) else {
                return Some(current?.report(ctx, view, &statuses));
            };
            Some(ScheduleReport {
                name,
                schedule: None,
                signed_generation: None,
                next_tick: None,
                is_confirmed: false,
                last_started: revoked.last_started,
                problems: vec![Problem::OperatorRevoked(revoked.operator)],
            })
        };
        names.into_iter().filter_map(report).collect()
    }

    /// Returns a status about a version that would be in effect if its author were not revoked.
    pub(super) fn revoked_version<'s>(
        &self,
        view: &SchedulesView<'_>,
        name: &WorkloadName,
        statuses: &'s Statuses,
    ) -> Option<&'s ScheduleStatus> {
        let generation = self.by_name.get(name).map(|current| current.schedule.term.generation);
        let is_revoked = |status: &&ScheduleStatus| {
            Some(status.generation) > generation
                && view.jobs.authority.is_revoked(&status.operator)
                && (1..=STEWARDS_MAX).contains(&status.coordinators.len())
        };
        statuses.values().filter(is_revoked).max_by_key(|status| status.generation)
    }
}

impl Current {
    fn report(&self, ctx: &Context, view: &SchedulesView<'_>, statuses: &Statuses) -> ScheduleReport {
        let term = &self.schedule.term;
        let of_version = |node: &NodeId| statuses.get(node).filter(|status| status.version == self.version);
        let ready = term.coordinators.iter().filter_map(of_version);
        let ready = ready.filter(|status| status.has_blobs && status.active_after.is_some());
        let involved = term.predecessors.iter().flatten().chain(&term.coordinators);
        let last_started = involved.filter_map(|node| statuses.get(node)?.last_started).max();
        let mut problems = self.authority_problems(ctx, view);
        let is_set = self.schedule.plan.is_some();
        // Other zones do not learn of handovers.
        let knows_coordinators = term.zone == view.zone || !(view.is_zone_alive)(&term.zone);
        if is_set
            && knows_coordinators
            && !Quorum(&term.coordinators).has_majority(|node| !view.is_removed(*node))
        {
            // Revocations are known in every zone, and the schedule's own zone may have no nodes left.
            let removed = term.coordinators.iter().copied().filter(|node| view.is_removed(*node));
            problems.push(Problem::MajorityRemoved(removed.collect()));
        } else if let Some(problem) = self.date_problem(view.horizon).filter(|_| is_set) {
            problems.push(problem);
        } else if is_set && term.zone == view.zone && !view.jobs.is_on_scheduled_links {
            problems.extend(self.coordinator_problems(ctx, view, statuses));
            // This includes the ticks that were left to the previous coordinators.
            let after =
                self.active_after(statuses).map(|_| term.starts_after.max(last_started.unwrap_or_default()));
            problems.extend(after.and_then(|after| self.tick_without_job(ctx, statuses, after)));
        }
        ScheduleReport {
            name: self.schedule.name.clone(),
            schedule: Some(Arc::clone(&self.schedule)),
            signed_generation: Schedule::of(&self.record).map(|signed| signed.term.generation),
            next_tick: self.window.and_then(|window| window.next),
            is_confirmed: ready.count() > term.coordinators.len() / 2,
            last_started,
            problems,
        }
    }

    pub(super) fn authority_problems(&self, ctx: &Context, view: &SchedulesView<'_>) -> Vec<Problem> {
        let Some(plan) = &self.schedule.plan else { return Vec::new() };
        let operator = crate::scope::author_before_restore(&self.record).unwrap_or(self.record.id().author);
        let now = ctx.wall_time();
        let mut problems = Vec::new();
        let mut keys = Vec::new();
        match view.jobs.authorize_submission(ctx, &self.record) {
            Ok(()) => keys.push((operator, Roles::OPERATE)),
            Err(TicketError::Scope(error)) => problems.push(Problem::Invalid(error.to_string())),
            Err(_) => problems.push(Problem::OperatorExpired(operator)),
        }
        problems.extend(
            view.jobs
                .verify_deployed_release(ctx, &plan.job)
                .err()
                .map(|why| Problem::Invalid(why.to_string())),
        );
        if let Some(Err(error)) = &self.calendar {
            problems.push(Problem::Invalid(error.to_string()));
        }
        // The expiry of an invited user's grant has its own finding.
        keys.retain(|(key, role)| view.jobs.authority.was_entrusted(key, *role));
        problems.extend(keys.into_iter().filter_map(|(key, role)| {
            Some(Problem::DelegationExpires(
                key,
                role,
                imminent_expiry(view.jobs.authority, &key, role, now)?,
            ))
        }));
        problems
    }

    fn coordinator_problems(
        &self,
        ctx: &Context,
        view: &SchedulesView<'_>,
        statuses: &Statuses,
    ) -> Vec<Problem> {
        let term = &self.schedule.term;
        let of_version = |node: &NodeId| statuses.get(node).filter(|status| status.version == self.version);
        if !view.has_live_majority(ctx, &term.coordinators) {
            let down = term.coordinators.iter().copied().filter(|node| !view.is_alive(ctx, *node));
            return vec![Problem::NoMajority(down.collect())];
        }
        let (mut problems, mut without_blobs) = (Vec::new(), Vec::new());
        for node in &term.coordinators {
            if view.is_removed(*node) {
                problems.push(Problem::CoordinatorRemoved(*node));
            } else if !view.is_alive(ctx, *node)
                || view.jobs.mesh_queries.cordon_state(*node) == Service::Drained
            {
                problems.push(Problem::CoordinatorLost(*node));
            } else if !of_version(node).is_some_and(|status| status.has_blobs)
                && ctx.wall_time() > self.changed_at() + PUNCTUAL_WITHIN
            {
                without_blobs.push(*node);
            }
        }
        let can_admit = |node: &NodeId| view.is_alive(ctx, *node) && !without_blobs.contains(node);
        if Quorum(&term.coordinators).has_majority(can_admit) {
            problems.extend(without_blobs.into_iter().map(Problem::BlobsMissing));
        } else {
            problems.push(Problem::TooFewCopies(without_blobs));
        }
        if self.active_after(statuses).is_none() {
            let silent = term.predecessors.iter().flatten().filter(|node| of_version(node).is_none());
            problems.push(Problem::HandoverPending(silent.copied().collect()));
        }
        problems
    }

    /// Reports the latest tick that is no longer punctual, or that was skipped, if it is later than `after`.
    fn tick_without_job(&self, ctx: &Context, statuses: &Statuses, after: Wall) -> Option<Problem> {
        let Some(Ok(calendar)) = &self.calendar else { return None };
        let coordinators = self.schedule.term.coordinators.iter().filter_map(|node| statuses.get(node));
        let skipped =
            coordinators.filter_map(|status| status.last_skipped).max().filter(|tick| *tick > after);
        // Without a latest tick, the search could be long.
        self.window?.latest?;
        let missed = calendar.latest(skipped.unwrap_or(after), ctx.wall_time() - PUNCTUAL_WITHIN);
        missed.map(Problem::Missed).or(skipped.map(Problem::Skipped))
    }
}

/// Returns the last moment at which a key has a role, if that is within the notice period.
fn imminent_expiry(authority: &Authority, key: &PublicKey, role: Roles, now: Wall) -> Option<Wall> {
    let (mut valid, mut expired) = (now, now + EXPIRY_NOTICE_PERIOD);
    if authority.may(key, role, expired) {
        return None;
    }
    while expired.0 - valid.0 > 1 {
        let middle = Wall(valid.0.midpoint(expired.0));
        *(if authority.may(key, role, middle) { &mut valid } else { &mut expired }) = middle;
    }
    Some(valid)
}
