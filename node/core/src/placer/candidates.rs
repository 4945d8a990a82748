//! What this node believes of the nodes that could take a slot.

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

/// The figures of an answer count for so long; then those of heartbeats do.
const ANSWER_HOLDS: Duration = Duration::from_secs(3);

/// Slots that are offered and not claimed yet, by workload and candidate.
pub(super) type Offered = BTreeMap<(WorkloadName, NodeId), u32>;

/// What a candidate said of itself in its last answer.
#[derive(Debug)]
pub(super) struct Answered {
    at: Mono,
    free: Resources,
    load: u32,
    held: BTreeMap<WorkloadName, u32>,
}

impl Placer {
    pub(super) fn note_answer(&mut self, now: Mono, from: NodeId, name: &WorkloadName, answer: &Answer) {
        let Answer { free, held, load, .. } = *answer;
        let new = || Answered { at: now, free, load, held: BTreeMap::new() };
        let answered = self.answers.entry(from).or_insert_with(new);
        (answered.at, answered.free, answered.load) = (now, free, load);
        answered.held.insert(name.clone(), held);
    }

    /// Forgets answers that do not count any more.
    pub fn expire_answers(&mut self, now: Mono) {
        self.answers.retain(|_, answered| answered.at + ANSWER_HOLDS > now);
    }

    /// What this node believes of others that could take a slot of a workload. Those without a node record
    /// are left out.
    pub fn candidates<'a>(
        &self,
        view: &View<'a>,
        nodes: &[NodeId],
        name: &WorkloadName,
        spec: &WorkloadSpec,
    ) -> Vec<Candidate<'a>> {
        self.candidates_beside(view, nodes, name, spec, &Offered::new())
    }

    /// The same while others are offered slots.
    pub(super) fn candidates_beside<'a>(
        &self,
        view: &View<'a>,
        nodes: &[NodeId],
        name: &WorkloadName,
        spec: &WorkloadSpec,
        offered: &Offered,
    ) -> Vec<Candidate<'a>> {
        let standbys = view.holders.standbys(name);
        let targets = view.targets(spec);
        let places: Vec<Vec<Coordinate>> = targets.iter().map(|near| view.places_of(near)).collect();
        let has_conflicts = view.catalogue.apart_from(name, spec).next().is_some();
        let candidate = |&node| {
            let ready = standbys.contains(&node);
            let mut candidate = Candidate { ready, ..self.candidate(view, node, name, offered)? };
            let near = targets.iter().zip(&places);
            candidate.near_us = near.map(|(near, places)| view.round_trip(node, near, places)).collect();
            if has_conflicts {
                candidate.conflict = view.conflict(node, name, spec);
            }
            Some(candidate)
        };
        nodes.iter().filter_map(candidate).collect()
    }

    /// What this node believes of another, whatever the workload's policy.
    fn candidate<'a>(
        &self,
        view: &View<'a>,
        node: NodeId,
        name: &WorkloadName,
        offered: &Offered,
    ) -> Option<Candidate<'a>> {
        let info = view.nodes.get(&node)?;
        let offered = offered.get(&(name.clone(), node)).copied().unwrap_or(0);
        if node == view.me {
            return Some(view.this_node(name));
        }
        let answered = self.answers.get(&node).filter(|answered| answered.at + ANSWER_HOLDS > view.now);
        let heard = view.members.load_of(node);
        let free = answered.map(|a| a.free).or(heard.map(|load| load.free)).unwrap_or(info.capacity);
        let load = answered.map(|a| a.load).or(heard.map(|load| load.slots)).unwrap_or(0);
        let held = answered.and_then(|answered| answered.held.get(name)).copied().unwrap_or(0);
        Some(Candidate {
            // Figures of a peer may be anything.
            held: view.catalogue.held_by(name, node).max(held).saturating_add(offered),
            ending: view.catalogue.ending_at(name, node),
            load: load.saturating_add(offered),
            rtt_us: view.links.rtt(node).map(microseconds),
            denies: info.denies.as_deref().unwrap_or_default(),
            hindrance: if view.catalogue.service(node) != Service::Open {
                Some(Verdict::Cordoned)
            } else {
                (!view.links.is_linked(node) || view.members.is_heard_indirectly(node))
                    .then_some(Verdict::Unreachable)
            },
            ..Candidate::new(node, &info.labels, free)
        })
    }

    /// Whether this node can take a slot, by its own true figures. Where replicas may not be together, what
    /// it knows of the other holders counts too.
    pub fn judge_this_node(&self, view: &View<'_>, name: &WorkloadName, slot: u32) -> Verdict {
        let Some(desired) = view.catalogue.workloads().get(name) else { return Verdict::Unknown };
        let spec = &desired.spec;
        let mut candidates = Vec::new();
        if spec.policy().looks_around() {
            let mut others = view.nodes_that_count(name, spec);
            others.retain(|node| *node != view.me);
            candidates = self.candidates(view, &others, name, spec);
        }
        view.remove_slot(&mut candidates, name, slot, spec);
        let targets = view.targets(spec);
        candidates.push(Candidate {
            near_us: targets.iter().map(|near| view.round_trip(view.me, near, &[])).collect(),
            conflict: view.conflict(view.me, name, spec),
            ..view.this_node(name)
        });
        let choice = Choice::new(desired.need(name, slot), &candidates);
        candidates.last().map_or(Verdict::Unknown, |this| choice.judge(this))
    }
}

