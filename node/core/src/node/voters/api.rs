//! The API for replicated data that drivers and the simulator use.

use super::members::{WorkloadVoterView, sources};
use crate::durability::roster::RosterStoreUsage;
use crate::durability::{
    NodeStopRisk, NodeStopRiskKind, SetAsideReport, StoreUsage, TARGET_COPY_COUNT, UploadQuorum,
    VoterChangeObstacle, VoterGroupReport,
};
use crate::exclusive::Exclusive;
use crate::node::Node;
use crate::register::STORE_BYTES;
use crate::voters::view::{VoterGroup, VoterNodeLookup};
use crate::{migration, object, voters};
use orbweave_model::{NodeId, Selector, WorkloadName};
use orbweave_state::membership::MemberState;
use std::collections::BTreeMap;
use std::time::Duration;

#[doc(hidden)]
impl Node {
    /// Returns the nodes to which an object upload must currently be sent: the workload's voters, and the
    /// reachable nodes that are becoming voters.
    pub fn upload_quorum(&self, workload: &WorkloadName) -> Option<UploadQuorum> {
        let voters = self.store_voters(workload)?.lenders().to_vec();
        let mut learners: Vec<NodeId> =
            self.with_voter_group(workload, |group| group.proposed_voters().collect())?;
        learners
            .retain(|node| !voters.contains(node) && (*node == self.ctx.me || self.links.is_linked(*node)));
        learners.sort_unstable();
        learners.dedup();
        Some(UploadQuorum { voters, learners })
    }

    /// Returns whether this node accepts and retains a workload's objects: as a voter, as a future voter, or
    /// as a previous voter whose successors are still copying.
    pub fn holds_objects(&self, workload: &WorkloadName) -> bool {
        let is_voter = |voters: &Exclusive| voters.lenders().contains(&self.ctx.me);
        self.store_voters(workload)
            .is_some_and(|voters| is_voter(voters) || self.voter_manager.must_hold_data(workload))
    }

    /// Returns whether a node is drained with its data kept in place.
    pub fn is_drained_keeping_data(&self, node: NodeId) -> bool {
        self.catalogue.is_drained_keeping_data(node)
    }

    /// Sets how long a voter may be dead before this node proposes its replacement.
    pub fn set_voter_replacement_delay(&mut self, delay: Duration) {
        self.voter_manager.set_replacement_delay(delay);
    }

    /// Returns the current voters of a workload's stores or exclusive work. Each deployment copies them into
    /// the workload's specification.
    pub fn current_voters(&self, workload: &WorkloadName) -> Option<&Exclusive> {
        self.leases.effective_voters_of(workload)
    }

    /// Chooses the initial voters for new stores. `across_zones` is the setting from the manifest.
    pub fn choose_initial_voters(&self, workload: &WorkloadName, across_zones: bool) -> Vec<NodeId> {
        self.choose_voters_by_labels(workload, across_zones, &Selector::default())
    }

    /// Like [`Node::choose_initial_voters`], for a workload whose manifest has `requires`.
    #[doc(hidden)]
    pub fn choose_voters_by_labels(
        &self,
        workload: &WorkloadName,
        across_zones: bool,
        requires: &Selector,
    ) -> Vec<NodeId> {
        let members = WorkloadVoterView::new(sources!(self), workload);
        let mut candidates = members.voter_candidates();
        if candidates.len() < TARGET_COPY_COUNT {
            // Nodes of older releases vote only within their zone.
            let mut local = candidates.clone();
            local.retain(|node| *node == self.ctx.me || self.nodes.contains_key(node));
            local.extend(members.voter_candidates_on_older_release());
            if local.len() >= TARGET_COPY_COUNT || candidates.is_empty() {
                candidates = local;
            }
        }
        candidates.retain(|node| members.has_trusted_labels(*node, requires));
        if !across_zones && !requires.is_empty() {
            members.keep_candidates_at_home(&mut candidates, requires);
        }
        // New stores cannot start without a quorum, so at most one voter is a suspect.
        let suspects: Vec<NodeId> =
            candidates.extract_if(.., |node| self.membership.state(*node) == MemberState::Suspect).collect();
        if candidates.is_empty() || candidates.len() + 1 == TARGET_COPY_COUNT {
            candidates.extend(suspects.first());
        }
        voters::choose_initial_voters(
            workload,
            &members,
            (&self.own_node_info.zone, across_zones, requires),
            &candidates,
        )
    }

    /// Returns a report on the voters of every workload that has any, except workloads whose data was
    /// deleted.
    pub fn voter_group_reports(&self) -> Vec<VoterGroupReport> {
        self.leases.voter_groups().filter_map(|(name, _)| self.voter_group_report(name)).collect()
    }

