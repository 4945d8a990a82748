//! This node's view of a workload's voters and of the candidates.

use super::{latest_voter_order, voter_records};
use crate::catalogue::Catalogue;
use crate::cordon::Service;
use crate::durability::COPIES;
use crate::leases::{Leases, effective_voters};
use crate::node::links::{load_of, name_of};
use crate::node_info::NodeInfo;
use crate::summary::Office;
use crate::voters::RemoteVoters;
use crate::voters::view::{Group, Member, Nodes, PublishedRecords, Reachability};
use crate::zones::Zones;
use orbweave_model::uses::PROVIDES;
use orbweave_model::{Mono, NodeId, Wall, WorkloadName};
use orbweave_state::membership::Membership;
use orbweave_state::store::Store;
use orbweave_trust::{Authority, Certificate};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// References to the parts of the node that voter selection reads.
#[derive(Clone, Copy)]
pub(in crate::node) struct Sources<'a> {
    pub me: NodeId,
    pub now: Mono,
    pub info: &'a NodeInfo,
    pub store: &'a Store,
    pub authority: &'a Authority,
    pub catalogue: &'a Catalogue,
    pub leases: &'a Leases,
    pub membership: &'a Membership,
    pub zones: &'a Zones,
    pub nodes: &'a BTreeMap<NodeId, Arc<NodeInfo>>,
    pub certificates: &'a BTreeMap<NodeId, Arc<Certificate>>,
    pub remote: &'a RemoteVoters,
    pub legacy_nodes: &'a BTreeSet<NodeId>,
}

/// Builds `Sources` by borrowing individual fields of a node, so that its other fields can still be mutated.
macro_rules! sources {
    ($node:expr) => {
        $crate::node::voters::Sources {
            me: $node.ctx.me,
            now: $node.ctx.now.mono,
            info: &$node.info,
            store: $node.records.store(),
            authority: &$node.authority,
            catalogue: &$node.catalogue,
            leases: &$node.leases,
            membership: &$node.membership,
            zones: &$node.zones,
            nodes: &$node.nodes,
            certificates: &$node.certificates,
            remote: &$node.remote_voters,
            legacy_nodes: &$node.legacy_nodes,
        }
    };
}
pub(in crate::node) use sources;

pub(in crate::node) struct Members<'a> {
    sources: Sources<'a>,
    name: &'a WorkloadName,
    records: PublishedRecords,
}

impl<'a> Members<'a> {
    pub fn new(all: Sources<'a>, name: &'a WorkloadName) -> Self {
        Self {
            sources: all,
            name,
            records: voter_records(all.store, name, all.leases.exclusive(name).is_none()),
        }
    }

    /// Returns the workload's voter group, or `None` if it has no voters.
    pub fn group(&self) -> Option<Group<'_>> {
        let Sources { me, now, store, catalogue, leases, .. } = self.sources;
        let desired = catalogue.workloads().get(self.name)?;
        let stores = desired.stores.as_ref().filter(|_| desired.spec.exclusive.is_none());
        let voters = leases.voters(self.name)?;
        let first = desired.spec.exclusive.as_ref().or(stores.map(|stores| &stores.voters))?;
        let is_sealed =
            || effective_voters(first.clone(), &voter_records(store, self.name, false).votes) == *voters;
        Some(Group {
            name: self.name,
            voters,
            is_known_to_legacy_nodes: self.sources.legacy_nodes.is_empty() || first == voters || is_sealed(),
            stores_created_at: stores.map(|stores| stores.since),
            is_dropped: desired.drops_stores && stores.is_some(),
            across_zones: desired.across_zones,
            rosters: self.records.rosters.clone(),
            votes: self.records.votes.iter().cloned().collect(),
            order: latest_voter_order(store, self.name),
            me,
            tenure: leases.voter_status((me, now), self.name),
            nodes: self,
        })
    }

    /// Returns the nodes in this zone that run an older release and can hold stores.
    pub fn legacy_candidates(&self) -> impl Iterator<Item = NodeId> {
        let has_stores =
            |node: &NodeId| self.sources.nodes.get(node).is_some_and(|i| i.labels.get(PROVIDES).is_some());
        self.sources.legacy_nodes.iter().copied().filter(move |node| has_stores(node) && self.is_open(*node))
    }

    fn is_open(&self, node: NodeId) -> bool {
        self.sources.catalogue.service(node) == Service::Open
            && self.member(node).reachability == Reachability::Alive
            && !self.sources.nodes.get(&node).is_some_and(|info| info.is_scheduled())
    }

    fn zone_of(&self, node: NodeId) -> Option<&str> {
        let Sources { me, info, nodes, zones, .. } = self.sources;
        if node == me || nodes.contains_key(&node) {
            return Some(&info.zone);
        }
        zones.zone_of(node).or_else(|| Some(&self.records.rosters.get(&node)?.zone))
    }

    /// Returns whether a node in another zone, which this node does not probe, is presumed alive: its zone is
    /// reachable, and no live voter reports it missing.
    fn is_presumed_alive(&self, node: NodeId) -> bool {
        let is_alive = |node: NodeId| match self.sources.nodes.contains_key(&node) {
            true => node != self.sources.me && self.sources.membership.is_alive(node),
            false => self.zone_of(node).is_some_and(|zone| self.sources.zones.may_be_alive(zone, node)),
        };
        let voters = self.sources.leases.voters(self.name).map_or(&[][..], |voters| voters.lenders());
        let reports_missing = |voter: NodeId, other: NodeId| {
            is_alive(voter)
                && self.records.rosters.get(&voter).is_some_and(|roster| roster.missing.contains(&other))
        };
        is_alive(node) && !voters.iter().any(|voter| reports_missing(*voter, node))
    }
}

