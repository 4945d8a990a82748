//! Tracks nodes on scheduled links from the point of view of ground nodes: which hosts dial them, when, and
//! whether they are overdue or lost.
//!
//! Nodes on scheduled links do not take part in SWIM. Among the live stations that can see such a node, the
//! first [`HOSTS`] by rendezvous hashing link to it. The choice is re-evaluated at each reallocation.
//! [`crate::health`] interprets a node's silence.

mod contacts;

use super::Links;
use super::standing::{SAMPLE, SAMPLES_MAX, Silence, Standing};
use super::view::LinksView;
use crate::context::Context;
use crate::interface::{Event, EventKind, Output};
use crate::link_plan::Chart;
use crate::node_info::NodeInfo;
use orbweave_contact::{EDGE_MS, GroundStation, Moment, Satellite, allocation};
use orbweave_model::{NodeId, Wall};
use orbweave_scheduler::rank;
use orbweave_state::membership::MemberState;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Maximum number of ground nodes (hosts) that a node on scheduled links is attached to at a time.
pub const HOSTS: usize = 3;
/// Maximum number of tracked nodes on scheduled links, and of tracked ground stations.
pub(crate) const FLEET_NODES_MAX: usize = 16_384;
/// Maximum gap between two evaluations of the nodes on scheduled links. A longer gap counts as unobserved
/// time, and does not count towards any node becoming overdue or lost.
const FLEET_EVALUATION_GAP_MAX: Duration = Duration::from_secs(120);
/// How far ahead to search for the next contact of a dark node.
const CONTACT_LOOKAHEAD: Duration = Duration::from_secs(6 * 3_600);

/// The known satellites (nodes on scheduled links) and ground stations.
#[derive(Debug, Default)]
pub(super) struct SatelliteFleet {
    /// Other nodes on scheduled links.
    scheduled_nodes: BTreeMap<NodeId, ScheduledNode>,
    /// Ground stations, including this node if it is one.
    stations: BTreeMap<NodeId, GroundStation>,
    /// Start of the most recently evaluated reallocation period, the fixed interval at which hosts are chosen
    /// again.
    last_ground_node_selection_period_start: Wall,
    /// When this node last checked whether any node's scheduled pass has started.
    last_pass_check_at: Wall,
    /// Nodes that may come into reach of this node before the next reallocation period.
    rising_nodes: BTreeSet<NodeId>,
}

/// The state of another node on scheduled links.
#[derive(Debug)]
struct ScheduledNode {
    link_schedule: Chart,
    silent_time_counter: Silence,
    health: Standing,
    /// When the node was last in reach of any station. Tracked only if a surrogate could replace it.
    last_reachable_at: Option<Wall>,
}

impl SatelliteFleet {
    fn len(&self) -> usize {
        self.scheduled_nodes.len().max(self.stations.len())
    }

    pub fn is_on_scheduled_links(&self, node: NodeId) -> bool {
        self.scheduled_nodes.contains_key(&node)
    }

    fn remove(&mut self, node: NodeId) {
        self.scheduled_nodes.remove(&node);
        self.stations.remove(&node);
    }

    fn contains(&self, node: NodeId) -> bool {
        self.is_on_scheduled_links(node) || self.stations.contains_key(&node)
    }

    /// Returns the stations that this node considers alive.
    fn live_stations(&self, is_alive: impl Fn(NodeId) -> bool) -> Vec<(NodeId, &GroundStation)> {
        let all = self.stations.iter().map(|(node, station)| (*node, station));
        all.filter(|(node, _)| is_alive(*node)).collect()
    }
}

impl ScheduledNode {
    /// Returns whether, at time `at`, the node is visible to one of `stations` or is in one of its scheduled
    /// passes.
    fn is_in_reach(&self, at: Wall, stations: &[(NodeId, &GroundStation)]) -> bool {
        let seen = |satellite: &Satellite| {
            satellite
                .whereabouts(&Moment::at(at))
                .is_some_and(|p| stations.iter().any(|(_, station)| station.range_if_seen(p).is_some()))
        };
        self.link_schedule.satellite.as_ref().is_some_and(seen) || self.link_schedule.pass_at(at).is_some()
    }

    /// Returns the latest time at which the node was seen, or was in reach of one of `stations`. For an
    /// overdue or lost node, only the time at which it was last seen counts.
    fn last_in_reach_at(&self, now: Wall, stations: &[(NodeId, &GroundStation)]) -> Wall {
        let last_seen = self.silent_time_counter.heard();
        if self.health != Standing::Well {
            return last_seen;
        }
        if self.is_in_reach(now, stations) {
            return now;
        }
        let before = || {
            let step = SAMPLE.as_millis() as usize;
            let mut moments = (last_seen.0..now.0).rev().step_by(step).take(SAMPLES_MAX as usize).map(Wall);
            moments.find(|at| self.is_in_reach(*at, stations)).unwrap_or(last_seen)
        };
        self.last_reachable_at.unwrap_or_else(before).max(last_seen)
    }

