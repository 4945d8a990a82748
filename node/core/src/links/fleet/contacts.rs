//! Predicts the next contacts of a node on scheduled links, using the same rule by which its hosts decide to
//! link to it.

use super::{CONTACT_LOOKAHEAD, HOSTS, SAMPLE, ScheduledNode};
use crate::context::Context;
use crate::links::Links;
use orbweave_contact::{Contact, DelayRange, GroundStation, Moment, Window, allocation};
use orbweave_model::{NodeId, Wall};
use orbweave_scheduler::rank;
use std::collections::BTreeMap;

/// Maximum number of contacts to predict for one node. This is enough for the next passes over a few
/// stations.
const PREDICTED_CONTACTS_MAX: usize = 16;
/// Upper bound, in microseconds, on the propagation delay between a station and a visible satellite in low
/// orbit.
const PROPAGATION_DELAY_US_MAX: u64 = 15_000;

impl Links {
    /// Returns whether this node may be a host in the next contact of `node`. For an orbit, any station may.
    pub fn may_host_next_contact(
        &self,
        ctx: &Context,
        node: NodeId,
        alive: impl Iterator<Item = NodeId>,
    ) -> bool {
        let fleet = &self.satellite_fleet;
        let Some(plan) = fleet.scheduled_nodes.get(&node).map(|other| &other.link_schedule) else {
            return false;
        };
        let is_host = |host: Option<NodeId>| match host {
            Some(host) => host == ctx.me,
            None => rank::is_placer(ctx.me, &node.short(), 0, alive, HOSTS, |_| true),
        };
        (plan.satellite.is_some() && fleet.stations.contains_key(&ctx.me))
            || plan
                .passes
                .iter()
                .find(|pass| pass.ends > ctx.wall_time())
                .is_some_and(|pass| is_host(pass.host))
    }

    /// Returns the next contacts between a node on scheduled links and its hosts, considering only hosts in
    /// `alive`.
    ///
    /// Takes tenths of a second with hundreds of stations. Call it only to route queued messages, not on
    /// every tick.
    pub fn predict_contacts(&self, node: NodeId, from: Wall, alive: &[NodeId]) -> Vec<Contact<NodeId>> {
        let Some(other) = self.satellite_fleet.scheduled_nodes.get(&node) else { return Vec::new() };
        let stations = self.satellite_fleet.live_stations(|station| alive.contains(&station));
        let (mut contacts, mut open) = (Vec::new(), BTreeMap::<NodeId, Wall>::new());
        let ends = from + CONTACT_LOOKAHEAD;
        let mut at = allocation(from).begins;
        while at < ends && (contacts.len() < PREDICTED_CONTACTS_MAX || !open.is_empty()) {
            let hosts = other.serving_ground_nodes_at(node, at, alive, &stations);
            contacts.extend(open.extract_if(.., |host, _| !hosts.contains(host)).map(|open| (open, at)));
            if contacts.len() < PREDICTED_CONTACTS_MAX {
                for host in hosts {
                    open.entry(host).or_insert(at);
                }
            }
            at = at + SAMPLE;
        }
        contacts.extend(open.into_iter().map(|open| (open, at)));
        let delay = DelayRange::constant(PROPAGATION_DELAY_US_MAX);
        let contact =
            |((host, begins), ends)| Contact { from: host, to: node, window: Window { begins, ends, delay } };
        contacts.into_iter().map(contact).collect()
    }
}

impl ScheduledNode {
    /// Returns the hosts that link to `node` at time `at`.
    fn serving_ground_nodes_at(
        &self,
        node: NodeId,
        at: Wall,
        alive: &[NodeId],
        stations: &[(NodeId, &GroundStation)],
    ) -> Vec<NodeId> {
        if let Some(pass) = self.link_schedule.pass_at(at) {
            let all = || rank::placers(&node.short(), 0, alive.iter().copied(), HOSTS);
            return pass.host.map_or_else(all, |host| vec![host]);
        }
        let position = self
            .link_schedule
            .satellite
            .as_ref()
            .and_then(|satellite| satellite.whereabouts(&Moment::at(at)));
        let Some(position) = position else { return Vec::new() };
        let visible = stations.iter().filter(|(_, station)| station.range_if_seen(position).is_some());
        rank::placers(&node.short(), 0, visible.map(|(host, _)| *host), HOSTS)
    }
}
