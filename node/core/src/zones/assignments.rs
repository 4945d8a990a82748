//! To which zone each slot is assigned, by the allotments of all leaders that count. Where two zones hold one
//! slot, one keeps it by the rule that decides between two nodes.

use super::Zones;
use crate::allotment::Allotment;
use crate::catalogue::{Catalogue, Desired};
use crate::context::Context;
use crate::io::Output;
use orbweave_model::{Mono, NodeId, SlotRange, WorkloadName, pieces};
use orbweave_scheduler::contract::Absence;
use orbweave_scheduler::rivals::{self, Holding, Phase};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The zone to which a slot is assigned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Assignment {
    /// None, or one that gives it back.
    Vacant,
    /// This one.
    Here,
    /// Another one, which does not run it yet.
    Elsewhere,
    /// Another one, which runs it.
    RunsElsewhere,
}

impl Zones {
    /// A leader published which slots its zone holds.
    pub fn on_allotment(
        &mut self,
        ctx: &mut Context,
        name: &WorkloadName,
        leader: NodeId,
        allotment: Arc<Allotment>,
    ) {
        let slots = allotment.claim.len();
        let before = self.allotments.entry(name.clone()).or_default().insert(leader, allotment);
        self.count_load(leader, before.as_deref(), slots);
        self.reassign(ctx, name);
    }

    /// An allotment expired, or its author's key was revoked.
    pub fn drop_allotment(&mut self, ctx: &mut Context, name: &WorkloadName, leader: NodeId) {
        if let Some(leaders) = self.allotments.get_mut(name) {
            let before = leaders.remove(&leader);
            if leaders.is_empty() {
                self.allotments.remove(name);
            }
            self.count_load(leader, before.as_deref(), 0);
        }
        self.reassign(ctx, name);
    }

    /// An allotment of so many slots takes the place of the one before.
    fn count_load(&mut self, leader: NodeId, before: Option<&Allotment>, slots: u32) {
        let load = self.loads.remove(&leader).unwrap_or(0);
        let load = load.saturating_sub(before.map_or(0, |before| before.claim.len())).saturating_add(slots);
        if load > 0 {
            self.loads.insert(leader, load);
        }
    }

    /// The last allotment of a workload by this leader.
    pub fn allotment(&self, name: &WorkloadName, leader: NodeId) -> Option<&Arc<Allotment>> {
        self.allotments.get(name)?.get(&leader)
    }

    /// The zones that hold slots of a workload, or did when they were lost.
    pub fn holding(&self, name: &WorkloadName) -> BTreeSet<&str> {
        let is_led =
            |zone: &str| self.summaries().any(|(node, summary)| summary.zone == zone && self.counts(node));
        let all = self.allotments.get(name).into_iter().flatten().filter(|(leader, allotment)| {
            !allotment.claim.ranges.is_empty() && (self.counts(**leader) || !is_led(&allotment.zone))
        });
        all.map(|(_, allotment)| allotment.zone.as_str()).collect()
    }

