//! Recovers a job coordinator whose database was lost or restored from a backup, and which may therefore have
//! lost promises and batch results.
//!
//! The other coordinators send the recovering node the jobs that they share with it, so that no job is lost
//! even if the coordinators lose their databases one after another. The recovering node does not count
//! towards a majority until enough other coordinators have reported their state to cover every decision that
//! it may have lost.
//!
//! Coordinators of the first Orbweave release do not respond to recovery requests. If the other coordinators
//! run that release, the recovering node takes no part in older jobs.

use super::{BatchRegister, JobCoordinator, Kept};
use crate::context::Context;
use crate::context::STATE_LOSS_DETECTION_TIME;
use crate::job::message::{JobMessage, StewardMessage};
use crate::job::outcome::LotReport;
use crate::job_view::{JOB_RETENTION, JobsView};
use crate::jobs::Jobs;
use minicbor::bytes::ByteVec;
use orbweave_model::{Branch, Mono, NodeId, WorkloadName};
use orbweave_state::record::Record;
use std::collections::BTreeMap;
use std::time::Duration;

/// Delay before a request to an unresponsive coordinator is repeated.
const RECOVERY_RETRY_DELAY: Duration = Duration::from_secs(5);

/// The recovery state of a job coordinator that may have lost persisted state. The coordinator does not count
/// towards a majority until it has recovered.
#[derive(Debug)]
pub(crate) enum CoordinatorRecovery {
    /// The node has just started. Until the given time, peers may still reveal that it lost state, by
    /// reporting an incarnation that is missing from its database.
    DetectingStateLoss(Mono),
    /// The node is requesting the state of the other coordinators.
    QueryingCoordinators {
        last_request_at: Option<Mono>,
        /// The coordinators that responded, and whether the state of each is complete.
        has_complete_state_by_coordinator: BTreeMap<NodeId, bool>,
    },
}

impl CoordinatorRecovery {
    fn start_querying() -> Self {
        Self::QueryingCoordinators {
            last_request_at: None,
            has_complete_state_by_coordinator: BTreeMap::new(),
        }
    }
}

impl JobCoordinator {
    /// Returns whether this coordinator counts towards a majority: the job is durable here, and no recovery
    /// is pending.
    pub fn can_vote(&self) -> bool {
        self.is_durable && self.recovery.is_none()
    }

    /// Returns whether enough coordinators have responded for recovery to finish. Either all other
    /// coordinators must have responded, or at least one from every majority that may have included this
    /// node.
    fn has_enough_recovery_responses(&self, responses: &BTreeMap<NodeId, bool>) -> bool {
        let coordinators = self.spec.stewards.len();
        let complete = responses.values().filter(|is_complete| **is_complete).count();
        responses.len() + 1 >= coordinators || complete > coordinators - self.spec.majority()
    }

    pub(super) fn all_batch_reports(&self) -> Vec<LotReport> {
        let report = |(batch, register): (&u32, &BatchRegister)| LotReport {
            lot: *batch,
            ballot: register.ballot,
            conclusion: register.conclusion.clone(),
        };
        self.registers_by_batch.iter().map(report).collect()
    }
}

impl Jobs {
    /// Returns the initial recovery state of a newly received job. Returns `None` unless the job's ticket
    /// predates a loss of this node's database.
    pub(super) fn recovery_state_for_received_job(
        &self,
        view: &JobsView<'_>,
        ticket: &Record,
    ) -> Option<CoordinatorRecovery> {
        view.database_loss_detected_at
            .filter(|at| ticket.hlc().wall <= *at)
            .map(|_| CoordinatorRecovery::start_querying())
    }

    /// Returns the initial recovery state of a job that was restored from disk.
    pub(super) fn recovery_state_for_restored_job(
        &self,
        ctx: &Context,
        view: &JobsView<'_>,
        ticket: &Record,
    ) -> CoordinatorRecovery {
        self.recovery_state_for_received_job(view, ticket)
            .unwrap_or(CoordinatorRecovery::DetectingStateLoss(ctx.now.mono + STATE_LOSS_DETECTION_TIME))
    }

    /// Starts recovery for all jobs. Called when a peer reveals that this node lost state, by reporting an
    /// incarnation that is missing from its database.
    pub fn start_recovery(&mut self) {
        for coordinator in self.coordinated_jobs.values_mut() {
            (coordinator.recovery, coordinator.leadership) =
                (Some(CoordinatorRecovery::start_querying()), None);
        }
    }

    /// Requests lost jobs from a newly connected peer, if this node lost its database within the job
    /// retention time.
    pub fn request_lost_jobs(&mut self, ctx: &mut Context, view: &JobsView<'_>, peer: NodeId) {
        if view.database_loss_detected_at.is_some_and(|at| ctx.wall_time() < at + JOB_RETENTION) {
            ctx.send(peer, JobMessage::Forgot);
        }
    }

