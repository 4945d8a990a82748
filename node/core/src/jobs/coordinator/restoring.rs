//! Restores a coordinator's jobs after a restart.

use super::{BatchRegister, JobCoordinator, Kept};
use crate::context::Context;
use crate::job::outcome::LotReport;
use crate::job_view::JobsView;
use crate::jobs::Jobs;
use orbweave_model::Hash;
use orbweave_trust::Release;
use std::collections::BTreeSet;

impl Jobs {
    /// Queues writes for all entries that [`Jobs::restore`] reads.
    pub fn rewrite(&mut self, ctx: &mut Context) {
        let gone = self.evicted_job_tombstones.iter();
        let mut entries: Vec<_> =
            gone.map(|(name, until)| (Kept::key(name, "gone"), Kept::Gone(name.clone(), *until))).collect();
        let is_written = |job: &JobCoordinator| job.is_durable || !job.written_ticket_digests.is_empty();
        for (name, job) in self.coordinated_jobs.iter().filter(|(_, job)| is_written(job)) {
            entries.push((Kept::key(name, "ticket"), Kept::Ticket(job.ticket.bytes().to_vec().into())));
            entries.push((Kept::key(name, "promised"), Kept::Promised(name.clone(), job.promised_ballot)));
            entries.extend(job.is_finished.then(|| (Kept::key(name, "over"), Kept::Over(name.clone()))));
            for (lot, BatchRegister { ballot, conclusion, .. }) in &job.registers_by_batch {
                let report = LotReport { lot: *lot, ballot: *ballot, conclusion: conclusion.clone() };
                entries.push((Kept::key(name, &lot.to_string()), Kept::Lot(name.clone(), report)));
            }
        }
        entries.into_iter().for_each(|(key, entry)| self.persist_entry(ctx, key, entry));
    }

    /// Restores the jobs from persisted entries. This node leads none of them until it has received new
    /// promises.
    pub fn restore(&mut self, ctx: &mut Context, view: &JobsView<'_>, entries: Vec<Kept>) {
        let (wall, now) = (ctx.wall_time(), ctx.now.mono);
        for entry in &entries {
            let Kept::Ticket(bytes) = entry else { continue };
            // The job was accepted, so it is restored even if its operator has since been revoked or its
            // release has expired. No node runs it then, but its state is not mistaken for that of another
            // job.
            if let Ok((name, ticket, spec)) = view.parse_ticket_without_authorization(ctx, bytes) {
                let release = Release::verify_for_resume(
                    &spec.release,
                    view.authority,
                    view.rollback_guard,
                    wall,
                    &*ctx.signature_verifier,
                );
                let recovery = self.recovery_state_for_restored_job(ctx, view, &ticket);
                let mut coordinator = JobCoordinator::new(ticket, spec, release.ok(), now);
                coordinator.recovery = Some(recovery);
                (
                    coordinator.is_durable,
                    coordinator.is_newest_ticket_durable,
                    coordinator.may_use_first_ballot,
                ) = (true, true, false);
                self.coordinated_jobs.insert(name, coordinator);
            }
        }
        for entry in entries {
            match entry {
                Kept::Ticket(_) => {}
                Kept::Gone(name, until) => drop(self.evicted_job_tombstones.insert(name, until)),
                Kept::Over(name) => {
                    if let Some(coordinator) = self.coordinated_jobs.get_mut(&name) {
                        (coordinator.is_accepted_by_majority, coordinator.is_finished) = (true, true);
                    }
                }
                Kept::Promised(name, ballot) => {
                    if let Some(coordinator) = self.coordinated_jobs.get_mut(&name) {
                        coordinator.promised_ballot = coordinator.promised_ballot.max(ballot);
                    }
                }
                Kept::Lot(name, LotReport { lot: batch, ballot, conclusion }) => {
                    if let Some(coordinator) = self.coordinated_jobs.get_mut(&name) {
                        coordinator.is_accepted_by_majority = true;
                        coordinator.promised_ballot = coordinator.promised_ballot.max(ballot);
                        coordinator
                            .registers_by_batch
                            .insert(batch, BatchRegister { ballot, conclusion, is_durable: true });
                    }
                }
            }
        }
        let blobs: BTreeSet<Hash> =
            self.coordinated_jobs.values().flat_map(JobCoordinator::blob_hashes).collect();
        blobs.into_iter().for_each(|hash| ctx.set_blob_shared(hash, true));
    }
}
