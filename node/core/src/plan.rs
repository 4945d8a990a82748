//! What a new generation of a workload would change: which slots stay, start, begin
//! anew, move or end, where, and what would not fit. By this node's view, and with
//! nothing done: the mesh may decide otherwise a moment later.

use crate::catalogue::{need, short};
use crate::messaging::Topics;
use crate::node::Node;
use crate::why::nowhere;
use crate::workload::{WorkloadOptions, WorkloadSpec};
use orbweave_model::uses::{SharedName, Uses};
use orbweave_model::{NodeId, WorkloadName};
use orbweave_scheduler::candidate::{Choice, Need};
use orbweave_scheduler::rivals::{self, Phase};
use orbweave_scheduler::verdict::Verdict;
use rand::SeedableRng;
use rand_chacha::ChaCha8Rng;
use std::sync::Arc;

/// New slots of a plan whose place is sought; of more than that only the number is told.
pub const PLACED_MAX: u32 = 1_024;

/// What a new generation would change.
#[derive(Debug, Clone)]
pub struct Plan {
    /// The slots, in order.
    pub slots: Vec<Planned>,
    /// Slots beyond [`PLACED_MAX`] whose place was not sought.
    pub unsought: u32,
    /// Why the release would be refused, if it would.
    pub refused: Option<String>,
}

/// What becomes of a slot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Planned {
    /// The slot.
    pub slot: u32,
    /// What happens.
    pub fate: Fate,
    /// Who holds it now.
    pub from: Option<NodeId>,
    /// Who would hold it.
    pub to: Option<NodeId>,
    /// The reason, where there is one to tell.
    pub why: Option<String>,
}

/// What happens to a slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fate {
    /// Nothing.
    Stays,
    /// It starts.
    Starts,
    /// It begins anew where it is, beside the old one until it runs.
    BeginsAnew,
    /// Its node may not hold it any more, and another one would.
    Moves,
    /// It ends.
    Ends,
    /// No node can take it.
    Nowhere,
}

impl Plan {
    /// Whether anything would change.
    pub fn changes(&self) -> bool {
        self.unsought > 0 || self.slots.iter().any(|slot| slot.fate != Fate::Stays)
    }

    /// Whether all that is wanted would run.
    pub fn fits(&self) -> bool {
        self.refused.is_none() && self.slots.iter().all(|slot| slot.fate != Fate::Nowhere)
    }
}

