//! This node's view of a workload's voters and of the candidates.

use super::{order_of, seen};
use crate::catalogue::Catalogue;
use crate::cordon::Service;
use crate::durability::COPIES;
use crate::leases::{Leases, succeeded};
use crate::node::links::{load_of, name_of};
use crate::node_info::NodeInfo;
use crate::summary::Office;
use crate::voters::RemoteVoters;
use crate::voters::view::{Group, Member, Nodes, Reach, Seen};
use crate::zones::Zones;
use orbweave_model::uses::PROVIDES;
use orbweave_model::{Mono, NodeId, Wall, WorkloadName};
use orbweave_state::membership::Membership;
use orbweave_state::store::Store;
use orbweave_trust::{Authority, Certificate};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The parts of the node that this reads.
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
    pub released: &'a BTreeSet<NodeId>,
}

/// Borrows only those fields of a node, so that the others can change meanwhile.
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
            released: &$node.released,
        }
    };
}
pub(in crate::node) use sources;

pub(in crate::node) struct Members<'a> {
    all: Sources<'a>,
    name: &'a WorkloadName,
    seen: Seen,
}

impl<'a> Members<'a> {
    pub fn new(all: Sources<'a>, name: &'a WorkloadName) -> Self {
        Self { all, name, seen: seen(all.store, name, all.leases.exclusive(name).is_none()) }
    }

    /// None if the workload has no voters.
    pub fn group(&self) -> Option<Group<'_>> {
        let Sources { me, now, store, catalogue, leases, .. } = self.all;
        let desired = catalogue.workloads().get(self.name)?;
        let stores = desired.stores.as_ref().filter(|_| desired.spec.exclusive.is_none());
        let voters = leases.voters(self.name)?;
        let first = desired.spec.exclusive.as_ref().or(stores.map(|stores| &stores.voters))?;
        let is_sealed = || succeeded(first.clone(), &seen(store, self.name, false).votes) == *voters;
        Some(Group {
            name: self.name,
            voters,
            is_known_to_released: self.all.released.is_empty() || first == voters || is_sealed(),
            since: stores.map(|stores| stores.since),
            is_dropped: desired.drops_stores && stores.is_some(),
            across_zones: desired.across_zones,
            rosters: self.seen.rosters.clone(),
            votes: self.seen.votes.iter().cloned().collect(),
            order: order_of(store, self.name),
            me,
            tenure: leases.tenure((me, now), self.name),
            nodes: self,
        })
    }

    /// The released nodes of this zone that can hold stores.
    pub fn released_candidates(&self) -> impl Iterator<Item = NodeId> {
        let has_stores =
            |node: &NodeId| self.all.nodes.get(node).is_some_and(|i| i.labels.get(PROVIDES).is_some());
        self.all.released.iter().copied().filter(move |node| has_stores(node) && self.is_open(*node))
    }

    fn is_open(&self, node: NodeId) -> bool {
        self.all.catalogue.service(node) == Service::Open
            && self.member(node).reach == Reach::Alive
            && !self.all.nodes.get(&node).is_some_and(|info| info.is_scheduled())
    }

    fn zone_of(&self, node: NodeId) -> Option<&str> {
        let Sources { me, info, nodes, zones, .. } = self.all;
        if node == me || nodes.contains_key(&node) {
            return Some(&info.zone);
        }
        zones.zone_of(node).or_else(|| Some(&self.seen.rosters.get(&node)?.zone))
    }

    /// For a node of another zone that this one does not probe: its zone is there, and no voter that is there
    /// itself misses it.
    fn is_said_to_live(&self, node: NodeId) -> bool {
        let is_there = |node: NodeId| match self.all.nodes.contains_key(&node) {
            true => node != self.all.me && self.all.membership.is_alive(node),
            false => self.zone_of(node).is_some_and(|zone| self.all.zones.may_live(zone, node)),
        };
        let voters = self.all.leases.voters(self.name).map_or(&[][..], |voters| voters.lenders());
        let misses = |voter: NodeId, other: NodeId| {
            is_there(voter)
                && self.seen.rosters.get(&voter).is_some_and(|roster| roster.missing.contains(&other))
        };
        is_there(node) && !voters.iter().any(|voter| misses(*voter, node))
    }
}

impl Nodes for Members<'_> {
    fn member(&self, node: NodeId) -> Member<'_> {
        let Sources { me, now, info, authority, catalogue, membership, nodes, remote, released, .. } =
            self.all;
        let zone = self.zone_of(node);
        let is_alive = match zone {
            _ if node == me => true,
            Some(zone) if zone != info.zone => {
                remote.responds(now, node).unwrap_or_else(|| self.is_said_to_live(node))
            }
            _ => membership.is_alive(node) && !membership.is_unreachable(node),
        };
        let reach = match is_alive {
            _ if authority.is_revoked(&node.into()) => Reach::Revoked,
            true => Reach::Alive,
            false => Reach::Unreachable,
        };
        let known = if node == me { Some(info) } else { nodes.get(&node).map(|info| &**info) };
        let free = load_of(membership, node, now).map(|load| load.free).or(known.map(|info| info.capacity));
        Member {
            reach,
            zone,
            labels: known.map(|info| &info.labels),
            free_memory: free.map(|free| free.memory_bytes),
            is_released: released.contains(&node),
            is_drained: catalogue.service(node) == Service::Drained,
            keeps_data: catalogue.keeps_data(node),
        }
    }

    fn candidates(&self) -> Vec<NodeId> {
        let Sources { me, info, nodes, zones, released, .. } = self.all;
        let gateways = zones.summaries().filter(|(_, s)| s.zone != info.zone && s.office != Office::None);
        let all: BTreeSet<NodeId> =
            nodes.keys().copied().chain([me]).chain(gateways.map(|(n, _)| n)).collect();
        all.into_iter().filter(|node| !released.contains(node) && self.is_open(*node)).collect()
    }

    fn has_large_zone(&self) -> bool {
        let Sources { info, nodes, zones, .. } = self.all;
        let here = nodes.keys().filter(|node| self.is_open(**node)).take(COPIES).count();
        let is_large = |(node, summary): (NodeId, &Arc<crate::summary::Summary>)| {
            summary.zone != info.zone
                && summary.members as usize >= COPIES
                && zones.may_live(&summary.zone, node)
        };
        here >= COPIES || zones.summaries().any(is_large)
    }

    fn name(&self, node: NodeId) -> String {
        let Sources { authority, certificates, .. } = self.all;
        let published = self.seen.rosters.get(&node).filter(|_| !certificates.contains_key(&node));
        // The record was verified when it arrived. Only the name is needed, so any time will do.
        let read = |bytes: &[u8]| {
            Certificate::verify_for_renewal(bytes, authority, Wall(u64::MAX / 2), &orbweave_trust::Strict)
                .ok()
        };
        let certificate = published.and_then(|roster| read(&roster.certificate));
        certificate.map_or_else(|| name_of(certificates, node), |certificate| certificate.name)
    }
}
