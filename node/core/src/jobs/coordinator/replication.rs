//! Offers finished jobs, at a low rate, to coordinators that were unreachable while the job ran. Every
//! coordinator thus eventually has the results, so no job is lost even if the coordinators lose their
//! databases one after another.

use super::JobCoordinator;
use crate::common::Backoff;
use crate::context::Context;
use crate::job::message::JobMessage;
use crate::job_view::JobsView;
use crate::jobs::Jobs;
use orbweave_model::{Branch, Mono, NodeId};
use orbweave_state::membership::MemberState;
use std::collections::BTreeSet;
use std::time::Duration;

/// Backoff between offers of one finished job to coordinators that lack it. A backoff is needed because some
/// offers are never accepted: a coordinator may have evicted the job, or the job's operator key may be
/// revoked.
const FINISHED_JOB_OFFER_BACKOFF: Backoff =
    Backoff { initial_delay: Duration::from_secs(10), max_delay: Duration::from_secs(3_600) };

/// Tracks which other coordinators are known to have a job.
#[derive(Debug, Default)]
pub(crate) struct JobReplication {
    pub coordinators_with_job: BTreeSet<NodeId>,
    /// Number of times that the job was offered to the other coordinators.
    offer_attempt_count: u32,
    next_offer_at: Mono,
}

impl JobReplication {
    /// Records that a coordinator lost its database and so no longer has the job, and resets the offer
    /// backoff.
    pub fn on_coordinator_database_lost(&mut self, coordinator: NodeId) {
        self.coordinators_with_job.remove(&coordinator);
        (self.offer_attempt_count, self.next_offer_at) = (0, Mono(0));
    }
}

impl JobCoordinator {
    /// Returns the live coordinators that may lack the job.
    fn coordinators_lacking_job(&self, me: NodeId, view: &JobsView<'_>) -> Vec<NodeId> {
        let mut others = self.other_coordinators(me);
        others.retain(|other| {
            !self.replication.coordinators_with_job.contains(other)
                && view.mesh_queries.member_state(*other) == MemberState::Alive
        });
        others
    }
}

impl Jobs {
    /// Offers one finished job, if any is due, to the coordinators that may lack it. A coordinator that
    /// accepts the offer becomes the job's leader, and so receives the batch results from the other
    /// coordinators.
    pub(super) fn offer_finished_job(&mut self, ctx: &mut Context, view: &JobsView<'_>) {
        let (now, me) = (ctx.now.mono, ctx.me);
        let is_due = |coordinator: &&mut JobCoordinator| {
            coordinator.is_finished
                && coordinator.leadership.is_none()
                && coordinator.can_vote()
                && coordinator.replication.next_offer_at <= now
        };
        let due = self.coordinated_jobs.values_mut().filter(is_due);
        let due = due.filter(|coordinator| !coordinator.coordinators_lacking_job(me, view).is_empty());
        let Some(coordinator) = due.min_by_key(|coordinator| coordinator.replication.next_offer_at) else {
            return;
        };
        Branch::JobOfferedAfterFinish.mark();
        for to in coordinator.coordinators_lacking_job(me, view) {
            ctx.send(to, JobMessage::Held(coordinator.ticket.bytes().to_vec().into()));
        }
        coordinator.replication.next_offer_at = now
            + FINISHED_JOB_OFFER_BACKOFF.delay_after_failures(coordinator.replication.offer_attempt_count);
        coordinator.replication.offer_attempt_count += 1;
    }
}
