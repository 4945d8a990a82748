//! Which of the slots that are assigned to this node it keeps.

use super::view::View;
use super::{Agent, Slot};
use crate::cordon::Service;
use crate::node_info::NodeInfo;
use orbweave_model::plant::{self, Plant};
use orbweave_model::{NodeId, WorkloadName};
use orbweave_scheduler::rivals::{self, Phase};
use orbweave_scheduler::verdict::Verdict;
use std::sync::Arc;

/// Why instances end for now that must not run without most of the zone.
const CUT_OFF: &str = "this node has been without most of its zone for too long";

/// The slots of a workload whose fate is to be decided, one after the other.
#[derive(Debug, Default)]
pub(crate) struct Review {
    pub slots: Vec<u32>,
    /// Whether another node claims any of them.
    has_rivals: bool,
}

/// What becomes of a slot that is assigned to this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Fate {
    /// It runs what is wanted.
    Runs,
    /// Its instance goes on until another node runs the slot, and nothing else starts here.
    GoesOn,
    /// It stays assigned to this node, and runs nothing for now.
    Waits(&'static str),
    /// This node gives it up.
    Ends(String),
}

impl View<'_> {
    /// What a workload requires and this node's labels do not satisfy.
    fn unmet_by_this_node(&self, name: &WorkloadName) -> Option<Verdict> {
        self.unmet_by(&self.catalogue.workloads().get(name)?.spec, self.me)
    }

    /// Whether the labels that a workload requires are found in other zones alone. A zone whose replicas run
    /// would keep them.
    fn is_for_other_zones(&self, name: &WorkloadName) -> bool {
        let Some(desired) = self.catalogue.workloads().get(name) else { return false };
        let qualifies = |(node, info): (&NodeId, &Arc<NodeInfo>)| {
            desired.spec.requires.matches(&info.labels) && self.members.counts(*node)
        };
        !self.nodes.iter().any(qualifies) && self.zones.have_room_elsewhere(&desired.spec)
    }
}

impl Agent {
    /// Begins a review of what this node holds of a workload. Slots whose claim is not durable yet, or that end
    /// already, have no part in it.
    pub fn review(&self, view: &View<'_>, name: &WorkloadName) -> Review {
        let reviewed = self.slots_of(name).filter(|(_, s)| !s.staged && s.phase != Phase::Draining);
        let slots: Vec<u32> = reviewed.map(|(number, _)| number).collect();
        let has_rivals = !slots.is_empty() && self.has_rivals(view, name);
        Review { slots, has_rivals }
    }

    /// What becomes of one of them. It depends on what became of those before it.
    pub fn fate(&self, view: &View<'_>, key: &Slot, review: &Review) -> Fate {
        if let Some(why) = self.reason_to_end(view, key, review.has_rivals) {
            Fate::Ends(why)
        } else if view.is_leaving || view.members.is_cut_off_from(&key.0) {
            Fate::Waits(CUT_OFF)
        } else if view.unmet_by_this_node(&key.0).is_some() {
            Fate::GoesOn
        } else {
            Fate::Runs
        }
    }

    /// Whether another node that is there claims a slot of a workload that this one holds.
    fn has_rivals(&self, view: &View<'_>, name: &WorkloadName) -> bool {
        let mine = self.claim_of(name);
        let claims = view.catalogue.claims().get(name).into_iter().flatten();
        let mut others = claims.filter(|(holder, _)| **holder != view.me);
        others.any(|(holder, claim)| claim.overlaps(&mine) && view.members.serves(name, *holder))
    }

    /// Why this node gives a slot up. Slots above a smaller number of replicas end at once, even if
    /// a lower one has no instance yet. A node that sees the loser of a slot release it before it
    /// sees the winning claim reschedules the slot.
    fn reason_to_end(&self, view: &View<'_>, key: &Slot, has_rivals: bool) -> Option<String> {
        let (name, slot) = (&key.0, key.1);
        let Some(desired) = view.catalogue.workloads().get(name) else {
            return Some("its specification is gone".to_owned());
        };
        if desired.spec.deleted {
            return Some("the workload is deleted".to_owned());
        }
        if slot >= desired.spec.replicas {
            if let Some(key) = desired.revoked {
                return Some(format!("the key {} was revoked", key.short()));
            }
            return Some("the workload was scaled down".to_owned());
        }
        if let Some(why) = view.catalogue.uncovered_in_words(name, slot)
            && !plant::on(Plant::QuotaAtPlacerOnly)
        {
            return Some(why);
        }
        let current = self.slots.get(key)?.current.as_ref();
        if let Some(why) = view.unmet_by_this_node(name)
            && (current.is_none() || desired.is_on_each_node() || view.is_for_other_zones(name))
        {
            return Some(format!("this node does not qualify: {why}"));
        }
        if let Some(wanted) = self.wanted(view.catalogue, name, slot)
            && let Err(why) = wanted.release
            && current.is_none_or(|instance| instance.run_key == wanted.run_key)
        {
            return Some(format!("its release is no longer accepted: {why}"));
        }
        // An instance may be of an older generation, which is not wanted any more.
        if current.is_some_and(|instance| view.authority.is_revoked(&instance.publisher)) {
            return Some("the publisher of what runs was revoked".to_owned());
        }
        // A workload with a replica on each node has no other place for this one.
        let (is_on_each, service) = (desired.is_on_each_node(), view.catalogue.service(view.me));
        if (is_on_each || plant::on(Plant::DrainDropsTheLast)) && service == Service::Drained {
            return Some("this node is drained".to_owned());
        }
        if is_on_each && self.kept_by(view, view.me, name, slot) > 0 {
            return Some("there is one on each node, and this node has another".to_owned());
        }
        if let Some(why) = view.zones.who_runs_elsewhere(name, slot) {
            return Some(why);
        }
        if has_rivals { self.reason_to_give_way(view, key) } else { None }
    }

    /// Why a slot goes to another node that claims it.
    fn reason_to_give_way(&self, view: &View<'_>, key: &Slot) -> Option<String> {
        let (name, slot) = (&key.0, key.1);
        let desired = view.catalogue.workloads().get(name)?;
        let holdings = self.holdings(view, name, slot);
        // Exclusive work starts nowhere while another node has it: an instance that runs goes before a newer
        // claim, and of several holders that seek the lease only the keeper does.
        let is_exclusive = desired.spec.exclusive.is_some();
        let seeks = is_exclusive && self.slots.get(key)?.phase != Phase::Running;
        let runs = |other: &&rivals::Holding| {
            other.holder != view.me && !other.yields && other.phase == Phase::Running
        };
        if let Some(other) = holdings.iter().find(runs).filter(|_| seeks) {
            return Some(format!("{} runs it", view.members.name(other.holder)));
        }
        let gives_way = seeks || (is_exclusive && self.yields(view, name, slot, view.me));
        if is_exclusive && !gives_way {
            // While this node has the lease no other can run it, whatever it claims.
            return None;
        }
        let keeper = rivals::keeper(desired.rule(), &holdings)?;
        // The loser goes on until the winner answers, where that can start before.
        let answers = keeper.phase == Phase::Running && !view.members.is_new(keeper.holder);
        let ends = answers || gives_way || plant::on(Plant::LoserDrainsFirst);
        let stays = keeper.holder == view.me && !(plant::on(Plant::BothRivalsDrain) && holdings.len() > 1);
        let keeps =
            || format!("{} keeps the slot (epoch {})", view.members.name(keeper.holder), keeper.epoch);
        (!stays && ends).then(keeps)
    }
}