impl Node {
    /// What this specification would change if it were handed in. The order of a rollout is not
    /// part of it.
    pub fn plan(&self, name: &WorkloadName, spec: &WorkloadSpec) -> Plan {
        let wanted = if spec.deleted { 0 } else { spec.replicas };
        let before = self.catalogue.workloads().get(name);
        let (imports, refused) = match self.release_to_run(name, spec) {
            Ok(release) => (release.map(|r| r.statement().imports.clone()).unwrap_or_default(), None),
            Err(why) => (Vec::new(), Some(why)),
        };
        let refused =
            refused.or_else(|| self.may_be_as_exclusive(name, spec).err()).map(|why| why.to_string());
        let anew = before.is_none_or(|before| before.run_key != spec.run_key());
        let mut candidates = self.everybody(name, spec);
        let known = before.map_or(0, |before| before.slots());
        let ends = (wanted..known).flat_map(|slot| self.holdings(name, slot));
        for holding in ends.filter(|holding| holding.phase != Phase::Draining) {
            if let Some(holder) = candidates.iter_mut().find(|c| c.node == holding.holder) {
                holder.ending += 1;
            }
        }
        // Every plan of one view is the same.
        let mut rng = ChaCha8Rng::from_seed([0; 32]);
        let mut plan = Plan { slots: Vec::new(), unsought: 0, refused };
        let (mut sought, mut is_full) = (0, false);
        let on_each_node = spec.is_on_each_node();
        let need = need(name, 0, spec, &imports);
        let covered = self.catalogue.covered_if(&self.ctx, name, spec);
        for slot in 0..wanted.max(known) {
            let holdings = self.holdings(name, slot);
            let keeper = rivals::keeper(spec.reconcile.unwrap_or_default(), &holdings);
            let from = keeper.map(|keeper| keeper.holder);
            let planned = |fate, to, why| Planned { slot, fate, from, to, why };
            let unmet = from.and_then(|holder| self.why_it_would_yield(name, slot, holder, spec));
            let elsewhere = from.is_none().then(|| self.who_keeps_elsewhere(name, slot)).flatten();
            if slot >= wanted {
                plan.slots.extend(from.map(|_| planned(Fate::Ends, None, None)));
                plan.slots.extend(elsewhere.map(|zone| planned(Fate::Ends, None, Some(zone))));
                continue;
            }
            // With one on each node that can take it nothing else is missing.
            let none_more = plan.refused.is_some() || covered.is_some_and(|c| slot >= c.replicas);
            is_full |= on_each_node && none_more && !plan.slots.is_empty();
            if is_full && from.is_none() {
                continue;
            }
            if let Some(covered) = covered.filter(|covered| slot >= covered.replicas) {
                let fate = if from.is_some() || elsewhere.is_some() { Fate::Ends } else { Fate::Nowhere };
                plan.slots.push(planned(fate, None, Some(short(spec, covered))));
                continue;
            }
            if let Some(zone) = elsewhere {
                let fate = if anew { Fate::BeginsAnew } else { Fate::Stays };
                plan.slots.push(planned(fate, None, Some(zone)));
                continue;
            }
            if let (Some(holder), None) = (from, &unmet) {
                let fate = if anew { Fate::BeginsAnew } else { Fate::Stays };
                plan.slots.push(planned(fate, Some(holder), None));
                continue;
            }
            if let Some(why) = &plan.refused {
                let why = format!("its release is refused: {why}");
                plan.slots.push(planned(Fate::Nowhere, None, Some(why)));
                continue;
            }
            if sought == PLACED_MAX {
                plan.unsought += 1;
                continue;
            }
            sought += 1;
            let choice = Choice::new(Need { slot, ..need }, &candidates);
            let best = choice.best(&mut rng);
            is_full = on_each_node && best.is_none() && !plan.slots.is_empty();
            if is_full {
                // One too many on a node that keeps another.
                plan.slots.extend(from.map(|_| planned(Fate::Ends, None, unmet)));
                continue;
            }
            if let (None, Some(zones)) = (best, self.zones_with_room(spec)) {
                let fate = if from.is_some() { Fate::Moves } else { Fate::Starts };
                plan.slots.push(planned(fate, None, Some(zones)));
                continue;
            }
            let Some((to, _)) = best else {
                let verdicts: Vec<Verdict> = candidates.iter().map(|c| choice.judge(c)).collect();
                plan.slots.push(planned(Fate::Nowhere, None, nowhere(spec, verdicts.iter())));
                continue;
            };
            let fate = if from.is_some() { Fate::Moves } else { Fate::Starts };
            plan.slots.push(planned(fate, Some(to), unmet));
            if let Some(taken) = candidates.iter_mut().find(|c| c.node == to) {
                taken.held = taken.held.saturating_add(1);
                taken.load = taken.load.saturating_add(1);
                taken.free = taken.free.minus(&need.resources);
            }
        }
        plan
    }

    /// What a workload that is to run may use of the world outside the mesh; none if it is deleted or
    /// not known.
    pub fn uses_of(&self, name: &WorkloadName) -> Option<&Arc<Uses>> {
        let desired = self.catalogue.workloads().get(name).filter(|desired| !desired.spec.deleted);
        desired.map(|desired| &desired.uses)
    }

    /// [`Node::uses_of`] without the shared stores that the workload may not open: those of other namespaces,
    /// and those that do not exist.
    #[doc(hidden)]
    pub fn granted_uses(&self, name: &WorkloadName) -> Option<Uses> {
        let mut uses = Uses::clone(self.uses_of(name)?);
        let workloads = self.catalogue.workloads();
        let namespace = workloads.get(name)?.spec.namespace();
        uses.retain_shared(|shared: &SharedName| {
            let owner =
                workloads.get(shared.owner()).filter(|owner| owner.spec.deleted && !owner.drops_stores);
            *shared.namespace() == namespace && owner.is_some_and(|owner| owner.spec.namespace() == namespace)
        });
        Some(uses)
    }

    /// The specification of a workload that holds, as its bytes; what it is today is
    /// where a change begins.
    pub fn spec_of(&self, name: &WorkloadName) -> Option<Vec<u8>> {
        let desired = self.catalogue.workloads().get(name)?;
        let exclusive = self.exclusive(name).cloned();
        let topics = Some(Topics::clone(&desired.topics)).filter(|topics| !topics.is_empty());
        let uses = Some(Uses::clone(&desired.uses)).filter(|uses| !uses.is_empty());
        let stores = desired.stores.as_deref().map(|stores| {
            let voters = self.store_voters(name).unwrap_or(&stores.voters).clone();
            crate::register::StoreVoters { voters, since: stores.since }
        });
        let drops_stores = desired.drops_stores.then_some(true);
        let across_zones = desired.across_zones.then_some(true);
        let options = WorkloadOptions { topics, uses, stores, drops_stores, across_zones };
        if exclusive == desired.spec.exclusive {
            return Some(desired.spec.encode_with(&options));
        }
        let spec = WorkloadSpec { exclusive, ..WorkloadSpec::clone(&desired.spec) };
        Some(spec.encode_with(&options))
    }
}
