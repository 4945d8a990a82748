//! Determines which slots should yield (move to another node). This reimplements the nodes' decision from a
//! host's records alone.
//!
//! A slot yields if its node is drained, requests the move or lacks a required label, if lower slots already
//! fill the spread limit for its node's label value, or if its node holds a workload that must be kept apart
//! from this one and whose name sorts first.

use super::knowledge::RecordScope;
use crate::cluster::Cluster;
use orbweave_core::WorkloadSpec;
use orbweave_core::claim::Claim;
use orbweave_core::claim_fields::MoveRequest;
use orbweave_core::cordon::Service;
use orbweave_model::NodeId;
use orbweave_scheduler::policy::OVER_NODES;
use orbweave_scheduler::rivals::Phase;
use orbweave_trust::Authority;

/// A host's view of the mesh, derived from its records.
pub(super) struct HostView<'a> {
    pub cluster: &'a Cluster,
    pub host_index: usize,
    pub record_scope: RecordScope,
    pub authority: &'a Authority,
}

impl Cluster {
    /// Returns whether a node has the labels that a workload requires.
    pub(super) fn has_required_labels(&self, node: &NodeId, spec: &WorkloadSpec) -> bool {
        self.host_of(node).is_none_or(|host| spec.requires.matches(&self.hosts[host].options.labels))
    }
}

impl HostView<'_> {
    /// Returns whether the slot should move away from `holder`.
    pub fn should_yield(&self, name: &str, slot: u32, holder: NodeId, spec: &WorkloadSpec) -> bool {
        self.cluster.cordon_state_on_host(self.host_index, self.record_scope, holder, self.authority)
            == Service::Drained
            || self.move_request(name, holder).is_some_and(|request| request.covers(slot))
            || !self.cluster.has_required_labels(&holder, spec)
            || self.exceeds_spread_limit(name, slot, holder, spec)
            || self.conflicting_workload(name, holder, spec).is_some_and(|other| *other < *name)
    }

    pub fn move_request(&self, name: &str, holder: NodeId) -> Option<MoveRequest> {
        self.cluster.claim_fields_on_host(self.host_index, self.record_scope, name, holder).move_request
    }

    /// Returns the first workload on `holder`, in name order, that must not share a node with the workload
    /// `name`. The specification of either workload may impose this rule.
    pub fn conflicting_workload(&self, name: &str, holder: NodeId, spec: &WorkloadSpec) -> Option<String> {
        let held =
            self.cluster.workloads_held_by_node(self.host_index, self.record_scope, holder).into_iter();
        let apart = |other: &String| {
            let theirs = || {
                self.cluster.effective_spec_on_host(self.host_index, self.record_scope, other, self.authority)
            };
            let names = |spec: &WorkloadSpec, name: &str| {
                !spec.deleted && spec.policy().apart_from.iter().any(|n| n.as_str() == name)
            };
            other != name && (names(spec, other) || theirs().is_some_and(|theirs| names(&theirs, name)))
        };
        held.filter(apart).min()
    }

    fn exceeds_spread_limit(&self, name: &str, slot: u32, holder: NodeId, spec: &WorkloadSpec) -> bool {
        let claims = self.live_claims(name);
        spec.policy().spread.iter().any(|spread| {
            let (Some(max), Some(here)) = (spread.at_most, self.spread_domain(&spread.over, holder)) else {
                return false;
            };
            let there = claims
                .iter()
                .filter(|(other, _)| self.spread_domain(&spread.over, *other) == Some(here.clone()));
            let lower = |claim: &Claim| {
                let stays = |slot: &u32| claim.at(*slot).is_some_and(|range| range.phase != Phase::Draining);
                (0..slot).filter(stays).count()
            };
            there.map(|(_, claim)| lower(claim)).sum::<usize>() >= max as usize
        })
    }

    /// Returns the claims on a workload by the nodes that the host considers live, including the host's own
    /// claim.
    fn live_claims(&self, name: &str) -> Vec<(NodeId, Claim)> {
        let node = self.cluster.hosts[self.host_index].node.as_ref();
        let mut claims = self.cluster.peer_claims_on_host(self.host_index, self.record_scope, name);
        claims.retain(|(holder, _)| node.is_some_and(|node| node.counts(*holder)));
        let own = match self.record_scope {
            RecordScope::DurableAndPending | RecordScope::PendingFromClone => {
                self.cluster.latest_own_claim(self.host_index, name)
            }
            RecordScope::Durable => self.cluster.durable_claim(self.host_index, name),
        };
        claims.extend(own.map(|claim| (self.cluster.hosts[self.host_index].id, claim)));
        claims
    }

    fn spread_domain(&self, over: &str, node: NodeId) -> Option<String> {
        if over == OVER_NODES {
            return Some(node.to_string());
        }
        let host = self.cluster.host_of(&node)?;
        self.cluster.hosts[host].options.labels.get(over).map(str::to_owned)
    }
}
