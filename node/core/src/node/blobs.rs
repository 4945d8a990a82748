//! The blobs that this node must not delete, and the components of which it stores a spare copy.

use crate::catalogue::Desired;
use crate::cordon::Service;
use crate::node::Node;
use orbweave_model::{Hash, NodeId};
use orbweave_scheduler::rank;
use orbweave_trust::Release;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Nodes of a zone that store a workload's components, whether or not they run it.
const COPIES: usize = 3;
/// The slot number that ranks these nodes. Standbys use the same one, so they usually have the component already.
const RANKING_SLOT: u32 = u32::MAX;

impl Node {
    /// Returns the blobs that a workload, its previous revision or a job on this node refers to.
    #[doc(hidden)]
    pub fn live_blobs(&self) -> BTreeSet<Hash> {
        // The agent assumes that these stay once they are fetched.
        let mut live = self.catalogue.components();
        for desired in self.catalogue.workloads().values().filter(|desired| !desired.spec.deleted) {
            live.extend(self.refused_components(desired).into_iter().map(|(hash, _)| hash));
        }
        live.extend(self.jobs.blobs());
        live.extend(self.worker.blobs(&self.ctx));
        live
    }

    /// Returns the components and sizes of a workload's expired or revoked releases. An operator can sign
    /// them again.
    fn refused_components(&self, desired: &Desired) -> Vec<(Hash, u64)> {
        let before_stop = desired.release.is_err().then(|| desired.spec.before_stop());
        let current = before_stop.as_ref().map(|spec| &spec.as_ref().unwrap_or(&*desired.spec).release[..]);
        let is_refused = desired.previous.as_ref().is_some_and(|previous| previous.release.is_err());
        let previous = desired.spec.rollout.as_ref().and_then(|rollout| rollout.previous.as_ref());
        let previous = previous.filter(|_| is_refused).map(|previous| &previous.release[..]);
        let read = |release: &[u8]| Release::read(release, &*self.ctx.check).ok();
        current.into_iter().chain(previous).filter_map(read).map(|read| (read.blake3, read.size)).collect()
    }

    /// Returns the components that this node stores for its zone, with their sizes, so that they outlive the
    /// node that received the deploy. Rendezvous hashing picks the storing nodes among the live ground nodes
    /// that are not drained.
    #[doc(hidden)]
    pub fn spare_components(&self) -> BTreeMap<Hash, u64> {
        let me = self.ctx.me;
        let is_eligible = |node: NodeId| self.service(node) != Service::Drained && !self.is_scheduled(node);
        if self.leaving || !is_eligible(me) {
            return BTreeMap::new();
        }
        let workloads = self.catalogue.workloads().iter().filter(|(name, desired)| {
            let alive = self.membership.alive();
            !desired.spec.deleted
                && rank::is_placer(me, name.as_str(), RANKING_SLOT, alive, COPIES, is_eligible)
        });
        let mut spares = BTreeMap::new();
        for (_, desired) in workloads {
            let accepted = desired.releases().map(Release::statement);
            spares.extend(accepted.map(|statement| (statement.blake3, statement.size)));
            spares.extend(self.refused_components(desired));
        }
        spares
    }

    /// Returns the linked members of this zone, from which a spare component can be fetched.
    #[doc(hidden)]
    pub fn spare_providers(&self) -> Vec<NodeId> {
        self.links.linked().filter(|node| self.counts(*node)).collect()
    }

    /// Sets how long this node must have known an expired job before it deletes the job.
    #[doc(hidden)]
    pub fn set_reclaim_after(&mut self, grace: Duration) {
        self.jobs.set_grace(grace);
    }
}
