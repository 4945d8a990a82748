//! Connects leases to the rest of the node.

use crate::catalogue::Catalogue;
use crate::context::{AfterCommitAction, Context};
use crate::cordon::Service;
use crate::exclusive::Exclusive;
use crate::leases::view::{LeaseQueries, LeasesView};
use crate::leases::{Leases, REASON_NO_LEASE, REASON_VOTERS_UNREACHABLE, VoterChangeError, VoterRole};
use crate::node::Node;
use crate::node::voters::voter_records;
use crate::node_info::NodeInfo;
use crate::protocol::slot_repair::SlotRepairMessage;
use crate::vault::message::VaultMessage;
use crate::voting::{Vote, Votes};
use orbweave_model::plant::{self, Plant};
use orbweave_model::{InstanceId, Mono, NodeId, Wall, WorkloadName};
use orbweave_state::membership::{MemberState, Membership};
use orbweave_state::record::{Record, RecordKind};
use orbweave_state::store::Store;
use std::collections::BTreeMap;
use std::sync::Arc;

impl Node {
    /// Calls `act` on the leases, with a view of the rest of the node. Then queues the workloads that gained
    /// a lease and publishes new votes.
    pub(crate) fn with_leases<T>(
        &mut self,
        act: impl FnOnce(&mut Leases, &mut Context, &LeasesView<'_>) -> T,
    ) -> T {
        let refs = NodeStateForLeases {
            me: self.ctx.me,
            membership: &self.membership,
            record_store: self.records.store(),
            nodes: &self.nodes,
            catalogue: &self.catalogue,
        };
        let view = LeasesView {
            node_generation: self.own_node_info.generation,
            is_leaving: self.is_leaving,
            liveness_observed_since: self.partition_detector.observing_since(),
            queries: &refs,
        };
        let result = act(&mut self.leases, &mut self.ctx, &view);
        self.reconcile_queue.enqueue_many(self.leases.take_newly_leased_workloads());
        self.publish_draft_records();
        result
    }

    /// Returns whether a slot held by this node may run now. A slot of exclusive work needs a valid lease; if
    /// it has none, this starts requesting one.
    pub(crate) fn check_or_request_lease(&mut self, key: &(WorkloadName, u32)) -> bool {
        self.with_leases(|leases, ctx, view| leases.check_or_request_lease(ctx, view, key))
    }

    /// Requests the leases that are due for renewal, and stops the slots whose lease has expired.
    pub(crate) fn advance_leases(&mut self) {
        for key in self.leases.lease_expiries().map(|(key, _)| key.clone()).collect::<Vec<_>>() {
            let Some((is_expired, is_due)) = self.leases.check_lease_deadlines(&self.ctx, &key) else {
                continue;
            };
            if is_expired {
                self.with_agent(|agent, ctx, _| agent.on_lease_expired(ctx, &key, REASON_NO_LEASE));
                if self.with_leases(|leases, ctx, view| leases.is_lease_unobtainable(ctx, view, &key)) {
                    self.with_agent(|agent, ctx, _| {
                        agent.release_slot_and_back_off(ctx, &key, REASON_VOTERS_UNREACHABLE.to_owned())
                    });
                }
            }
            if self.exclusive(&key.0).is_none() || !self.replica_agent.holds_slot(&key) {
                self.leases.drop_lease(&key);
            } else if is_due {
                self.with_leases(|leases, ctx, view| leases.request_lease(ctx, view, &key));
            }
        }
    }

    /// Restores the slot data that this node has lost as a voter, and repairs that of which it missed writes.
    pub(super) fn tick_slot_replicas(&mut self) {
        self.with_leases(Leases::request_lost_slots);
        if self.supports_rosters() {
            self.with_leases(Leases::advance_repairs);
        }
    }

    pub(crate) fn on_slot_store_message(
        &mut self,
        from: NodeId,
        message: VaultMessage,
        data_id: Option<Wall>,
    ) {
        // After a deployment by an earlier release, the ID that this node remembers may be outdated.
        let desired = self.catalogue.workloads().get(&message.workload);
        let data_id = data_id.filter(|_| desired.is_some_and(|desired| desired.data_id.is_some()));
        self.with_leases(|leases, ctx, view| leases.handle_message(ctx, view, from, message, data_id));
    }

    pub(crate) fn on_slot_repair_message(&mut self, from: NodeId, message: SlotRepairMessage) {
        // The sender may not know yet that the data was deleted.
        let desired = self.catalogue.workloads().get(&message.workload);
        if self.supports_rosters() && desired.is_some_and(|desired| !desired.is_exclusive_name_free()) {
            self.leases.handle_repair_message(&mut self.ctx, from, message);
        }
    }

    /// Recomputes a workload's voters after its specification or its voters' records changed.
    pub(crate) fn update_voters(&mut self, name: &WorkloadName) {
        let specified = self.catalogue.workloads().get(name).and_then(|desired| {
            let exclusive = desired
                .spec
                .exclusive
                .clone()
                .map(|voters| (voters, VoterRole::GrantLeases(desired.spec.replicas)));
            exclusive.or_else(|| {
                let stores = desired.store_voters.as_ref()?;
                Some((stores.voters.clone(), VoterRole::HoldSharedStores(stores.since)))
            })
        });
        let specified = specified.map(|(first, duty)| {
            let seen = voter_records(
                (self.records.store(), &self.catalogue),
                name,
                matches!(duty, VoterRole::HoldSharedStores(_)),
            );
            (self.voter_manager.resolve_current_voters(&self.ctx, name, &seen, first), duty)
        });
        if specified.as_ref().map(|(voters, _)| voters) != self.leases.effective_voters_of(name) {
            self.voter_manager.mark_for_review(name);
            // The voters determine where the workload's replicas can run, and which zones need its component.
            self.reconcile_queue.enqueue(name.clone());
        }
        self.with_leases(|leases, ctx, view| leases.update_voters(ctx, view, name, specified));
    }

    /// Republishes this node's votes, to replace a vote record that peers hold but the local database lacks.
    /// Such a record comes from an earlier incarnation of this node.
    ///
    /// The old record is never adopted, not even by the next incarnation, because this node may have voted
    /// differently since.
    pub(crate) fn override_stale_votes(&mut self, name: &str) {
        let Ok(name) = name.parse::<WorkloadName>() else { return };
        if self.replica_agent.try_start_claim_correction(&self.ctx, &name) {
            self.with_leases(|leases, ctx, _| {
                leases.publish_votes(ctx, &name, Vec::<AfterCommitAction>::new())
            });
        }
    }

    /// Restores this node's rosters and lease grants from the records on its disk.
    pub(crate) fn restore_votes(&mut self) {
        self.restore_rosters();
        if plant::on(Plant::VoterForgets) {
            return;
        }
        let own =
            self.records.store().of_kind(RecordKind::VOTE).filter(|r| r.id().author == self.ctx.me.into());
        let read =
            |r: &Record| Some((r.id().key.parse::<WorkloadName>().ok()?, Votes::decode(r.body()).ok()?));
        for (name, votes) in own.filter_map(read).collect::<Vec<_>>() {
            self.leases.restore_votes(&self.ctx, &name, &votes);
        }
    }

    /// Starts recovery, because the local database may lack writes that this node acknowledged.
    pub(crate) fn on_state_lost(&mut self) {
        self.leases.on_state_lost(&mut self.ctx);
        self.progress.on_state_lost(&mut self.ctx);
        self.leases.voter_groups().for_each(|(name, _)| self.voter_manager.mark_for_review(name));
        self.jobs.start_recovery();
        for peer in self.links.linked_local_peers().collect::<Vec<_>>() {
            self.with_jobs(|jobs, ctx, view| jobs.request_lost_jobs(ctx, view, peer));
        }
    }

    /// Returns the effective voters of an exclusive workload: those in its specification or, if those have
    /// handed over to successors, the successors.
    pub fn exclusive(&self, name: &WorkloadName) -> Option<&Exclusive> {
        self.leases.exclusive_voters(name)
    }

    /// Returns the local instances of exclusive work, each with the time at which its lease expires. The
    /// driver must stop an instance at that time, regardless of the node's state.
    pub fn lent_until(&self) -> BTreeMap<InstanceId, Mono> {
        let of_slot = |(key, until): (&(WorkloadName, u32), Mono)| {
            let slot = self.replica_agent.slots().get(key)?;
            Some(slot.instance_ids().map(move |instance| (instance, until)))
        };
        self.leases.lease_expiries().filter_map(of_slot).flatten().collect()
    }

    /// Returns whether a workload's latest voter change is complete: a majority of the newest voters report
    /// that they have taken over. Only then may the voters be changed again.
    pub fn is_lent_as_said(&self, name: &WorkloadName) -> bool {
        self.leases.is_handover_complete(name, &self.workload_votes(name))
    }

    /// Checks that a new specification may change a workload's voters to `after`. If it may not, returns the
    /// reason as the error.
    pub fn may_be_lent_by(&self, name: &WorkloadName, after: &Exclusive) -> Result<(), String> {
        self.check_voter_change(name, after).map_err(|e| e.to_string())
    }

    pub(super) fn check_voter_change(
        &self,
        name: &WorkloadName,
        after: &Exclusive,
    ) -> Result<(), VoterChangeError> {
        let is_here =
            |voter: &NodeId| *voter == self.ctx.me || self.membership.state(*voter) == MemberState::Alive;
        self.leases.validate_voter_change(name, after, &self.workload_votes(name), is_here)
    }

    /// Returns each voter's vote on a slot, from the vote records.
    pub fn votes(&self, name: &WorkloadName, slot: u32) -> Vec<(NodeId, Vote)> {
        let votes = self.workload_votes(name).into_iter();
        votes.filter_map(|(voter, votes)| Some((voter, votes.for_slot(slot)?))).collect()
    }

    fn workload_votes(&self, name: &WorkloadName) -> Vec<(NodeId, Votes)> {
        published_votes_for_workload(self.records.store(), &self.catalogue, name)
    }
}

fn published_votes_for_workload(
    store: &Store,
    catalogue: &Catalogue,
    name: &WorkloadName,
) -> Vec<(NodeId, Votes)> {
    let is_shared_stores =
        catalogue.workloads().get(name).is_some_and(|desired| desired.spec.exclusive.is_none());
    voter_records((store, catalogue), name, is_shared_stores).votes
}

struct NodeStateForLeases<'a> {
    me: NodeId,
    membership: &'a Membership,
    record_store: &'a Store,
    nodes: &'a BTreeMap<NodeId, Arc<NodeInfo>>,
    catalogue: &'a Catalogue,
}