impl Nodes for Members<'_> {
    fn member(&self, node: NodeId) -> Member<'_> {
        let Sources {
            me,
            now,
            info,
            authority,
            catalogue,
            membership,
            nodes,
            remote,
            legacy_nodes: released,
            ..
        } = self.sources;
        let zone = self.zone_of(node);
        let is_alive = match zone {
            _ if node == me => true,
            Some(zone) if zone != info.zone => {
                remote.is_responsive(now, node).unwrap_or_else(|| self.is_presumed_alive(node))
            }
            _ => membership.is_alive(node) && !membership.is_unreachable(node),
        };
        let reach = match is_alive {
            _ if authority.is_revoked(&node.into()) => Reachability::Revoked,
            true => Reachability::Alive,
            false => Reachability::Unreachable,
        };
        let known = if node == me { Some(info) } else { nodes.get(&node).map(|info| &**info) };
        let free = load_of(membership, node, now).map(|load| load.free).or(known.map(|info| info.capacity));
        Member {
            reachability: reach,
            zone,
            labels: known.map(|info| &info.labels),
            free_memory: free.map(|free| free.memory_bytes),
            is_legacy: released.contains(&node),
            is_drained: catalogue.service(node) == Service::Drained,
            keeps_data: catalogue.keeps_data(node),
        }
    }

    fn candidates(&self) -> Vec<NodeId> {
        let Sources { me, info, nodes, zones, legacy_nodes: released, .. } = self.sources;
        let gateways = zones.summaries().filter(|(_, s)| s.zone != info.zone && s.office != Office::None);
        let all: BTreeSet<NodeId> =
            nodes.keys().copied().chain([me]).chain(gateways.map(|(n, _)| n)).collect();
        all.into_iter().filter(|node| !released.contains(node) && self.is_open(*node)).collect()
    }

    fn has_large_zone(&self) -> bool {
        let Sources { info, nodes, zones, .. } = self.sources;
        let here = nodes.keys().filter(|node| self.is_open(**node)).take(COPIES).count();
        let is_large = |(node, summary): (NodeId, &Arc<crate::summary::Summary>)| {
            summary.zone != info.zone
                && summary.members as usize >= COPIES
                && zones.may_be_alive(&summary.zone, node)
        };
        here >= COPIES || zones.summaries().any(is_large)
    }

    fn name(&self, node: NodeId) -> String {
        let Sources { authority, certificates, .. } = self.sources;
        let published = self.records.rosters.get(&node).filter(|_| !certificates.contains_key(&node));
        // The record was verified when it arrived. Only the name is needed, so any time will do.
        let read = |bytes: &[u8]| {
            Certificate::verify_for_renewal(bytes, authority, Wall(u64::MAX / 2), &orbweave_trust::Strict)
                .ok()
        };
        let certificate = published.and_then(|roster| read(&roster.certificate));
        certificate.map_or_else(|| name_of(certificates, node), |certificate| certificate.name)
    }
}