impl<'a> View<'a> {
    /// This node as a candidate, by its own true figures.
    fn this_node(&self, name: &WorkloadName) -> Candidate<'a> {
        let Load { free, slots, .. } = self.own.load();
        let hindrance = if self.is_leaving {
            Some(Verdict::Leaving)
        } else if self.catalogue.service(self.me) != Service::Open {
            Some(Verdict::Cordoned)
        } else {
            self.own.is_backing_off(name).then_some(Verdict::BackingOff)
        };
        Candidate {
            held: self.own.held_here(name),
            ending: self.own.ending_here(name),
            load: slots,
            rtt_us: Some(0),
            denies: self.info.denies.as_deref().unwrap_or_default(),
            hindrance,
            ..Candidate::new(self.me, &self.info.labels, free)
        }
    }

    /// Judges candidates as if a slot were vacant: its holder is judged without it, and so it does not keep
    /// other nodes out.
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

    /// A workload that a node holds and that must not share a node with this one.
    fn conflict(&self, node: NodeId, name: &WorkloadName, spec: &WorkloadSpec) -> Option<String> {
        let holds = |other: &&WorkloadName| {
            let claims = || self.catalogue.claims().get(*other).is_some_and(|c| c.contains_key(&node));
            (node == self.me && self.own.held_here(other) > 0) || claims()
        };
        self.catalogue.apart_from(name, spec).find(holds).map(ToString::to_string)
    }

    /// The nodes that can be asked to take a slot: members that are alive, and for a workload that asks for
    /// labels also nodes on scheduled links that are in contact.
    pub fn nodes_to_ask(&self, spec: &WorkloadSpec) -> Vec<NodeId> {
        let mut nodes: Vec<NodeId> = self.members.alive().collect();
        // Exclusive work ends where its voters are out of reach.
        if !spec.requires.is_empty() && spec.exclusive.is_none() {
            nodes.extend(self.links.linked_scheduled());
        }
        nodes
    }

    /// The same, and where rules count the replicas of others, also holders on scheduled links that cannot be
    /// asked now.
    pub(super) fn nodes_that_count(&self, name: &WorkloadName, spec: &WorkloadSpec) -> Vec<NodeId> {
        let mut nodes = self.nodes_to_ask(spec);
        if spec.policy().looks_around() && !spec.requires.is_empty() {
            let holders = self.catalogue.claims().get(name).into_iter().flatten().map(|(holder, _)| *holder);
            let dark = holders.filter(|node| self.links.is_scheduled(*node) && self.holders.counts(*node));
            nodes.extend(dark.filter(|holder| !nodes.contains(holder)).collect::<Vec<_>>());
        }
        nodes
    }
}