    /// Returns whether the node `me` is one of the ground hosts that link to the satellite `node` at
    /// `moment`.
    fn is_served_by_ground_node(
        &self,
        (me, node): (NodeId, NodeId),
        view: &LinksView<'_>,
        moment: &Moment,
        own_station: Option<&GroundStation>,
        stations: &[(NodeId, &GroundStation)],
    ) -> bool {
        let is_first = |all: &mut dyn Iterator<Item = NodeId>| {
            rank::is_placer(me, &node.short(), 0, all, HOSTS, |_| true)
        };
        if let Some(pass) = self.link_schedule.pass_at(moment.wall()) {
            return pass.host.map_or_else(|| is_first(&mut view.queries.alive_members()), |host| host == me);
        }
        if self.link_schedule.is_over(moment.wall()) {
            // The node may have new passes that the mesh does not know of, so dial it once a minute.
            let sample_index = moment.wall().0 / SAMPLE.as_millis() as u64;
            return sample_index.is_multiple_of(4) && is_first(&mut view.queries.alive_members());
        }
        let position = self.link_schedule.satellite.as_ref().and_then(|s| s.whereabouts(moment));
        let (Some(own_station), Some(position)) = (own_station, position) else { return false };
        if own_station.range_if_seen(position).is_none() {
            return false;
        }
        let visible = stations.iter().filter(|(_, station)| station.range_if_seen(position).is_some());
        is_first(&mut visible.map(|(host, _)| *host))
    }
}

impl Links {
    /// Returns the number of known nodes on scheduled links or of ground stations, whichever is larger.
    pub fn largest_fleet_table_len(&self) -> usize {
        self.satellite_fleet.len()
    }

    /// Returns the other nodes on scheduled links.
    pub fn scheduled_nodes(&self) -> impl Iterator<Item = NodeId> {
        self.satellite_fleet.scheduled_nodes.keys().copied()
    }

    /// Returns whether another node is on scheduled links.
    pub fn is_on_scheduled_links(&self, node: NodeId) -> bool {
        self.satellite_fleet.is_on_scheduled_links(node)
    }

    /// Removes the link plan of a node whose record expired.
    pub fn remove_link_plan(&mut self, node: NodeId) {
        self.satellite_fleet.remove(node);
    }

    /// Updates the known ground stations and nodes on scheduled links from the link plan in a node's record.
    ///
    /// Any member may declare that it is on scheduled links. It is then not probed, and its claims count for
    /// as long as its record is valid.
    pub fn on_link_plan(
        &mut self,
        ctx: &mut Context,
        view: &LinksView<'_>,
        node: NodeId,
        (info, last_seen): (&NodeInfo, Wall),
    ) {
        let chart = info.plan.as_ref().and_then(|plan| plan.chart(&node.short()).ok());
        let Some(chart) = chart
            .filter(|_| self.satellite_fleet.len() < FLEET_NODES_MAX || self.satellite_fleet.contains(node))
        else {
            return self.satellite_fleet.remove(node);
        };
        match &chart.station {
            Some(station) => drop(self.satellite_fleet.stations.insert(node, station.clone())),
            None => drop(self.satellite_fleet.stations.remove(&node)),
        }
        if node == ctx.me || !info.is_scheduled() {
            self.satellite_fleet.scheduled_nodes.remove(&node);
            return;
        }
        let since = ctx.wall_time();
        let before = self.satellite_fleet.scheduled_nodes.get(&node);
        let standing = before.map_or(Standing::Well, |before| before.health);
        // If the record is not newer, keep counting the silence observed so far.
        let silence = match before {
            Some(before) if before.silent_time_counter.heard() >= last_seen => before.silent_time_counter,
            // The record may be old, but silence counts only from now, when this node starts observing.
            _ => Silence::new(last_seen, since),
        };
        let reached = before.and_then(|before| before.last_reachable_at);
        self.satellite_fleet.scheduled_nodes.insert(
            node,
            ScheduledNode {
                link_schedule: chart,
                silent_time_counter: silence,
                health: standing,
                last_reachable_at: reached,
            },
        );
        self.update_scheduled_node_health(ctx, view, node);
    }

