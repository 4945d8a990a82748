//! Builds the list of candidates for a slot from this node's view of its peers.

use super::Placer;
use super::view::View;
use crate::common::microseconds;
use crate::cordon::Service;
use crate::message::{Answer, Load};
use crate::workload::{WorkloadSpec, per_replica};
use orbweave_model::{Mono, NodeId, Resources, WorkloadName};
use orbweave_scheduler::candidate::{Candidate, Choice};
use orbweave_scheduler::coordinate::Coordinate;
use orbweave_scheduler::rivals::Phase;
use orbweave_scheduler::verdict::Verdict;
use std::collections::BTreeMap;
use std::time::Duration;

/// How long the metrics in a candidate's response stay valid. After that, the metrics from heartbeats are
/// used.
const CANDIDATE_REPORT_TTL: Duration = Duration::from_secs(3);

/// Number of slots that are offered but not yet claimed, by workload and candidate.
pub(super) type OfferedSlotCounts = BTreeMap<(WorkloadName, NodeId), u32>;

/// The resources and load that a candidate reported in its last response to an offer.
#[derive(Debug)]
pub(super) struct CandidateReport {
    received_at: Mono,
    free: Resources,
    load: u32,
    held_slots: BTreeMap<WorkloadName, u32>,
}

impl Placer {
    pub(super) fn record_candidate_report(
        &mut self,
        now: Mono,
        from: NodeId,
        name: &WorkloadName,
        response: &Answer,
    ) {
        let Answer { free, held, load, .. } = *response;
        let new = || CandidateReport { received_at: now, free, load, held_slots: BTreeMap::new() };
        let report = self.candidate_reports.entry(from).or_insert_with(new);
        (report.received_at, report.free, report.load) = (now, free, load);
        report.held_slots.insert(name.clone(), held);
    }

    /// Removes expired candidate reports.
    pub fn expire_candidate_reports(&mut self, now: Mono) {
        self.candidate_reports.retain(|_, report| report.received_at + CANDIDATE_REPORT_TTL > now);
    }

    /// Returns this node's view of `nodes` as candidates for a slot of a workload. Nodes without a node
    /// record are omitted.
    pub fn candidates<'a>(
        &self,
        view: &View<'a>,
        nodes: &[NodeId],
        name: &WorkloadName,
        spec: &WorkloadSpec,
    ) -> Vec<Candidate<'a>> {
        self.candidates_with_offers(view, nodes, name, spec, &OfferedSlotCounts::new())
    }

    /// Like `candidates`, but also counts the slots in `offered` as held.
    pub(super) fn candidates_with_offers<'a>(
        &self,
        view: &View<'a>,
        nodes: &[NodeId],
        name: &WorkloadName,
        spec: &WorkloadSpec,
        offered: &OfferedSlotCounts,
    ) -> Vec<Candidate<'a>> {
        let standbys = view.holders.standbys(name);
        let targets = view.near_targets(spec);
        let coordinates: Vec<Vec<Coordinate>> =
            targets.iter().map(|near| view.reliable_coordinates(near)).collect();
        let has_conflicts = view.catalogue.apart_from(name, spec).next().is_some();
        let candidate = |&node| {
            let ready = standbys.contains(&node);
            let mut candidate = Candidate { ready, ..self.candidate(view, node, name, offered)? };
            let near = targets.iter().zip(&coordinates);
            candidate.near_us =
                near.map(|(near, coordinates)| view.round_trip(node, near, coordinates)).collect();
            if has_conflicts {
                candidate.conflict = view.conflicting_workload(node, name, spec);
            }
            Some(candidate)
        };
        nodes.iter().filter_map(candidate).collect()
    }

    /// Returns the parts of a candidate that do not depend on the workload's placement policy.
    fn candidate<'a>(
        &self,
        view: &View<'a>,
        node: NodeId,
        name: &WorkloadName,
        offered: &OfferedSlotCounts,
    ) -> Option<Candidate<'a>> {
        let info = view.nodes.get(&node)?;
        let offered = offered.get(&(name.clone(), node)).copied().unwrap_or(0);
        if node == view.me {
            return Some(view.local_candidate(name));
        }
        let report = self
            .candidate_reports
            .get(&node)
            .filter(|report| report.received_at + CANDIDATE_REPORT_TTL > view.now);
        let heartbeat_load = view.members.load_of(node);
        let free = report.map(|a| a.free).or(heartbeat_load.map(|load| load.free)).unwrap_or(info.capacity);
        let load = report.map(|a| a.load).or(heartbeat_load.map(|load| load.slots)).unwrap_or(0);
        let held = report.and_then(|report| report.held_slots.get(name)).copied().unwrap_or(0);
        Some(Candidate {
            // Values reported by a peer are untrusted and could overflow.
            held: view.catalogue.held_by(name, node).max(held).saturating_add(offered),
            ending: view.catalogue.draining_on(name, node),
            load: load.saturating_add(offered),
            rtt_us: view.links.rtt(node).map(microseconds),
            denies: info.denies.as_deref().unwrap_or_default(),
            hindrance: if view.catalogue.service(node) != Service::Open {
                Some(Verdict::Cordoned)
            } else {
                (!view.links.is_linked(node) || view.members.is_seen_indirectly(node))
                    .then_some(Verdict::Unreachable)
            },
            ..Candidate::new(node, &info.labels, free)
        })
    }

    /// Evaluates whether this node can take a slot, using its exact local state. If the policy restricts how
    /// replicas are spread, the other holders are considered too.
    pub fn evaluate_local_node(&self, view: &View<'_>, name: &WorkloadName, slot: u32) -> Verdict {
        let Some(desired) = view.catalogue.workloads().get(name) else { return Verdict::Unknown };
        let spec = &desired.spec;
        let mut candidates = Vec::new();
        if spec.policy().looks_around() {
            let mut others = view.nodes_to_evaluate(name, spec);
            others.retain(|node| *node != view.me);
            candidates = self.candidates(view, &others, name, spec);
        }
        view.remove_slot(&mut candidates, name, slot, spec);
        let targets = view.near_targets(spec);
        candidates.push(Candidate {
            near_us: targets.iter().map(|near| view.round_trip(view.me, near, &[])).collect(),
            conflict: view.conflicting_workload(view.me, name, spec),
            ..view.local_candidate(name)
        });
        let choice = Choice::new(desired.need(name, slot), &candidates);
        candidates.last().map_or(Verdict::Unknown, |this| choice.judge(this))
    }
}

