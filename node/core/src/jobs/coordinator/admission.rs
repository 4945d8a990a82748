//! Admits jobs that are sent to this node as a coordinator: validates each ticket, and fetches the job's
//! component and inputs.

use super::{JobCoordinator, TOMBSTONES_MAX};
use crate::context::Context;
use crate::interface::{Event, EventKind, Output};
use crate::job::message::{JobMessage, StewardMessage};
use crate::job::ticket::{JobSpec, Pack};
use crate::job::{JOBS_MAX, KEPT_BATCHES_MAX, KEPT_JOBS_MAX, Kept};
use crate::job_view::{JobAdmissionError, JobsView};
use crate::jobs::Jobs;
use orbweave_model::{Hash, NodeId, WorkloadName};
use orbweave_state::record::Record;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A node at its limit evicts one in this many of its jobs, because each eviction examines all jobs.
const EVICTED_ONE_IN: usize = 256;

impl Jobs {
    /// Handles a request to coordinate the job with this ticket.
    pub(in crate::jobs) fn on_admit_request(
        &mut self,
        ctx: &mut Context,
        view: &JobsView<'_>,
        from: NodeId,
        bytes: &[u8],
    ) {
        let (name, ticket, spec) = match view.verify_ticket(ctx, bytes) {
            Ok(examined) => examined,
            Err(why) => {
                let event = Event::new(EventKind::JobRefused, "a job was refused").about(from);
                return ctx.emit_event(event.because(why.to_string()));
            }
        };
        let digest = ticket.digest();
        let refusal = match self.admit_job(ctx, view, from, &name, ticket, spec) {
            Ok(true) => None,
            Ok(false) => return,
            Err(why) => Some(why.to_string()),
        };
        ctx.send(from, JobMessage::Taken(name, digest, refusal));
    }

    /// Begins admitting a job to this coordinator. Returns `true` if the job and all its blobs are already
    /// durable on this node.
    fn admit_job(
        &mut self,
        ctx: &mut Context,
        view: &JobsView<'_>,
        from: NodeId,
        name: &WorkloadName,
        ticket: Record,
        spec: Arc<JobSpec>,
    ) -> Result<bool, JobAdmissionError> {
        if let Some(known) = self.coordinated_jobs.get_mut(name) {
            if known.identity_hash != spec.identity(&ticket.id().author) {
                known.has_name_conflict = true;
                if known.missing_blobs.is_empty() || !known.has_failed_blob_fetch {
                    return Err(JobAdmissionError::NameTaken { name: name.clone() });
                }
                // The stored job has made no promises and cannot fetch its blobs, so the new job replaces it.
                view.check_admission(ctx, &ticket, &spec)?;
                self.remove_job(ctx, view, name);
                return self.admit_job(ctx, view, from, name, ticket, spec);
            }
            known.is_unshared &= from == ctx.me;
            known.nodes_awaiting_durability_ack.insert(from);
            if spec.cancelled && !known.spec.cancelled {
                (known.ticket, known.spec, known.is_newest_ticket_durable) = (ticket, spec, false);
                // If blobs are still missing, the ticket is written once they have arrived.
                if known.missing_blobs.is_empty() {
                    self.persist_ticket(ctx, name);
                }
                return Ok(false);
            }
            if known.is_durable && !known.can_vote() {
                return Ok(false);
            }
            if known.is_durable {
                let (promised, is_newest) = (known.promised_ballot, known.is_newest_ticket_durable);
                if promised > 0 && known.ballot_owner(0) == from {
                    // The sender may intend to lead under the first ballot, which is already superseded.
                    self.send_to_coordinator(ctx, from, name, StewardMessage::Outdated(promised));
                }
                return Ok(is_newest);
            }
            self.fetch_missing_blobs(ctx, from, name);
            return Ok(false);
        }
        if self.evicted_job_tombstones.contains_key(name) {
            return Err(JobAdmissionError::FinishedAndEvicted { name: name.clone() });
        }
        let release = view.check_admission(ctx, &ticket, &spec)?;
        let unfinished = self.coordinated_jobs.iter().filter(|(_, job)| !job.is_finished);
        view.check_job_quota(name, unfinished.map(|(name, _)| name))?;
        self.ensure_job_capacity(ctx, view)?;
        let component = release.statement().blake3;
        let recovery = self.recovery_state_for_received_job(view, &ticket);
        let mut coordinator = JobCoordinator::new(ticket, spec, Some(release), ctx.now.mono);
        // A job that this node coordinated before it lost its store has already had a leader.
        (coordinator.may_use_first_ballot, coordinator.recovery) = (recovery.is_none(), recovery);
        coordinator.is_unshared = from == ctx.me && coordinator.may_use_first_ballot;
        coordinator.missing_blobs =
            coordinator.spec.inputs.iter().map(|pack| pack.hash).chain([component]).collect();
        coordinator.nodes_awaiting_durability_ack.insert(from);
        self.coordinated_jobs.insert(name.clone(), coordinator);
        self.fetch_missing_blobs(ctx, from, name);
        Ok(false)
    }