    /// Dials the nodes on scheduled links that this node should host. Once per reallocation period, also
    /// re-evaluates whether each such node is overdue or lost.
    pub fn tick_fleet(&mut self, ctx: &mut Context, view: &LinksView<'_>) {
        if view.is_on_scheduled_links || self.satellite_fleet.scheduled_nodes.is_empty() {
            return;
        }
        let now = ctx.wall_time();
        self.dial_starting_passes(ctx, view, now);
        let at = allocation(now).begins;
        if at == self.satellite_fleet.last_ground_node_selection_period_start {
            return;
        }
        // After a clock change or a process freeze, the elapsed time was not observed and does not count as
        // silence.
        let is_watched =
            self.satellite_fleet.last_ground_node_selection_period_start + FLEET_EVALUATION_GAP_MAX >= at
                && at > self.satellite_fleet.last_ground_node_selection_period_start;
        self.satellite_fleet.last_ground_node_selection_period_start = at;
        let is_doubtful = !is_watched || !view.is_membership_reliable;
        let me = ctx.me;
        let stations = self.satellite_fleet.live_stations(|node| node == me || view.queries.is_alive(node));
        let own_station = self.satellite_fleet.stations.get(&me);
        let (moment, next_moment) = (Moment::at(at), Moment::at(at + SAMPLE));
        let mut rising = BTreeSet::new();
        let (mut dial, mut silences, mut reached) = (Vec::new(), Vec::new(), Vec::new());
        for (&node, other) in &self.satellite_fleet.scheduled_nodes {
            let is_linked = self.is_linked(node);
            if !is_linked && other.is_served_by_ground_node((me, node), view, &moment, own_station, &stations)
            {
                dial.push(node);
            } else if !is_linked
                && own_station.is_some()
                && other.link_schedule.satellite.is_some()
                && other.is_served_by_ground_node((me, node), view, &next_moment, own_station, &stations)
            {
                rising.insert(node);
            }
            if view.queries.may_have_surrogates(node) {
                reached.push((node, if is_linked { now } else { other.last_in_reach_at(now, &stations) }));
            }
            let mut silence = other.silent_time_counter;
            if is_linked || is_doubtful {
                silence.skip(now);
                silences.push((node, silence));
            } else if silence.is_due(now) {
                silence.advance(now, |at| other.is_in_reach(at, &stations));
                silences.push((node, silence));
            }
        }
        self.satellite_fleet.rising_nodes = rising;
        for (node, silence) in silences {
            if let Some(other) = self.satellite_fleet.scheduled_nodes.get_mut(&node) {
                other.silent_time_counter = silence;
            }
            self.update_scheduled_node_health(ctx, view, node);
        }
        for (node, at) in reached {
            if let Some(other) = self.satellite_fleet.scheduled_nodes.get_mut(&node) {
                other.last_reachable_at = Some(at);
            }
            self.changes.nodes_to_evaluate.insert(node);
        }
        for peer in dial {
            let addresses = view.nodes.get(&peer).map(|info| info.socket_addresses()).unwrap_or_default();
            ctx.emit(Output::Dial { peer, addresses });
        }
    }

    /// Dials the nodes whose pass started since the last tick. Waiting for the next reallocation period would
    /// waste a part of the pass, or all of it.
    fn dial_starting_passes(&mut self, ctx: &mut Context, view: &LinksView<'_>, now: Wall) {
        let since = std::mem::replace(&mut self.satellite_fleet.last_pass_check_at, now);
        let moment = Moment::at(now);
        let is_due = |(node, other): &(&NodeId, &ScheduledNode)| {
            other.link_schedule.pass_at(now).is_some_and(|pass| pass.begins > since)
                && !self.is_linked(**node)
                && other.is_served_by_ground_node((ctx.me, **node), view, &moment, None, &[])
        };
        let mut due: BTreeSet<NodeId> =
            self.satellite_fleet.scheduled_nodes.iter().filter(is_due).map(|(node, _)| *node).collect();
        let fleet = &self.satellite_fleet;
        if !fleet.rising_nodes.is_empty() {
            let stations = fleet.live_stations(|node| node == ctx.me || view.queries.is_alive(node));
            // A link may open slightly after the satellite has risen.
            let (own_station, moment) =
                (fleet.stations.get(&ctx.me), Moment::at(now - Duration::from_millis(EDGE_MS)));
            due.extend(fleet.rising_nodes.iter().filter(|node| {
                let is_served = |other: &ScheduledNode| {
                    other.is_served_by_ground_node((ctx.me, **node), view, &moment, own_station, &stations)
                };
                !self.is_linked(**node) && fleet.scheduled_nodes.get(node).is_some_and(is_served)
            }));
        }
        self.satellite_fleet.rising_nodes.retain(|node| !due.contains(node));
        for peer in due {
            let addresses = view.nodes.get(&peer).map(|info| info.socket_addresses()).unwrap_or_default();
            ctx.emit(Output::Dial { peer, addresses });
        }
    }

