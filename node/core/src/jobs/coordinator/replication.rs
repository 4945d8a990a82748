//! Offers finished jobs, at a low rate, to coordinators that were unreachable while the job ran. Every
//! coordinator thus eventually has the results, and losing the stores one after another loses no job.

use super::JobCoordinator;
use crate::common::Backoff;
use crate::context::Context;
use crate::job::message::JobMessage;
use crate::jobs::Jobs;
use crate::jobs::view::View;
use orbweave_model::{Mono, NodeId};
use orbweave_state::membership::MemberState;
use std::collections::BTreeSet;
use std::time::Duration;

/// Backoff between offers of one job. Some coordinators never accept: one that evicted the job, or all of
/// them if its operator was revoked.
const OFFER_BACKOFF: Backoff = Backoff { initial: Duration::from_secs(10), max: Duration::from_secs(3_600) };

/// Tracks which other coordinators are known to have a job.
#[derive(Debug, Default)]
pub(crate) struct JobReplication {
    pub held_by: BTreeSet<NodeId>,
    /// Number of times that the job was offered to the other coordinators.
    offers: u32,
    next_offer: Mono,
}

impl JobReplication {
    /// Records that a coordinator lost its store, and resets the backoff.
    pub fn on_store_lost(&mut self, coordinator: NodeId) {
        self.held_by.remove(&coordinator);
        (self.offers, self.next_offer) = (0, Mono(0));
    }
}

impl JobCoordinator {
    /// Returns the live coordinators that may lack the job.
    fn coordinators_lacking_job(&self, me: NodeId, view: &View<'_>) -> Vec<NodeId> {
        let mut others = self.other_coordinators(me);
        others.retain(|other| {
            !self.replication.held_by.contains(other) && view.mesh.state(*other) == MemberState::Alive
        });
        others
    }
}

impl Jobs {
    /// Offers the finished job that is due next. A coordinator that accepts it becomes its leader, and so
    /// receives the conclusions that the others recorded.
    pub(super) fn offer_finished_job(&mut self, ctx: &mut Context, view: &View<'_>) {
        let (now, me) = (ctx.now.mono, ctx.me);
        let is_due = |coordinator: &&mut JobCoordinator| {
            coordinator.is_finished
                && coordinator.leadership.is_none()
                && coordinator.can_vote()
                && coordinator.replication.next_offer <= now
        };
        let due = self.coordinated.values_mut().filter(is_due);
        let due = due.filter(|coordinator| !coordinator.coordinators_lacking_job(me, view).is_empty());
        let Some(coordinator) = due.min_by_key(|coordinator| coordinator.replication.next_offer) else {
            return;
        };
        for to in coordinator.coordinators_lacking_job(me, view) {
            ctx.send(to, JobMessage::Held(coordinator.ticket.bytes().to_vec().into()));
        }
        coordinator.replication.next_offer = now + OFFER_BACKOFF.delay(coordinator.replication.offers);
        coordinator.replication.offers += 1;
    }
}
