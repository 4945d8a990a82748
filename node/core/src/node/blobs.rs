//! Determines the blobs that this node must not delete.

use crate::catalogue::DesiredWorkload;
use crate::node::Node;
use orbweave_model::Hash;
use orbweave_trust::Release;
use std::collections::BTreeSet;
use std::time::Duration;

impl Node {
    /// Returns the hashes of the blobs that this node must keep because a workload, its previous revision or
    /// a job on this node refers to them.
    #[doc(hidden)]
    pub fn referenced_blobs(&self) -> BTreeSet<Hash> {
        // The agent assumes that components are not deleted once they are fetched.
        let mut live = self.catalogue.components();
        for desired in self.catalogue.workloads().values().filter(|desired| !desired.spec.deleted) {
            live.extend(self.components_of_invalid_releases(desired).into_iter().map(|(hash, _)| hash));
        }
        // An idle replica loads its component again, even if no specification names it any more.
        live.extend(self.replica_agent.slots().values().flat_map(|slot| slot.components()));
        live.extend(self.jobs.blob_hashes());
        live.extend(self.spares.job_outputs());
        live.extend(self.schedules.blob_hashes());
        live.extend(self.relay.blob_hashes());
        live.extend(self.job_worker.blob_hashes_in_use(&self.ctx));
        live
    }

    /// Returns the component hashes and sizes of a workload's expired or revoked releases. These components
    /// are kept because an operator can sign the releases again.
    pub(super) fn components_of_invalid_releases(&self, desired: &DesiredWorkload) -> Vec<(Hash, u64)> {
        let before_stop = desired.release.is_err().then(|| desired.spec.original_before_revocation());
        let current = before_stop.as_ref().map(|spec| &spec.as_ref().unwrap_or(&*desired.spec).release[..]);
        let is_refused = desired.previous_revision.as_ref().is_some_and(|previous| previous.release.is_err());
        let previous = desired.spec.rollout.as_ref().and_then(|rollout| rollout.previous.as_ref());
        let previous = previous.filter(|_| is_refused).map(|previous| &previous.release[..]);
        let read = |release: &[u8]| Release::read(release, &*self.ctx.signature_verifier).ok();
        current.into_iter().chain(previous).filter_map(read).map(|read| (read.blake3, read.size)).collect()
    }

    /// Forbids members to fetch those of `blobs` that nothing refers to any more.
    pub(super) fn stop_sharing_unreferenced(&mut self, blobs: impl IntoIterator<Item = Hash>) {
        let blobs = BTreeSet::from_iter(blobs);
        if !blobs.is_empty() {
            let referenced = self.referenced_blobs();
            blobs.difference(&referenced).for_each(|hash| self.ctx.set_blob_shared(*hash, false));
        }
    }

    /// Sets the grace period for deleting expired jobs. This node deletes such a job only after it has held
    /// the job for at least this long.
    #[doc(hidden)]
    pub fn set_job_expiry_grace_period(&mut self, grace: Duration) {
        self.jobs.set_expiry_grace_period(grace);
    }

    /// Sets the number of jobs from which this node evicts finished ones. The simulator lowers it.
    #[doc(hidden)]
    pub fn set_kept_jobs_max(&mut self, count: usize) {
        self.jobs.set_kept_jobs_max(count);
    }
}