    /// Returns the tickets of the jobs that this node coordinates together with `peer`, which has lost its
    /// database.
    pub fn tickets_to_resend_to(&mut self, peer: NodeId) -> Vec<ByteVec> {
        let shared = self
            .coordinated_jobs
            .values_mut()
            .filter(|coordinator| coordinator.spec.stewards.contains(&peer));
        let ticket = |coordinator: &mut JobCoordinator| {
            coordinator.replication.on_coordinator_database_lost(peer);
            coordinator.can_vote().then(|| coordinator.ticket.bytes().to_vec().into())
        };
        shared.filter_map(ticket).collect()
    }

    pub(super) fn tick_recoveries(&mut self, ctx: &mut Context) {
        let (now, me) = (ctx.now.mono, ctx.me);
        let mut requests = Vec::new();
        for (name, coordinator) in
            self.coordinated_jobs.iter_mut().filter(|(_, coordinator)| coordinator.is_durable)
        {
            let others = coordinator.other_coordinators(me);
            match &mut coordinator.recovery {
                Some(CoordinatorRecovery::DetectingStateLoss(until)) if now >= *until => {
                    coordinator.recovery = None
                }
                Some(CoordinatorRecovery::QueryingCoordinators { .. }) if others.is_empty() => {
                    coordinator.recovery = None
                }
                Some(CoordinatorRecovery::QueryingCoordinators {
                    last_request_at: last_request,
                    has_complete_state_by_coordinator: responses,
                }) if last_request.is_none_or(|last_request| now >= last_request + RECOVERY_RETRY_DELAY) => {
                    let is_retry = last_request.replace(now).is_some();
                    for other in others.into_iter().filter(|other| !responses.contains_key(other)) {
                        // A coordinator that never received the job cannot respond, and no leader sends it
                        // the job while a majority is recovering.
                        if is_retry && !coordinator.replication.coordinators_with_job.contains(&other) {
                            let ticket = coordinator.ticket.bytes().to_vec().into();
                            // `Take` is refused if the job's schedule has changed since.
                            let is_held = coordinator.is_accepted_by_majority;
                            ctx.send(
                                other,
                                if is_held { JobMessage::Held(ticket) } else { JobMessage::Take(ticket) },
                            );
                        }
                        requests.push((other, name.clone()));
                    }
                }
                _ => {}
            }
        }
        for (other, name) in requests {
            self.send_to_coordinator(ctx, other, &name, StewardMessage::Recall);
        }
    }

    /// Handles a recovery request from a coordinator that lost its state.
    pub(in crate::jobs) fn on_recovery_request(
        &mut self,
        ctx: &mut Context,
        from: NodeId,
        name: &WorkloadName,
    ) {
        let Some(coordinator) = self.coordinated_jobs.get(name).filter(|coordinator| coordinator.is_durable)
        else {
            return;
        };
        if !coordinator.spec.stewards.contains(&from)
            || matches!(coordinator.recovery, Some(CoordinatorRecovery::DetectingStateLoss(_)))
        {
            return;
        }
        let promised = coordinator.promised_ballot;
        let recalled =
            StewardMessage::Recalled(promised, coordinator.all_batch_reports(), coordinator.can_vote());
        // Registers that are not yet durable become durable no later than this entry.
        self.persist_entry(ctx, Kept::key(name, "promised"), Kept::Promised(name.clone(), promised));
        self.send_to_coordinator_after_commit(ctx, from, name, recalled);
    }

    /// Handles a recovery response, which contains another coordinator's promised ballot and recorded batch
    /// results.
    pub(in crate::jobs) fn on_recovery_response(
        &mut self,
        ctx: &Context,
        from: NodeId,
        name: &WorkloadName,
        promised: u64,
        batches: Vec<LotReport>,
        is_complete: bool,
    ) {
        let now = ctx.now.mono;
        let Some(coordinator) = self.coordinated_jobs.get_mut(name) else { return };
        let promised = batches.iter().map(|batch| batch.ballot).fold(promised, u64::max);
        if !coordinator.spec.stewards.contains(&from) || coordinator.is_implausible_ballot(promised) {
            return;
        }
        // A late response to an earlier incarnation must not end the detection of a state loss.
        let Some(CoordinatorRecovery::QueryingCoordinators {
            last_request_at: last_request,
            has_complete_state_by_coordinator: mut responses,
        }) = coordinator
            .recovery
            .take_if(|state| !matches!(state, CoordinatorRecovery::DetectingStateLoss(_)))
        else {
            return;
        };
        coordinator.promised_ballot = coordinator.promised_ballot.max(promised);
        for LotReport { lot: batch, ballot, conclusion } in batches {
            let is_newer =
                coordinator.registers_by_batch.get(&batch).is_none_or(|known| known.ballot < ballot);
            if is_newer && batch < coordinator.spec.lots() {
                // The output is not stored here, so the leader must have the conclusion recorded again.
                coordinator
                    .registers_by_batch
                    .insert(batch, BatchRegister { ballot, conclusion, is_durable: false });
            }
        }
        responses.insert(from, is_complete);
        if coordinator.has_enough_recovery_responses(&responses) {
            Branch::JobCoordinatorRecovered.mark();
            coordinator.leader_last_seen = now;
        } else {
            coordinator.recovery = Some(CoordinatorRecovery::QueryingCoordinators {
                last_request_at: last_request,
                has_complete_state_by_coordinator: responses,
            });
        }
    }
}