    /// The allotments of a workload that count, by their leaders.
    fn allotted<'a>(&'a self, name: &WorkloadName) -> impl Iterator<Item = (NodeId, &'a Arc<Allotment>)> {
        let all = self.allotments.get(name).into_iter().flatten();
        all.map(|(leader, allotment)| (*leader, allotment)).filter(|(leader, _)| self.counts(*leader))
    }

    /// The same of other zones, and of other parts of this one.
    pub fn allotted_elsewhere<'a>(
        &'a self,
        name: &WorkloadName,
    ) -> impl Iterator<Item = (NodeId, &'a Arc<Allotment>)> {
        let followed = self.followed;
        self.allotted(name).filter(move |(leader, _)| Some(*leader) != followed)
    }

    /// The leader whose zone keeps a slot.
    pub fn keeper(&self, catalogue: &Catalogue, name: &WorkloadName, slot: u32) -> Option<Holding> {
        let rule = catalogue.workloads().get(name)?.rule();
        let holding = |(holder, allotment): (NodeId, &Arc<Allotment>)| {
            let range = allotment.claim.at(slot)?;
            let (epoch, phase, score) = (range.epoch, range.phase, range.score);
            Some(Holding { holder, epoch, phase, score, yields: allotment.yields.contains(slot) })
        };
        let holdings: Vec<Holding> = self.allotted(name).filter_map(holding).collect();
        rivals::keeper(rule, &holdings).copied()
    }

    /// Slots of a workload may be assigned to another zone now.
    pub fn reassign(&mut self, ctx: &mut Context, name: &WorkloadName) {
        self.changes.touched.insert(name.clone());
        ctx.emit(Output::RoutesChanged);
        self.unassigned.insert(name.clone());
    }

    /// The same of several workloads, where others evaluate them.
    pub fn on_unassigned(&mut self, names: BTreeSet<WorkloadName>) {
        self.unassigned.extend(names);
    }

    /// Assigns the slots of a workload anew, if that may come to something else. Once for all allotments that
    /// came meanwhile: of a large workload in many zones that is much.
    pub fn assign(&mut self, now: Mono, catalogue: &Catalogue, name: &WorkloadName) {
        if !self.unassigned.remove(name) {
            return;
        }
        let desired = catalogue.workloads().get(name).filter(|_| self.divides(catalogue, name));
        let Some(desired) = desired else { return drop(self.assignments.remove(name)) };
        let (rule, followed) = (desired.rule(), self.followed);
        let holdings = self.allotted(name).flat_map(|(holder, allotment)| {
            allotment.parts().map(move |(slots, range, yields)| {
                let (epoch, phase, score) = (range.epoch, range.phase, range.score);
                (slots, Some(Holding { holder, epoch, phase, score, yields }))
            })
        });
        // Slots of a lost zone are not vacant while their workload waits for it.
        let all = self.allotments.get(name).filter(|_| !catalogue.contracts().is_empty());
        let awaited =
            all.into_iter().flatten().filter(|(leader, _)| self.awaits(now, catalogue, name, **leader));
        let awaited = awaited.flat_map(|(_, allotment)| allotment.parts());
        let awaited = awaited.filter_map(|(slots, _, yields)| (!yields).then_some((slots, None)));
        let assign = |holdings: &[Option<Holding>]| {
            let keeper = rivals::keeper(rule, holdings.iter().flatten()).filter(|keeper| !keeper.yields);
            match keeper {
                None if holdings.contains(&None) => Assignment::Elsewhere,
                None => Assignment::Vacant,
                Some(keeper) if Some(keeper.holder) == followed => Assignment::Here,
                Some(keeper) if keeper.phase == Phase::Running => Assignment::RunsElsewhere,
                Some(_) => Assignment::Elsewhere,
            }
        };
        let assignments = pieces(desired.slots(), holdings.chain(awaited), assign);
        self.assignments.insert(name.clone(), assignments);
    }

    /// Whether the slots of a workload are divided among several zones. A workload
    /// with a replica on each node has slots of its own in each of them.
    fn divides(&self, catalogue: &Catalogue, name: &WorkloadName) -> bool {
        self.many && !catalogue.workloads().get(name).is_some_and(Desired::is_on_each_node)
    }

    /// To which zones the slots of a workload are assigned, in parts: all of them to this one, if there is
    /// no other, and to none until a leader of several takes them.
    pub fn assignments(
        &self,
        catalogue: &Catalogue,
        name: &WorkloadName,
    ) -> impl Iterator<Item = (SlotRange, Assignment)> {
        let divides = self.divides(catalogue, name);
        let known = self.assignments.get(name).filter(|_| divides);
        let slots = catalogue.workloads().get(name).map_or(0, Desired::slots);
        let whole = if divides { Assignment::Vacant } else { Assignment::Here };
        let whole = (known.is_none() && slots > 0).then_some((SlotRange { start: 0, end: slots }, whole));
        known.into_iter().flatten().copied().chain(whole)
    }

    /// The slots of a workload that are assigned to this zone and are none of these.
    pub fn others_here(
        &self,
        catalogue: &Catalogue,
        name: &WorkloadName,
        these: impl Iterator<Item = SlotRange>,
    ) -> impl Iterator<Item = SlotRange> {
        let slots = catalogue.workloads().get(name).map_or(0, Desired::slots);
        let assignments = self.assignments(catalogue, name);
        let elsewhere = assignments.filter_map(|(slots, to)| (to != Assignment::Here).then_some(slots));
        let taken = these.chain(elsewhere).map(|range| (range, ()));
        let pieces = pieces(slots, taken, <[()]>::is_empty).into_iter();
        pieces.filter_map(|(range, is_free)| is_free.then_some(range))
    }

    /// To which zone a slot is assigned: to this one, if there is no other.
    pub fn assignment(&self, catalogue: &Catalogue, name: &WorkloadName, slot: u32) -> Assignment {
        if !self.divides(catalogue, name) {
            return Assignment::Here;
        }
        let assignments = self.assignments.get(name).map_or(&[][..], Vec::as_slice);
        let at = assignments.partition_point(|(range, _)| range.end <= slot);
        assignments.get(at).map_or(Assignment::Vacant, |(_, assignment)| *assignment)
    }

    /// Since when each lost zone is lost.
    pub fn lost_since(&self) -> impl Iterator<Item = Mono> {
        self.lost.values().copied()
    }

    /// Whether a workload waits for the zone that this leader led last, which is lost.
    fn awaits(&self, now: Mono, catalogue: &Catalogue, name: &WorkloadName, leader: NodeId) -> bool {
        let away = self.lost.get(&leader).map(|since| Absence::Lost(now.since(*since)));
        catalogue.contracts().get(name).zip(away).is_some_and(|(contract, away)| contract.keeps(away))
    }

    /// The lost zone for which a slot waits, and since when that is lost.
    pub fn awaited(
        &self,
        now: Mono,
        catalogue: &Catalogue,
        name: &WorkloadName,
        slot: u32,
    ) -> Option<(&str, Mono)> {
        let mut lost = self.lost.iter().filter(|(leader, _)| self.awaits(now, catalogue, name, **leader));
        let allotments = self.allotments.get(name)?;
        let (leader, since) =
            lost.find(|(leader, _)| allotments.get(leader).is_some_and(|a| a.keeps(slot)))?;
        Some((self.zone_of(*leader)?, *since))
    }
}
