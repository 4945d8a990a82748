//! Answers operators' queries about passes, planned work and routes.

use super::timeline::Radio;
use super::{Assignment, Candidate, Contacts, Direction, Leg, Pass};
use crate::node_info::NodeInfo;
use orbweave_model::{NodeId, Wall};
use orbweave_scheduler::zones::room;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The part of a route that one pass carries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RouteHop {
    /// The sender.
    pub from: NodeId,
    /// The receiver.
    pub to: NodeId,
    /// The pass and its share of the data.
    pub leg: Leg,
}

/// A copy of a node's knowledge of contacts. Queries can take seconds in a large fleet, so run them outside
/// the task that owns the node.
#[derive(Debug)]
pub struct Outlook {
    contacts: Contacts,
    /// The nodes on scheduled links, each with whether it accepts new work.
    workers: BTreeMap<NodeId, (Arc<NodeInfo>, bool)>,
}

impl Contacts {
    pub fn outlook(
        &self,
        now: Wall,
        live_ground_nodes: impl Iterator<Item = NodeId>,
        workers: BTreeMap<NodeId, (Arc<NodeInfo>, bool)>,
    ) -> Outlook {
        let mut forecast = self.forecast.unlimited_copy(now);
        forecast.set_hosts(live_ground_nodes.filter(|node| !self.is_outdated(*node)).collect());
        Outlook {
            contacts: Contacts { now, forecast, schedule: self.schedule.clone(), ..Self::default() },
            workers,
        }
    }
}

impl Outlook {
    /// Returns the time of the copy.
    pub fn now(&self) -> Wall {
        self.contacts.now
    }

    /// Returns the assigned batches.
    pub fn assignments(&self) -> impl Iterator<Item = &Assignment> {
        self.contacts.schedule.all()
    }

    /// Returns the next `count` usable passes before `until`, of one node or of all, by start time. `only` may
    /// be a node on scheduled links or a station.
    pub fn passes(&mut self, only: Option<NodeId>, until: Wall, count: usize) -> Vec<Pass> {
        let mut nodes = self.contacts.forecast.scheduled_nodes();
        if let Some(node) = only.filter(|node| nodes.contains(node)) {
            nodes = vec![node];
        } else if let Some(station) = only {
            // Without a site, a node meets no orbit, and searching them all would find nothing.
            let plan_of = |node: NodeId| self.contacts.profile(node).map(|profile| &profile.plan);
            let has_site = self.contacts.hosts().contains(&station)
                && plan_of(station).is_some_and(|plan| plan.site.is_some());
            nodes.retain(|node| has_site || plan_of(*node).is_some_and(|plan| plan.passes.is_some()));
        }
        let mut span = Duration::from_secs(900);
        loop {
            let end = (self.now() + span).min(until);
            let all =
                nodes.iter().flat_map(|node| self.contacts.forecast.passes(*node, end).unwrap_or_default());
            let mut passes: Vec<Pass> = all
                .filter(|pass| only.is_none_or(|only| [pass.node, pass.station].contains(&only)))
                .collect();
            passes.sort_by_key(|pass| (pass.begins, pass.node, pass.station));
            passes.truncate(count);
            // A pass that ends with the predicted time span may last longer.
            if end == until || (passes.len() == count && passes.iter().all(|pass| pass.ends < end)) {
                return passes;
            }
            span = span.saturating_mul(2);
        }
    }

    /// Predicts all batches again as their leaders would if `stations` were lost. With no stations, this only
    /// brings the predictions up to date.
    pub fn replan_without(&mut self, stations: &[NodeId]) {
        let contacts = &mut self.contacts;
        let hosts = contacts.hosts().iter().copied().filter(|host| !stations.contains(host)).collect();
        contacts.forecast.set_hosts(hosts);
        contacts.timelines.clear();
        let mut assignments: Vec<Assignment> = contacts.schedule.all().cloned().collect();
        assignments.sort_by_key(|assignment| assignment.deadline);
        for assignment in &mut assignments {
            assignment.forget_lost_output(contacts.hosts());
            contacts.put_assignment(contacts.now, assignment.clone());
        }
        for mut assignment in assignments {
            let Some((info, _)) = self.workers.get(&assignment.worker) else { continue };
            let mut itinerary =
                contacts.revise(&assignment.batch, (assignment.worker, info.capacity)).ok().flatten();
            if !stations.is_empty() && assignment.needs_alternative(itinerary.as_ref()) {
                let demand = &assignment.demand;
                let fits = |(info, is_open): &(Arc<NodeInfo>, bool)| {
                    *is_open
                        && demand.requires.matches(&info.labels)
                        && room(&info.capacity, &demand.need) > 0
                };
                let candidates = self.workers.iter().filter(|(_, worker)| fits(worker));
                let candidates: Vec<Candidate> =
                    candidates.map(|(node, (info, _))| (*node, info.capacity)).collect();
                if let Ok(Some(choice)) = contacts.alternative(&assignment, itinerary.as_ref(), &candidates) {
                    (assignment.worker, assignment.stage, itinerary) =
                        (choice.worker, choice.stage, Some(choice.itinerary));
                }
            }
            contacts.put_assignment(contacts.now, Assignment { itinerary, ..assignment });
        }
    }

    /// Returns the passes by which `bytes` get from one node to another first, ignoring queued work. The list
    /// is empty between two ground nodes. Returns `None` if the known passes do not suffice.
    pub fn earliest_route(&mut self, from: NodeId, to: NodeId, bytes: u64) -> Option<Vec<RouteHop>> {
        let (mut hops, now) = (Vec::<RouteHop>::new(), self.now());
        for (node, direction) in [(from, Direction::Down), (to, Direction::Up)] {
            if from == to || !self.workers.contains_key(&node) {
                continue;
            }
            let passes = self.contacts.forecast.passes(node, Wall(u64::MAX)).ok()?;
            let ready = hops.last().map_or(now, |hop| hop.leg.arrives);
            let legs = Radio::new(now, &passes, direction).transfer(ready, bytes)?;
            hops.extend(legs.into_iter().map(|leg| match direction {
                Direction::Down => RouteHop { from: node, to: leg.station, leg },
                Direction::Up => RouteHop { from: leg.station, to: node, leg },
            }));
        }
        Some(hops)
    }
}
