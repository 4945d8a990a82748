//! Detects whether this node is cut off from the majority of its zone.
//!
//! This implements `stopAfter` of a [contract](orbweave_scheduler::contract).

use crate::cordon::Service;
use crate::node::Node;
use crate::node_info::NodeInfo;
use orbweave_model::plant::{self, Plant};
use orbweave_model::{NodeId, WorkloadName};
use orbweave_state::membership::MemberState;
use std::sync::Arc;
use std::time::Duration;

impl Node {
    /// Returns whether this node has been cut off from the majority of its zone for longer than the
    /// workload's `stopAfter`, and so must neither place nor run the workload.
    pub(crate) fn is_cut_off_too_long_for(&self, name: &WorkloadName) -> bool {
        let after = self.catalogue.partition_contracts().get(name).and_then(|contract| contract.stop_after());
        let is_cut_off =
            |after| self.partition_detector.is_cut_off_from_majority(name, after, self.ctx.now.mono);
        after.is_some_and(is_cut_off) && !plant::on(Plant::StopAfterIgnored)
    }

    /// Checks whether this node can reach a majority of its zone, and schedules the affected workloads for
    /// evaluation.
    pub(crate) fn check_zone_majority(&mut self) {
        let contracts = self.catalogue.partition_contracts().iter();
        let stop_afters: Vec<(WorkloadName, Duration)> =
            contracts.filter_map(|(name, contract)| Some((name.clone(), contract.stop_after()?))).collect();
        let sees_majority = !stop_afters.is_empty()
            && if self.is_on_scheduled_links() {
                self.links.is_attached_to_ground_node()
            } else {
                self.sees_zone_majority()
            };
        let changed = self.partition_detector.update_majority_reachability(
            self.ctx.now.mono,
            sees_majority,
            &stop_afters,
        );
        self.reconcile_queue.enqueue_many(changed);
    }

    /// Prevents the records of absent members from expiring while this node cannot reach a majority of its
    /// zone.
    pub(crate) fn retain_absent_member_records(&mut self) {
        // Messages that arrived while this process was paused are older than they appear.
        let has_seen_peer_since =
            |from| self.membership.alive().any(|node| self.membership.heard_at(node) >= Some(from));
        let is_back = self.partition_detector.earliest_rejoin_time().is_some_and(has_seen_peer_since);
        let is_scheduled = self.is_on_scheduled_links();
        self.partition_detector.update_node_record_expiry_suspension(
            self.ctx.now.mono,
            is_back,
            is_scheduled,
        );
    }

    /// Returns whether more than half of this zone's nodes are alive. Nodes are ignored if they are on
    /// scheduled links, have left, are drained or are revoked.
    ///
    /// Nodes with expired records are also ignored. A node that restarts on the minority side of a long
    /// partition therefore mistakes that side for the whole zone.
    fn sees_zone_majority(&self) -> bool {
        let counts = |node: &NodeId| {
            self.membership.state(*node) != MemberState::Left
                && self.service(*node) != Service::Drained
                && !self.authority.is_revoked(&(*node).into())
        };
        // Check the record too: the node may have left before this node restarted.
        let is_missed = |(node, info): &(&NodeId, &Arc<NodeInfo>)| {
            !info.is_scheduled()
                && info.left != Some(true)
                && !self.membership.is_alive(**node)
                && counts(node)
        };
        let missed = self.nodes.iter().filter(is_missed).count();
        let alive = self.membership.alive().filter(|node| *node == self.ctx.me || counts(node)).count();
        alive > missed && !self.membership.in_self_doubt()
    }
}
