//! Determines the blobs that this node must not delete, and the components of which it stores a spare copy.

use crate::catalogue::DesiredWorkload;
use crate::cordon::Service;
use crate::node::Node;
use orbweave_model::{Hash, NodeId};
use orbweave_scheduler::rank;
use orbweave_trust::Release;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Number of nodes in a zone that store a workload's components, whether or not they run the workload.
const COMPONENT_COPY_COUNT: usize = 3;
/// Dummy slot number that is passed to rendezvous hashing to choose the nodes that store a workload's
/// components. Standby nodes are chosen with the same number, so they usually have the component already.
const COMPONENT_STORAGE_PSEUDO_SLOT: u32 = u32::MAX;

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
        live.extend(self.jobs.blob_hashes());
        live.extend(self.schedules.blob_hashes());
        live.extend(self.relay.blob_hashes());
        live.extend(self.job_worker.blob_hashes_in_use(&self.ctx));
        live
    }

    /// Returns the component hashes and sizes of a workload's expired or revoked releases. These components
    /// are kept because an operator can sign the releases again.
    fn components_of_invalid_releases(&self, desired: &DesiredWorkload) -> Vec<(Hash, u64)> {
        let before_stop = desired.release.is_err().then(|| desired.spec.original_before_revocation());
        let current = before_stop.as_ref().map(|spec| &spec.as_ref().unwrap_or(&*desired.spec).release[..]);
        let is_refused = desired.previous_revision.as_ref().is_some_and(|previous| previous.release.is_err());
        let previous = desired.spec.rollout.as_ref().and_then(|rollout| rollout.previous.as_ref());
        let previous = previous.filter(|_| is_refused).map(|previous| &previous.release[..]);
        let read = |release: &[u8]| Release::read(release, &*self.ctx.signature_verifier).ok();
        current.into_iter().chain(previous).filter_map(read).map(|read| (read.blake3, read.size)).collect()
    }

    /// Returns the hashes and sizes of the components of which this node stores a spare copy for its zone.
    /// The copies keep a component available if the node that received the deployment is lost. Rendezvous
    /// hashing picks the storing nodes among the live ground nodes that are not drained.
    #[doc(hidden)]
    pub fn spare_component_copies(&self) -> BTreeMap<Hash, u64> {
        let me = self.ctx.me;
        let is_eligible = |node: NodeId| self.service(node) != Service::Drained && !self.is_scheduled(node);
        if self.is_leaving || !is_eligible(me) {
            return BTreeMap::new();
        }
        let workloads = self.catalogue.workloads().iter().filter(|(name, desired)| {
            let alive = self.membership.alive();
            !desired.spec.deleted
                && rank::is_placer(
                    me,
                    name.as_str(),
                    COMPONENT_STORAGE_PSEUDO_SLOT,
                    alive,
                    COMPONENT_COPY_COUNT,
                    is_eligible,
                )
        });
        let mut spares = BTreeMap::new();
        for (_, desired) in workloads {
            let accepted = desired.releases().map(Release::statement);
            spares.extend(accepted.map(|statement| (statement.blake3, statement.size)));
            spares.extend(self.components_of_invalid_releases(desired));
        }
        spares
    }

    /// Returns the linked members of this zone, from which a spare component can be fetched.
    #[doc(hidden)]
    pub fn spare_component_sources(&self) -> Vec<NodeId> {
        self.links.linked_local_peers().filter(|node| self.counts(*node)).collect()
    }

    /// Sets the grace period for deleting expired jobs. This node deletes such a job only after it has held
    /// the job for at least this long.
    #[doc(hidden)]
    pub fn set_job_expiry_grace_period(&mut self, grace: Duration) {
        self.jobs.set_expiry_grace_period(grace);
    }
}