impl<'a> View<'a> {
    /// Returns this node as a candidate, built from its exact local state.
    fn local_candidate(&self, name: &WorkloadName) -> Candidate<'a> {
        let Load { free, slots, .. } = self.local.load();
        let hindrance = if self.is_leaving {
            Some(Verdict::Leaving)
        } else if self.catalogue.service(self.me) != Service::Open {
            Some(Verdict::Cordoned)
        } else {
            self.local.is_backing_off(name).then_some(Verdict::BackingOff)
        };
        Candidate {
            held: self.local.held_here(name),
            ending: self.local.draining_here(name),
            load: slots,
            rtt_us: Some(0),
            denies: self.info.denies.as_deref().unwrap_or_default(),
            hindrance,
            ..Candidate::new(self.me, &self.info.labels, free)
        }
    }

    /// Adjusts `candidates` as if `slot` were vacant, so that the slot neither counts against its holder nor
    /// excludes other nodes.
    pub fn remove_slot(
        &self,
        candidates: &mut [Candidate<'_>],
        name: &WorkloadName,
        slot: u32,
        spec: &WorkloadSpec,
    ) {
        for holding in self.holders.holdings(name, slot) {
            if let Some(holder) = candidates.iter_mut().find(|c| c.node == holding.holder) {
                holder.held = holder.held.saturating_sub(1);
                if holding.phase == Phase::Draining {
                    holder.ending = holder.ending.saturating_sub(1);
                }
                holder.load = holder.load.saturating_sub(1);
                holder.free = holder.free.regained(&per_replica(&spec.need));
            }
        }
    }

    /// Returns a workload on `node` that must not share a node with the workload `name`, if any.
    fn conflicting_workload(&self, node: NodeId, name: &WorkloadName, spec: &WorkloadSpec) -> Option<String> {
        let holds = |other: &&WorkloadName| {
            let claims = || self.catalogue.claims().get(*other).is_some_and(|c| c.contains_key(&node));
            (node == self.me && self.local.held_here(other) > 0) || claims()
        };
        self.catalogue.apart_from(name, spec).find(holds).map(ToString::to_string)
    }

    /// Returns the nodes that can be offered a slot: live members and, if the workload requires labels, nodes
    /// on scheduled links that are in contact.
    pub fn eligible_nodes(&self, spec: &WorkloadSpec) -> Vec<NodeId> {
        let mut nodes: Vec<NodeId> = self.members.alive().collect();
        // Exclusive work stops as soon as its voters are unreachable.
        if !spec.requires.is_empty() && spec.exclusive.is_none() {
            nodes.extend(self.links.linked_scheduled());
        }
        nodes
    }

    /// Returns the eligible nodes and, if the policy counts replicas on other nodes, also the holders on
    /// scheduled links that are out of contact.
    pub(super) fn nodes_to_evaluate(&self, name: &WorkloadName, spec: &WorkloadSpec) -> Vec<NodeId> {
        let mut nodes = self.eligible_nodes(spec);
        if spec.policy().looks_around() && !spec.requires.is_empty() {
            let holders = self.catalogue.claims().get(name).into_iter().flatten().map(|(holder, _)| *holder);
            let dark = holders
                .filter(|node| self.links.is_scheduled(*node) && self.holders.claims_are_effective(*node));
            nodes.extend(dark.filter(|holder| !nodes.contains(holder)).collect::<Vec<_>>());
        }
        nodes
    }
}
