//! Resolves conflicts between jobs submitted concurrently under one name, when coordinators may have stored
//! different ones.
//!
//! The job that a majority of the coordinators has is accepted, and replaces the others. If every coordinator
//! has a different job, none can reach a majority, so all adopt the job with the lowest identity.

use super::JobCoordinator;
use crate::context::Context;
use crate::job::message::JobMessage;
use crate::job::outcome::JobReport;
use crate::job::ticket::JobSpec;
use crate::job_view::JobsView;
use crate::jobs::Jobs;
use orbweave_model::{Branch, Hash, NodeId, WorkloadName};
use orbweave_state::record::Record;
use std::collections::{BTreeMap, BTreeSet};

fn have_same_coordinators(one: &JobSpec, other: &JobSpec) -> bool {
    let coordinators = |spec: &JobSpec| spec.stewards.iter().copied().collect::<BTreeSet<NodeId>>();
    coordinators(one) == coordinators(other)
}

impl JobCoordinator {
    /// Returns whether another job with the same name may still be accepted instead of this job, as far as
    /// this coordinator can determine.
    fn has_unresolved_name_conflict(&self) -> bool {
        self.has_name_conflict && self.is_durable && !self.is_accepted_by_majority
    }
}

impl Jobs {
    /// Handles a leader's notice that a majority of the coordinators have stored a job. If this node has a
    /// different job with the same name and coordinators, that job cannot have been accepted, and is
    /// replaced.
    pub(in crate::jobs) fn on_job_accepted(
        &mut self,
        ctx: &mut Context,
        view: &JobsView<'_>,
        from: NodeId,
        bytes: &[u8],
    ) {
        let Ok((name, ticket, spec)) = view.verify_ticket(ctx, bytes) else { return };
        if !spec.stewards.contains(&from) {
            return;
        }
        let identity = spec.identity(&ticket.id().author);
        let other = self.coordinated_jobs.get(&name).filter(|known| known.identity_hash != identity);
        let is_superseded = other.is_some_and(|other| {
            !other.is_accepted_by_majority && have_same_coordinators(&other.spec, &spec)
        });
        if is_superseded && view.check_admission(ctx, &ticket, &spec).is_ok() {
            self.remove_job(ctx, view, &name);
        }
        self.on_admit_request(ctx, view, from, bytes);
        let held = self.coordinated_jobs.get_mut(&name).filter(|known| known.identity_hash == identity);
        if let Some(coordinator) = held {
            // The job already has a leader, possibly under a later ballot.
            coordinator.may_use_first_ballot = false;
            coordinator.replication.coordinators_with_job.insert(from);
        }
    }

    /// For each job with an unresolved name conflict, queries the other coordinators for the job that they
    /// have stored under that name.
    pub(super) fn query_name_conflicts(&mut self, ctx: &mut Context) {
        let me = ctx.me;
        let mut queries = Vec::new();
        for (name, coordinator) in self
            .coordinated_jobs
            .iter_mut()
            .filter(|(_, coordinator)| coordinator.has_unresolved_name_conflict())
        {
            // Earlier responses may be outdated.
            coordinator.conflicting_jobs_by_coordinator.clear();
            queries.extend(coordinator.other_coordinators(me).into_iter().map(|other| (other, name.clone())));
        }
        for (other, name) in queries {
            ctx.send(other, JobMessage::Tell(name, u32::MAX));
        }
    }

    /// Handles another coordinator's report of the job that it stores under `name`. The report is used only
    /// if a local submission is waiting for it, or if this node coordinates a conflicting job.
    pub(in crate::jobs) fn on_job_report_for_name_conflict(
        &mut self,
        ctx: &mut Context,
        view: &JobsView<'_>,
        from: NodeId,
        name: &WorkloadName,
        report: &JobReport,
    ) {
        let is_undecided =
            self.coordinated_jobs.get(name).is_some_and(JobCoordinator::has_unresolved_name_conflict);
        if report.steward != from || !(is_undecided || self.submitter.has_pending_submission(name)) {
            return;
        }
        let Ok((signed, ticket, spec)) = view.verify_ticket(ctx, &report.ticket) else { return };
        if signed != *name || !spec.stewards.contains(&from) {
            return;
        }
        self.submitter.adopt_conflicting_ticket(ctx, name, &ticket, &spec);
        if is_undecided {
            self.resolve_name_conflict(ctx, view, from, name, ticket, &spec);
        }
    }

    fn resolve_name_conflict(
        &mut self,
        ctx: &mut Context,
        view: &JobsView<'_>,
        from: NodeId,
        name: &WorkloadName,
        ticket: Record,
        spec: &JobSpec,
    ) {
        let Some(coordinator) = self.coordinated_jobs.get_mut(name) else { return };
        if !have_same_coordinators(&coordinator.spec, spec) {
            return;
        }
        coordinator
            .conflicting_jobs_by_coordinator
            .insert(from, (spec.identity(&ticket.id().author), ticket));
        let conflicts = coordinator
            .conflicting_jobs_by_coordinator
            .iter()
            .map(|(node, (identity, _))| (*identity, *node));
        let mut holders: BTreeMap<Hash, NodeId> = conflicts.collect();
        holders.insert(coordinator.identity_hash, ctx.me);
        if holders.len() < coordinator.spec.stewards.len() {
            // Either some coordinators have not responded, or a majority has the same job. That job is then
            // accepted, and its leader will announce it.
            return;
        }
        Branch::JobNameConflict.mark();
        let least = holders
            .first_key_value()
            .and_then(|(_, holder)| coordinator.conflicting_jobs_by_coordinator.get_key_value(holder));
        match least.map(|(holder, (_, ticket))| (*holder, ticket.bytes().to_vec())) {
            Some((holder, ticket)) => self.on_job_accepted(ctx, view, holder, &ticket),
            None if coordinator.leadership.is_none() => self.start_election(ctx, name),
            None => {}
        }
    }
}