    /// Re-evaluates whether a node on scheduled links is well, overdue or lost, and emits an event if that
    /// changed.
    fn update_scheduled_node_health(&mut self, ctx: &mut Context, view: &LinksView<'_>, node: NodeId) {
        let Some(other) = self.satellite_fleet.scheduled_nodes.get_mut(&node) else { return };
        let standing = other.silent_time_counter.standing();
        let before = std::mem::replace(&mut other.health, standing);
        if standing == before {
            return;
        }
        let lasted = other.silent_time_counter.lasted().as_secs() / 60;
        let name = view.queries.display_name(node);
        let why = format!("the node should have been reachable for {lasted} minutes, but made no contact");
        let event = match standing {
            Standing::Well => Event::new(EventKind::MemberUp, format!("{name} made contact")),
            Standing::Overdue => {
                Event::new(EventKind::MemberSuspect, format!("{name} is overdue")).because(why)
            }
            Standing::Lost => Event::new(EventKind::MemberDown, format!("{name} is lost")).because(why),
        };
        ctx.emit_event(event.about(node));
        if Standing::Lost == standing.max(before) {
            self.changes.nodes_to_evaluate.insert(node);
        }
        self.changes.scheduled_node_health_changes.push((node, standing == Standing::Lost));
    }

    /// Returns how long a node on scheduled links has been out of reach of all stations. Returns `None` if it
    /// is in reach, or if no surrogate could replace it.
    pub fn out_of_reach_duration(&self, now: Wall, node: NodeId) -> Option<Duration> {
        let reached = self.satellite_fleet.scheduled_nodes.get(&node)?.last_reachable_at?;
        let away = Duration::from_millis(now.0.saturating_sub(reached.0));
        (away > SAMPLE).then_some(away)
    }

    /// Excludes the time since the last evaluation of the nodes on scheduled links. That time then does not
    /// count towards any of them becoming overdue or lost.
    pub fn skip_unobserved_fleet_time(&mut self) {
        self.satellite_fleet.last_ground_node_selection_period_start = Wall(0);
    }

    /// Dials a node as soon as it is in reach in this reallocation period. Called when its plan has changed.
    pub fn expect_contact(&mut self, node: NodeId) {
        self.satellite_fleet.rising_nodes.insert(node);
    }

    /// Returns the health of a node on scheduled links, or `None` for any other node.
    pub fn scheduled_node_health(&self, node: NodeId) -> Option<Standing> {
        self.satellite_fleet.scheduled_nodes.get(&node).map(|other| other.health)
    }

    /// Returns whether a node on scheduled links is lost, or `None` for any other node.
    pub fn is_scheduled_node_lost(&self, node: NodeId) -> Option<bool> {
        self.scheduled_node_health(node).map(|health| health == Standing::Lost)
    }

    /// Returns the state of a node on scheduled links, or `None` for any other node.
    ///
    /// Searching for the next contact takes milliseconds, so use this for reports only, not for decisions.
    pub fn scheduled_node_state(
        &self,
        ctx: &Context,
        is_alive: impl Fn(NodeId) -> bool,
        node: NodeId,
    ) -> Option<MemberState> {
        let other = self.satellite_fleet.scheduled_nodes.get(&node)?;
        // An open link proves little: unless the radio reports the end of a contact, the link stays up until
        // it has been idle for minutes.
        let last_seen = self.last_seen(node).filter(|_| self.is_linked(node));
        Some(match other.health {
            Standing::Lost => MemberState::Down,
            Standing::Overdue => MemberState::Overdue,
            Standing::Well if last_seen.is_some_and(|at| at + SAMPLE > ctx.now.mono) => MemberState::Alive,
            Standing::Well => {
                predicted_member_state(ctx.wall_time(), other, &self.satellite_fleet.live_stations(is_alive))
            }
        })
    }
}

/// Returns `Alive` if the node is in reach, and otherwise `Dark` with the time of its next contact.
///
/// The search is not cached. With hundreds of dark satellites it takes tenths of a second in total.
fn predicted_member_state(
    now: Wall,
    node: &ScheduledNode,
    stations: &[(NodeId, &GroundStation)],
) -> MemberState {
    if node.is_in_reach(now, stations) {
        return MemberState::Alive;
    }
    let step = SAMPLE.as_millis() as usize;
    let mut ahead = (now.0..(now + CONTACT_LOOKAHEAD).0).step_by(step).map(Wall);
    MemberState::Dark { until: ahead.find(|at| node.is_in_reach(*at, stations)) }
}
