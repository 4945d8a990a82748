//! Builds the list of candidates for a slot from this node's view of its peers.

use super::Placer;
use super::view::PlacerView;
use crate::claim_fields::MoveReason;
use crate::common::rtt_to_saturating_micros;
use crate::cordon::Service;
use crate::message::{Answer, Load};
use crate::workload::WorkloadSpec;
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
    free_resources: Resources,
    total_slot_count: u32,
    slot_count_by_workload: BTreeMap<WorkloadName, u32>,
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
        let new = || CandidateReport {
            received_at: now,
            free_resources: free,
            total_slot_count: load,
            slot_count_by_workload: BTreeMap::new(),
        };
        let report = self.candidate_reports.entry(from).or_insert_with(new);
        (report.received_at, report.free_resources, report.total_slot_count) = (now, free, load);
        report.slot_count_by_workload.insert(name.clone(), held);
    }

    /// Removes expired candidate reports.
    pub fn expire_candidate_reports(&mut self, now: Mono) {
        self.candidate_reports.retain(|_, report| report.received_at + CANDIDATE_REPORT_TTL > now);
    }

    /// Returns this node's view of `nodes` as candidates for a slot of a workload. Nodes without a node
    /// record are omitted.
    pub fn candidates<'a>(
        &self,
        view: &PlacerView<'a>,
        nodes: &[NodeId],
        name: &WorkloadName,
        spec: &WorkloadSpec,
    ) -> Vec<Candidate<'a>> {
        self.candidates_with_offers(view, nodes, name, spec, &OfferedSlotCounts::new())
    }

    /// Returns `nodes` as placement candidates, like `candidates`. The slots in `offered` are offered but not
    /// yet claimed, and are counted as if their recipients already held them.
    pub(super) fn candidates_with_offers<'a>(
        &self,
        view: &PlacerView<'a>,
        nodes: &[NodeId],
        name: &WorkloadName,
        spec: &WorkloadSpec,
        offered: &OfferedSlotCounts,
    ) -> Vec<Candidate<'a>> {
        let standbys = view.holder_lookup.standby_nodes(name);
        let targets = view.near_target_nodes(spec);
        let coordinates: Vec<Vec<Coordinate>> =
            targets.iter().map(|near| view.reliable_coordinates(near)).collect();
        let has_conflicts = view.catalogue.anti_affine_workloads(name, spec).next().is_some();
        let candidate = |&node| {
            let ready = standbys.contains(&node);
            let mut candidate =
                Candidate { ready, ..self.policy_independent_candidate(view, node, name, offered)? };
            let near = targets.iter().zip(&coordinates);
            candidate.near_us =
                near.map(|(near, coordinates)| view.round_trip_to_nearest(node, near, coordinates)).collect();
            if has_conflicts {
                candidate.conflict = view.conflicting_workload(node, name, spec);
            }
            Some(candidate)
        };
        nodes.iter().filter_map(candidate).collect()
    }

    /// Describes `node` as a candidate, filling in only the fields that do not depend on the workload's
    /// placement policy.
    fn policy_independent_candidate<'a>(
        &self,
        view: &PlacerView<'a>,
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
        let free = report
            .map(|a| a.free_resources)
            .or(heartbeat_load.map(|load| load.free))
            .unwrap_or(info.capacity);
        let load = report.map(|a| a.total_slot_count).or(heartbeat_load.map(|load| load.slots)).unwrap_or(0);
        let held = report.and_then(|report| report.slot_count_by_workload.get(name)).copied().unwrap_or(0);
        Some(Candidate {
            // Values reported by a peer are untrusted and could overflow.
            held: view.catalogue.claimed_slot_count(name, node).max(held).saturating_add(offered),
            ending: view.catalogue.draining_slot_count(name, node),
            load: load.saturating_add(offered),
            rtt_us: view.links.rtt(node).map(rtt_to_saturating_micros),
            denies: info.denies.as_deref().unwrap_or_default(),
            hindrance: if view.catalogue.cordon_state(node) != Service::Open {
                Some(Verdict::Cordoned)
            } else if view.hindrance_of_move_request(name, node) == Some(Verdict::Leaving) {
                Some(Verdict::Leaving)
            } else {
                (!view.links.is_linked(node) || view.members.is_seen_indirectly(node))
                    .then_some(Verdict::Unreachable)
            },
            ..Candidate::new(node, &info.labels, free)
        })
    }

    /// Returns whether another node could take a slot of this node.
    pub fn has_other_candidate(&self, view: &PlacerView<'_>, name: &WorkloadName, slot: u32) -> bool {
        let Some(desired) = view.catalogue.workloads().get(name) else { return false };
        let nodes = view.nodes_to_evaluate(name, &desired.spec);
        let mut candidates = self.candidates(view, &nodes, name, &desired.spec);
        view.treat_slot_as_vacant(&mut candidates, name, slot);
        let choice = Choice::new(desired.placement_requirements(name, slot), &candidates);
        candidates
            .iter()
            .any(|candidate| candidate.node != view.me && choice.judge(candidate) == Verdict::Fits)
    }

    /// Evaluates whether this node can take a slot, using its exact local state. If the policy restricts how
    /// replicas are spread, the other holders are considered too.
    pub fn evaluate_local_node(&self, view: &PlacerView<'_>, name: &WorkloadName, slot: u32) -> Verdict {
        let Some(desired) = view.catalogue.workloads().get(name) else { return Verdict::Unknown };
        let spec = &desired.spec;
        let mut candidates = Vec::new();
        if spec.policy().looks_around() {
            let mut others = view.nodes_to_evaluate(name, spec);
            others.retain(|node| *node != view.me);
            candidates = self.candidates(view, &others, name, spec);
        }
        view.treat_slot_as_vacant(&mut candidates, name, slot);
        let targets = view.near_target_nodes(spec);
        candidates.push(Candidate {
            near_us: targets.iter().map(|near| view.round_trip_to_nearest(view.me, near, &[])).collect(),
            conflict: view.conflicting_workload(view.me, name, spec),
            ..view.local_candidate(name)
        });
        let choice = Choice::new(desired.placement_requirements(name, slot), &candidates);
        candidates.last().map_or(Verdict::Unknown, |this| choice.judge(this))
    }
}