    /// Evicts the oldest finished jobs if a limit on kept jobs is reached. An evicted job's name stays reserved,
    /// because otherwise a coordinator that missed the job's completion could make it run again.
    fn ensure_job_capacity(
        &mut self,
        ctx: &mut Context,
        view: &JobsView<'_>,
    ) -> Result<(), JobAdmissionError> {
        let jobs = &self.coordinated_jobs;
        if jobs.values().filter(|job| !job.is_finished).count() >= JOBS_MAX {
            return Err(JobAdmissionError::TooManyUnfinishedJobs { node: ctx.me });
        }
        let batch_count: usize = jobs.values().map(|job| job.spec.lots() as usize).sum();
        if jobs.len() < self.kept_jobs_max.unwrap_or(KEPT_JOBS_MAX) && batch_count < KEPT_BATCHES_MAX {
            return Ok(());
        }
        if self.evicted_job_tombstones.len() >= TOMBSTONES_MAX {
            return Err(JobAdmissionError::TooManyTombstones { node: ctx.me });
        }
        let mut finished: Vec<_> = jobs.iter().filter(|(_, job)| job.is_finished).collect();
        finished.sort_by_key(|(_, job)| job.ticket.hlc());
        finished.truncate(jobs.len().div_ceil(EVICTED_ONE_IN));
        let evicted: Vec<_> =
            finished.into_iter().map(|(name, job)| (name.clone(), job.expires_at)).collect();
        for (name, until) in &evicted {
            self.persist_entry(ctx, Kept::key(name, "gone"), Kept::Gone(name.clone(), *until));
            self.evicted_job_tombstones.insert(name.clone(), *until);
        }
        self.remove_jobs(ctx, view, &Vec::from_iter(evicted.into_iter().map(|(name, _)| name)));
        Ok(())
    }

    /// Fetches the job's missing component and inputs from the sender or the other coordinators.
    fn fetch_missing_blobs(&mut self, ctx: &mut Context, from: NodeId, name: &WorkloadName) {
        let Some(coordinator) = self.coordinated_jobs.get_mut(name) else { return };
        coordinator.has_failed_blob_fetch = false;
        let Some(release) = &coordinator.release else { return };
        let mut providers = vec![from];
        providers.extend(coordinator.other_coordinators(ctx.me));
        let component = Pack { hash: release.statement().blake3, size: release.statement().size };
        let packs: BTreeMap<Hash, u64> =
            coordinator.spec.inputs.iter().chain([&component]).map(|pack| (pack.hash, pack.size)).collect();
        let missing = packs.into_iter().filter(|(hash, _)| coordinator.missing_blobs.contains(hash));
        for (hash, size) in missing.collect::<Vec<_>>() {
            ctx.emit(Output::Fetch { hash, size, providers: providers.clone() });
        }
    }
}