    /// Returns the report on one workload's voters, or `None` if it has none or its data was deleted.
    pub fn voter_group_report(&self, workload: &WorkloadName) -> Option<VoterGroupReport> {
        let spec = &self.catalogue.workloads().get(workload)?.spec;
        let report = |group: &VoterGroup<'_>| {
            let owner = (spec.namespace(), spec.deleted);
            (!group.is_data_deleted).then(|| {
                self.voter_manager.group_report(self.ctx.now.mono, group, owner, self.store_usage(group))
            })
        };
        self.with_voter_group(workload, report)?
    }

    /// Returns the risks to stores and exclusive work if `node` were stopped now.
    pub fn risks_of_stopping(&self, node: NodeId) -> Vec<NodeStopRisk> {
        let risk = |group: &VoterGroup<'_>| {
            self.voter_manager
                .risk_of_stopping(self.ctx.now.mono, group, node)
                .filter(|_| !group.is_data_deleted)
        };
        // Such data is never copied again, and each holder may lack writes, so every copy matters.
        let is_needed = |data: &SetAsideReport| {
            data.holders.contains_key(&node)
                && (data.holders.len() == 1 || !self.is_drained_keeping_data(node))
        };
        let set_aside = self.set_aside_data().into_iter().filter(is_needed).map(|data| NodeStopRisk {
            workload: data.workload,
            kind: if data.holders.len() == 1 {
                NodeStopRiskKind::OnlyCopy
            } else {
                NodeStopRiskKind::QuorumLost
            },
            obstacle: Some(VoterChangeObstacle::DataSetAside),
        });
        self.leases
            .voter_groups()
            .filter_map(|(name, _)| self.with_voter_group(name, risk)?)
            .chain(set_aside)
            .collect()
    }

    /// Returns the workloads for which no quorum of voters confirms that the drained `node` can be stopped.
    /// `confirms` specifies whether a voter has received the drain, and sees no risk to the workload.
    ///
    /// Use it when `node` cannot be queried. [`Node::risks_of_stopping`] is then not enough, because this node
    /// presumes for some time that voters in other zones are reachable.
    pub(crate) fn workloads_with_unconfirmed_drain(
        &self,
        node: NodeId,
        confirms: impl Fn(NodeId, &WorkloadName) -> bool,
    ) -> Vec<WorkloadName> {
        let is_unconfirmed = |group: &VoterGroup<'_>| {
            group.may_include_unknown_voter(node, |voter| confirms(voter, group.workload))
        };
        let names = self.leases.voter_groups().map(|(name, _)| name);
        names.filter(|name| self.with_voter_group(name, is_unconfirmed) == Some(true)).cloned().collect()
    }
}

impl Node {
    pub(in crate::node) fn with_voter_group<T>(
        &self,
        name: &WorkloadName,
        read: impl FnOnce(&VoterGroup<'_>) -> T,
    ) -> Option<T> {
        WorkloadVoterView::new(sources!(self), name).voter_group().as_ref().map(read)
    }

    pub(in crate::node) fn voter_name(&self, workload: &WorkloadName, node: NodeId) -> String {
        WorkloadVoterView::new(sources!(self), workload).node_name(node)
    }

    pub(in crate::node) fn can_serve_reads(&self, workload: &WorkloadName, node: NodeId) -> bool {
        WorkloadVoterView::new(sources!(self), workload).node_status(node).can_serve_reads()
    }

    /// Returns the key and byte counts of a workload's stores and containers: those that its manifest names,
    /// and any others that hold data.
    fn store_usage(&self, group: &VoterGroup<'_>) -> Vec<StoreUsage> {
        let Some((since, desired)) =
            group.stores_created_at.zip(self.catalogue.workloads().get(group.workload))
        else {
            return Vec::new();
        };
        let (uses, mut all) = (&desired.uses, BTreeMap::new());
        let mut add = |name: &str, is_container: bool, (keys, bytes): (u64, u64)| {
            let bytes_max = match is_container {
                true => uses.mesh_container_bytes(name),
                false => uses.mesh_store(name).map(|store| store.bytes_max.unwrap_or(STORE_BYTES)),
            };
            if bytes_max.is_some() || keys > 0 {
                let usage = StoreUsage {
                    name: name.to_owned(),
                    is_container,
                    key_count: keys,
                    size_bytes: bytes,
                    bytes_max,
                };
                all.insert((is_container, name.to_owned()), usage);
            }
        };
        uses.stores.keys().for_each(|name| add(name, false, (0, 0)));
        uses.containers.keys().for_each(|name| add(name, true, (0, 0)));
        let is_voter = self.votes_on_stores(group.workload);
        let held = if is_voter {
            self.registers.usage_by_store(group.workload, since)
        } else {
            group.published_usage()
        };
        for RosterStoreUsage { store, key_count: keys, size_bytes: bytes } in
            held.iter().filter(|usage| usage.store != migration::LEDGERS)
        {
            let container = object::container_of(store);
            add(container.unwrap_or(store), container.is_some(), (*keys, *bytes));
        }
        all.into_values().collect()
    }
}
