//! Restores a coordinator's jobs after a restart.

use super::{JobCoordinator, Kept, Register};
use crate::context::Context;
use crate::job::outcome::LotReport;
use crate::jobs::Jobs;
use crate::jobs::view::View;
use orbweave_model::Hash;
use orbweave_trust::Release;
use std::collections::BTreeSet;

impl Jobs {
    /// Restores the jobs from persisted entries. This node leads none of them until it has received new
    /// promises.
    pub fn restore(&mut self, ctx: &mut Context, view: &View<'_>, entries: Vec<Kept>) {
        let (wall, now) = (ctx.wall(), ctx.now.mono);
        for entry in &entries {
            let Kept::Ticket(bytes) = entry else { continue };
            // The job was accepted, so it is restored even if its operator has since been revoked or its
            // release has expired. No node runs it then, but its state is not mistaken for that of another
            // job.
            if let Ok((name, ticket, spec)) = view.read_ticket(ctx, bytes) {
                let release =
                    Release::verify_for_resume(&spec.release, view.authority, view.guard, wall, &*ctx.check);
                let recovery = self.recovery_for_restored(ctx, view, &ticket);
                let mut coordinator = JobCoordinator::new(ticket, spec, release.ok(), now);
                coordinator.recovery = Some(recovery);
                (coordinator.is_durable, coordinator.is_newest_durable, coordinator.is_new) =
                    (true, true, false);
                self.coordinated.insert(name, coordinator);
            }
        }
        for entry in entries {
            match entry {
                Kept::Ticket(_) => {}
                Kept::Gone(name, until) => drop(self.tombstones.insert(name, until)),
                Kept::Over(name) => {
                    if let Some(coordinator) = self.coordinated.get_mut(&name) {
                        (coordinator.is_accepted, coordinator.is_finished) = (true, true);
                    }
                }
                Kept::Promised(name, ballot) => {
                    if let Some(coordinator) = self.coordinated.get_mut(&name) {
                        coordinator.promised = coordinator.promised.max(ballot);
                    }
                }
                Kept::Lot(name, LotReport { lot: batch, ballot, conclusion }) => {
                    if let Some(coordinator) = self.coordinated.get_mut(&name) {
                        coordinator.is_accepted = true;
                        coordinator.promised = coordinator.promised.max(ballot);
                        coordinator
                            .registers
                            .insert(batch, Register { ballot, conclusion, is_durable: true });
                    }
                }
            }
        }
        let blobs: BTreeSet<Hash> = self.coordinated.values().flat_map(JobCoordinator::blobs).collect();
        blobs.into_iter().for_each(|hash| ctx.share(hash, true));
    }
}