impl LeaseQueries for NodeStateForLeases<'_> {
    fn is_alive(&self, node: NodeId) -> bool {
        self.membership.is_alive(node) && !self.membership.is_alive_but_unreachable(node)
    }

    fn is_isolation_suspected(&self) -> bool {
        self.membership.in_self_doubt()
    }

    fn votes_of(&self, name: &WorkloadName) -> Vec<(NodeId, Votes)> {
        published_votes_for_workload(self.record_store, self.catalogue, name)
    }

    fn last_seal_time(&self, name: &WorkloadName, voter: NodeId) -> Option<orbweave_model::Wall> {
        let mut records = self.record_store.rivals(RecordKind::VOTE, name.as_str());
        let record = records.find(|record| record.id().author == voter.into())?;
        crate::voting::VoteExtensions::of_body(record.body()).sealed_at
    }

    fn can_run_elsewhere(&self, name: &WorkloadName) -> bool {
        let Some(desired) = self.catalogue.workloads().get(name) else { return false };
        let is_eligible = |(node, info): (&NodeId, &Arc<NodeInfo>)| {
            *node != self.me
                && desired.spec.requires.matches(&info.labels)
                && self.catalogue.cordon_state(*node) == Service::Open
                && self.membership.is_alive(*node)
        };
        self.nodes.iter().any(is_eligible)
    }
}