impl<'a> PlacerView<'a> {
    /// Returns why no slot of a workload should move to a node, if that has requested to move some away.
    fn hindrance_of_move_request(&self, name: &WorkloadName, node: NodeId) -> Option<Verdict> {
        Some(match self.catalogue.claim_fields(name, node).move_request?.reason {
            MoveReason::STOPPING | MoveReason::LEAVING_ZONE => Verdict::Leaving,
            MoveReason::NO_CAPACITY => Verdict::Instances,
            _ => Verdict::BackingOff,
        })
    }

    /// Returns this node as a candidate, built from its exact local state.
    fn local_candidate(&self, name: &WorkloadName) -> Candidate<'a> {
        let Load { free, slots, .. } = self.local_slots.current_load();
        let hindrance = if self.is_leaving {
            Some(Verdict::Leaving)
        } else if self.catalogue.cordon_state(self.me) != Service::Open {
            Some(Verdict::Cordoned)
        } else {
            self.local_slots.is_refusing_workload_after_failures(name).then_some(Verdict::BackingOff)
        };
        Candidate {
            held: self.local_slots.held_slot_count(name),
            ending: self.local_slots.draining_slot_count(name),
            load: slots,
            rtt_us: Some(0),
            denies: self.own_info.denies.as_deref().unwrap_or_default(),
            hindrance,
            ..Candidate::new(self.me, &self.own_info.labels, free)
        }
    }

    /// Adjusts `candidates` as if `slot` were vacant, so that the slot neither counts against its holder nor
    /// excludes other nodes.
    pub fn treat_slot_as_vacant(&self, candidates: &mut [Candidate<'_>], name: &WorkloadName, slot: u32) {
        let holdings = self.holder_lookup.effective_claims(name, slot);
        if holdings.iter().any(|holding| holding.phase != Phase::Draining) {
            for candidate in candidates.iter_mut().filter(|candidate| candidate.hindrance.is_none()) {
                candidate.hindrance = self.hindrance_of_move_request(name, candidate.node);
            }
        }
        for holding in holdings {
            if let Some(holder) = candidates.iter_mut().find(|c| c.node == holding.holder) {
                holder.held = holder.held.saturating_sub(1);
                if holding.phase == Phase::Draining {
                    holder.ending = holder.ending.saturating_sub(1);
                }
                holder.load = holder.load.saturating_sub(1);
                holder.free = holder.free.regained(&self.catalogue.replica_resources(name));
            }
        }
    }

    /// Returns a workload on `node` that must not share a node with the workload `name`, if any.
    fn conflicting_workload(&self, node: NodeId, name: &WorkloadName, spec: &WorkloadSpec) -> Option<String> {
        let holds = |other: &&WorkloadName| {
            let claims = || self.catalogue.claims().get(*other).is_some_and(|c| c.contains_key(&node));
            (node == self.me && self.local_slots.held_slot_count(other) > 0) || claims()
        };
        self.catalogue.anti_affine_workloads(name, spec).find(holds).map(ToString::to_string)
    }

    /// Returns the nodes that can be offered a slot: live members and, if the workload requires labels, nodes
    /// on scheduled links that are in contact.
    pub fn eligible_nodes(&self, spec: &WorkloadSpec) -> Vec<NodeId> {
        let mut nodes: Vec<NodeId> = self.members.live_members().collect();
        // Exclusive work stops as soon as its voters are unreachable.
        if !spec.requires.is_empty() && spec.exclusive.is_none() {
            nodes.extend(self.links.linked_scheduled_peers());
        }
        nodes
    }

    /// Returns the nodes that can be offered a slot. If the placement policy depends on where other replicas
    /// run, also includes the holders on scheduled links that are out of contact.
    pub(super) fn nodes_to_evaluate(&self, name: &WorkloadName, spec: &WorkloadSpec) -> Vec<NodeId> {
        let mut nodes = self.eligible_nodes(spec);
        if spec.policy().looks_around() && !spec.requires.is_empty() {
            let holders = self.catalogue.claims().get(name).into_iter().flatten().map(|(holder, _)| *holder);
            let dark = holders.filter(|node| {
                self.links.is_on_scheduled_links(*node) && self.holder_lookup.claims_are_effective(*node)
            });
            nodes.extend(dark.filter(|holder| !nodes.contains(holder)).collect::<Vec<_>>());
        }
        nodes
    }
}
