//! Leader election for a job: a coordinator whose leader is silent takes over with a higher ballot.

use super::{CLOCK_CORRECTION_GRACE_PERIOD, JobCoordinator, Kept};
use crate::context::Context;
use crate::io::Write;
use crate::job::message::{JobMessage, StewardMessage};
use crate::job_view::JobsView;
use crate::jobs::Jobs;
use crate::jobs::leader::Leadership;
use orbweave_model::{Mono, NodeId, WorkloadName};
use std::time::Duration;

/// Time without a message from the leader after which the next coordinator in order takes over. Each further
/// coordinator waits this much longer.
const LEADER_SILENCE_TIMEOUT: Duration = Duration::from_secs(5);
/// The shorter leader timeout that applies during a job name conflict. The first coordinator may then hold a
/// different job with the same name, and so may never lead this job.
const NAME_CONFLICT_LEADER_TIMEOUT: Duration = Duration::from_secs(1);

impl JobCoordinator {
    /// Returns whether a name conflict may have left this job without a leader. This is the case if the job
    /// has never had a leader, and the first coordinator may hold a different job of the same name.
    fn may_lack_leader_due_to_name_conflict(&self) -> bool {
        self.has_name_conflict && self.promised_ballot == 0 && !self.is_accepted_by_majority
    }

    /// Returns the number of coordinators that take over before this node when the leader is silent.
    fn takeover_rank(&self, me: NodeId) -> u32 {
        (self.next_ballot(me) - self.promised_ballot).saturating_sub(1) as u32
    }
}

impl Jobs {
    /// Handles a Paxos prepare message, in which a candidate for leadership requests a promise.
    pub(in crate::jobs) fn on_prepare(
        &mut self,
        ctx: &mut Context,
        from: NodeId,
        name: WorkloadName,
        ballot: u64,
    ) {
        let Some(coordinator) =
            self.coordinated_jobs.get_mut(&name).filter(|coordinator| coordinator.can_vote())
        else {
            return;
        };
        if coordinator.ballot_owner(ballot) != from || coordinator.is_implausible_ballot(ballot) {
            return;
        }
        if ballot <= coordinator.promised_ballot {
            let promised = coordinator.promised_ballot;
            return self.send_to_coordinator(ctx, from, &name, StewardMessage::Outdated(promised));
        }
        coordinator.promised_ballot = ballot;
        coordinator.leader_last_seen = ctx.now.mono;
        debug_assert!(
            coordinator.registers_by_batch.values().all(|register| register.ballot < ballot),
            "a result was recorded above the promised ballot"
        );
        // Conclusions under lower ballots must be recorded again.
        let was_finished = std::mem::take(&mut coordinator.is_finished);
        if from != ctx.me {
            coordinator.leadership = None;
        }
        // Registers that are not yet durable become durable no later than this promise.
        let promised = StewardMessage::Promised(ballot, coordinator.all_batch_reports());
        self.persist_entry(ctx, Kept::key(&name, "promised"), Kept::Promised(name.clone(), ballot));
        if was_finished {
            ctx.queue_write(Write::DropEntry { key: Kept::key(&name, "over") });
        }
        self.send_to_coordinator_after_commit(ctx, from, &name, promised);
    }

    /// Handles the leader's heartbeat.
    pub(in crate::jobs) fn on_heartbeat(
        &mut self,
        ctx: &mut Context,
        from: NodeId,
        name: &WorkloadName,
        ballot: u64,
        is_finished: bool,
    ) {
        let Some(coordinator) = self.coordinated_jobs.get_mut(name) else { return };
        if coordinator.ballot_owner(ballot) != from || ballot < coordinator.promised_ballot {
            return;
        }
        (coordinator.leader_last_seen, coordinator.is_accepted_by_majority) = (ctx.now.mono, true);
        coordinator.replication.coordinators_with_job.insert(from);
        // A coordinator that lacks a conclusion does not mark the job as finished, so that it takes over if
        // the leader disappears.
        let has = |batch| {
            coordinator.registers_by_batch.get(&batch).is_some_and(|r| r.is_durable && r.ballot == ballot)
        };
        let has_all = is_finished && !coordinator.is_finished && (0..coordinator.spec.lots()).all(has);
        if coordinator.spec.cancelled && !is_finished {
            // The leader may not have received the cancellation.
            let ticket = coordinator.ticket.bytes().to_vec().into();
            ctx.send(from, JobMessage::Take(ticket));
        }
        if has_all {
            self.finish_job(ctx, name);
        }
    }

    /// Removes expired tombstones, so that their job names can be reused.
    fn expire_tombstones(&mut self, ctx: &mut Context) {
        let wall = ctx.wall_time();
        if self.evicted_job_tombstones.is_empty() || ctx.now.mono < Mono(0) + CLOCK_CORRECTION_GRACE_PERIOD {
            return;
        }
        let free = self.evicted_job_tombstones.iter().filter(|(_, until)| **until <= wall);
        for name in free.map(|(name, _)| name.clone()).collect::<Vec<_>>() {
            self.evicted_job_tombstones.remove(&name);
            ctx.queue_write(Write::DropEntry { key: Kept::key(&name, "gone") });
        }
    }

    /// Returns the minimum time for which this process keeps a job, even an expired one.
    pub fn expiry_grace_period(&self) -> Duration {
        self.expiry_grace_period.unwrap_or(CLOCK_CORRECTION_GRACE_PERIOD)
    }

    /// Takes over jobs whose leader is silent, and removes expired jobs.
    pub(in crate::jobs) fn tick_coordinators(&mut self, ctx: &mut Context, view: &JobsView<'_>) {
        let (now, wall, me) = (ctx.now.mono, ctx.wall_time(), ctx.me);
        let grace = self.expiry_grace_period();
        let is_old = |coordinator: &JobCoordinator| {
            coordinator.expires_at <= wall && now >= coordinator.received_or_restored_at + grace
        };
        let old = self.coordinated_jobs.iter().filter(|(_, coordinator)| is_old(coordinator));
        let old: Vec<_> = old.map(|(name, _)| name.clone()).collect();
        self.remove_jobs(ctx, view, &old);
        self.expire_tombstones(ctx);
        self.tick_recoveries(ctx);
        self.query_name_conflicts(ctx);
        self.offer_finished_job(ctx, view);
        let mut silent = Vec::new();
        for (name, coordinator) in &self.coordinated_jobs {
            let is_idle =
                coordinator.is_finished || !coordinator.can_vote() || coordinator.leadership.is_some();
            let first = if coordinator.may_lack_leader_due_to_name_conflict() {
                NAME_CONFLICT_LEADER_TIMEOUT
            } else {
                LEADER_SILENCE_TIMEOUT
            };
            let timeout = first + LEADER_SILENCE_TIMEOUT * coordinator.takeover_rank(me);
            if !is_idle && now >= coordinator.leader_last_seen + timeout {
                silent.push(name.clone());
            }
        }
        for name in silent {
            self.start_election(ctx, &name);
        }
    }

    pub(super) fn start_election(&mut self, ctx: &mut Context, name: &WorkloadName) {
        let (me, now) = (ctx.me, ctx.now.mono);
        let Some(coordinator) = self.coordinated_jobs.get_mut(name) else { return };
        let ballot = coordinator.next_ballot(me);
        coordinator.leader_last_seen = now;
        coordinator.leadership = Some(Leadership::new_candidate(ballot, now));
        // The other coordinators are contacted once this node's own promise is durable.
        self.send_to_coordinator(ctx, me, name, StewardMessage::Prepare(ballot));
    }
}
