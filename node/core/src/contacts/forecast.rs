//! Predicts the passes of nodes on scheduled links. Orbits are propagated on demand, one node and one period
//! at a time, and the results are cached.

use super::{BYTES_PER_S_DEFAULT, ContactProfile, LinkCapacity};
use orbweave_contact::{GroundStation, Satellite, Search};
use orbweave_model::{NodeId, Wall};
use orbweave_scheduler::rank;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// How far ahead the passes of an orbit are predicted. A table of passes is used to its end.
pub const HORIZON: Duration = Duration::from_secs(7 * 24 * 3_600);
/// Number of upcoming passes at which the prediction for one node stops.
const PASSES_PER_NODE_MAX: usize = 512;
/// Length of the periods in which an orbit is propagated. All nodes use the same periods, so that they
/// predict the same passes.
const PERIOD_MS: u64 = 15 * 60_000;
/// Length of the shortest pass that the prediction is guaranteed to find.
const PASS_LENGTH_MIN: Duration = Duration::from_secs(30);
/// The computation that the queries after one [`Forecast::observe`] may use, in units of about 3 µs. It keeps
/// the node responsive while it predicts the passes of a large fleet.
const WORK_BUDGET: u64 = 16_000;
/// Maximum number of pairs of node and station for which the state of the current pass is tracked.
const CURRENT_PASSES_MAX: usize = 4_096;

/// The direction of a transfer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Direction {
    /// From the ground to the node on scheduled links.
    Up,
    Down,
}

/// A query has used up the budget of computation. Repeating it later continues from the cached passes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Unfinished;

/// A predicted contact between a node on scheduled links and a ground node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Pass {
    /// The node on scheduled links.
    pub node: NodeId,
    /// The ground node.
    pub station: NodeId,
    /// Start of the pass. For a pass in progress, this may be later than the true start.
    pub begins: Wall,
    /// End of the pass.
    pub ends: Wall,
    /// Data rate to the node.
    pub uplink_bytes_per_s: u64,
    /// Data rate from the node.
    pub downlink_bytes_per_s: u64,
    /// The remaining byte budget to the node, if the pass has one.
    pub upload_bytes_max: Option<u64>,
    /// The remaining byte budget from the node, if the pass has one.
    pub download_bytes_max: Option<u64>,
}

impl Pass {
    /// Returns the number of bytes that the pass can still carry at the time `now`: up, and down.
    pub fn volume(&self, now: Wall) -> (u64, u64) {
        let ms = u128::from(self.ends.0.saturating_sub(self.begins.max(now).0));
        let bytes = |rate: u64, budget: Option<u64>| {
            u64::try_from(ms * u128::from(rate) / 1_000).unwrap_or(u64::MAX).min(budget.unwrap_or(u64::MAX))
        };
        (
            bytes(self.uplink_bytes_per_s, self.upload_bytes_max),
            bytes(self.downlink_bytes_per_s, self.download_bytes_max),
        )
    }
}

/// The cached passes of one orbit, by start time.
#[derive(Debug)]
struct Track {
    satellite: Satellite,
    /// The time span that `windows` covers.
    span: (Wall, Wall),
    windows: Vec<(Wall, Wall, NodeId)>,
}

/// Reports about the current pass of one node over one station.
#[derive(Debug, Clone, Copy, Default)]
struct CurrentPass {
    failed_at: Option<Wall>,
    /// The time of the last report and the bytes used until then: up, and down.
    bytes_used: [(Wall, u64); 2],
}

#[derive(Debug, Default)]
pub(super) struct Forecast {
    now: Wall,
    profiles: BTreeMap<NodeId, Arc<ContactProfile>>,
    /// The ground nodes whose passes can be used, sorted.
    hosts: Vec<NodeId>,
    /// All nodes with a site, or `None` if the list must be rebuilt.
    stations: Option<(Vec<NodeId>, Vec<GroundStation>)>,
    tracks: BTreeMap<NodeId, Track>,
    current_passes: BTreeMap<(NodeId, NodeId), CurrentPass>,
    /// The remaining budget for propagating orbits.
    work_left: u64,
    /// The other computation since the last [`Forecast::observe`]. It interrupts no query, because a query that
    /// is repeated would have to repeat this computation too.
    other_work: u64,
}

impl Forecast {
    /// Returns a copy without hosts, cached passes or a limit on computation.
    pub fn unlimited_copy(&self, now: Wall) -> Self {
        Self {
            now,
            profiles: self.profiles.clone(),
            current_passes: self.current_passes.clone(),
            work_left: u64::MAX,
            ..Self::default()
        }
    }

    pub fn set_profile(&mut self, node: NodeId, profile: Option<Arc<ContactProfile>>) {
        let after = profile.clone();
        let before = match profile {
            Some(profile) => self.profiles.insert(node, profile),
            None => self.profiles.remove(&node),
        };
        let [before, after] = [&before, &after].map(|profile| profile.as_ref().map(|profile| &profile.plan));
        if before.and_then(|plan| plan.site) != after.and_then(|plan| plan.site) {
            self.stations = None;
            self.tracks.clear();
        } else if before != after {
            self.tracks.remove(&node);
        }
    }

    pub fn profile(&self, node: NodeId) -> Option<&ContactProfile> {
        self.profiles.get(&node).map(|profile| &**profile)
    }

    pub fn scheduled_nodes(&self) -> Vec<NodeId> {
        self.profiles
            .iter()
            .filter(|(_, profile)| profile.plan.is_scheduled())
            .map(|(node, _)| *node)
            .collect()
    }

    pub fn observe(&mut self, now: Wall, hosts: impl Iterator<Item = NodeId>) {
        (self.now, self.work_left, self.other_work) = (now, WORK_BUDGET, 0);
        self.set_hosts(hosts.collect());
    }

    pub fn set_hosts(&mut self, mut hosts: Vec<NodeId>) {
        hosts.sort_unstable();
        self.hosts = hosts;
    }

    pub fn hosts(&self) -> &[NodeId] {
        &self.hosts
    }

    /// Charges other computation to the budget.
    pub fn charge(&mut self, work: u64) {
        self.other_work = self.other_work.saturating_add(work);
    }

    pub fn has_budget(&self) -> bool {
        self.work_left > self.other_work
    }

    fn capacity_of(&self, node: NodeId) -> LinkCapacity {
        self.profiles.get(&node).map(|profile| profile.capacity).unwrap_or_default()
    }

    pub fn capacity_between(&self, one: NodeId, other: NodeId) -> LinkCapacity {
        self.capacity_of(one).shared_with(self.capacity_of(other))
    }

    /// Returns the highest data rates, up and down, of a pass of a node that states no rates of its own.
    pub fn fastest_host_rates(&self) -> (u64, u64) {
        let rates = self.hosts.iter().map(|host| self.capacity_of(*host));
        let start = (BYTES_PER_S_DEFAULT, BYTES_PER_S_DEFAULT);
        rates.fold(start, |(up, down), host| (up.max(host.uplink()), down.max(host.downlink())))
    }

    fn current_pass_mut(&mut self, node: NodeId, station: NodeId) -> &mut CurrentPass {
        if self.current_passes.len() >= CURRENT_PASSES_MAX
            && !self.current_passes.contains_key(&(node, station))
        {
            let reported_at = |pass: &CurrentPass| {
                pass.bytes_used.map(|(at, _)| Some(at)).into_iter().chain([pass.failed_at]).max()
            };
            let oldest =
                self.current_passes.iter().min_by_key(|(_, pass)| reported_at(pass)).map(|(pair, _)| *pair);
            self.current_passes.retain(|pair, _| Some(*pair) != oldest);
        }
        self.current_passes.entry((node, station)).or_default()
    }

    pub fn set_pass_failing(&mut self, now: Wall, node: NodeId, station: NodeId, is_failing: bool) {
        self.current_pass_mut(node, station).failed_at = is_failing.then_some(now);
    }

    pub fn failed_at(&self, node: NodeId, station: NodeId) -> Option<Wall> {
        self.current_passes.get(&(node, station))?.failed_at
    }

    pub fn set_bytes_used(&mut self, node: NodeId, station: NodeId, direction: Direction, bytes: u64) {
        let now = self.now;
        self.current_pass_mut(node, station).bytes_used[direction as usize] = (now, bytes);
    }

    /// Returns the usable passes of a node that have not ended and begin before `until`, by start time.
    pub fn passes(&mut self, node: NodeId, until: Wall) -> Result<Vec<Pass>, Unfinished> {
        self.extend_track(node, until.min(self.now + HORIZON))?;
        let Some(profile) = self.profiles.get(&node) else { return Ok(Vec::new()) };
        let is_due = |begins: Wall, ends: Wall| begins < until && ends > self.now;
        let table = profile.plan.passes.iter().flatten().filter(|pass| is_due(pass.begins, pass.ends));
        let mut passes: Vec<Pass> = table
            .filter_map(|pass| match pass.host {
                Some(station) => self.pass(node, station, pass.begins, pass.ends),
                // The same ranking chooses the hosts that dial the node.
                None => rank::placers(&node.short(), 0, self.hosts.iter().copied(), crate::fleet::HOSTS)
                    .into_iter()
                    .find_map(|station| self.pass(node, station, pass.begins, pass.ends)),
            })
            .collect();
        let windows = self.tracks.get(&node).into_iter().flat_map(|track| &track.windows);
        let windows = windows.filter(|(begins, ends, _)| is_due(*begins, *ends));
        passes.extend(windows.filter_map(|&(begins, ends, station)| self.pass(node, station, begins, ends)));
        passes.sort_by_key(|pass| pass.begins);
        Ok(passes)
    }

    /// Describes a pass. Returns `None` if its station is down or has reported that it fails.
    fn pass(&self, node: NodeId, station: NodeId, begins: Wall, ends: Wall) -> Option<Pass> {
        self.hosts.binary_search(&station).ok()?;
        let current = self.current_passes.get(&(node, station)).copied().unwrap_or_default();
        let is_during = |at: Wall| begins <= at && at < ends;
        if current.failed_at.is_some_and(is_during) {
            return None;
        }
        let capacity = self.capacity_between(node, station);
        let [upload_bytes_max, download_bytes_max] = current.bytes_used.map(|(at, used)| {
            capacity.pass_bytes_max.map(|budget| budget.saturating_sub(if is_during(at) { used } else { 0 }))
        });
        Some(Pass {
            node,
            station,
            begins,
            ends,
            uplink_bytes_per_s: capacity.uplink(),
            downlink_bytes_per_s: capacity.downlink(),
            upload_bytes_max,
            download_bytes_max,
        })
    }

    /// Propagates a node's orbit, if it has one, until the cached passes cover the time up to `until`.
    fn extend_track(&mut self, node: NodeId, until: Wall) -> Result<(), Unfinished> {
        let (now, profiles) = (self.now, &self.profiles);
        let Some(plan) = profiles.get(&node).map(|profile| &profile.plan).filter(|plan| plan.orbit.is_some())
        else {
            return Ok(());
        };
        let (hosts, stations) = self.stations.get_or_insert_with(|| {
            let station = |(host, profile): (&NodeId, &Arc<ContactProfile>)| {
                Some((*host, profile.plan.site?.station("").ok()?))
            };
            profiles.iter().filter_map(station).unzip()
        });
        if stations.is_empty() {
            return Ok(());
        }
        if self.tracks.get(&node).is_none_or(|track| now < track.span.0 || now > track.span.1) {
            let Some(satellite) = plan.chart("").ok().and_then(|chart| chart.satellite) else {
                return Ok(());
            };
            let start = Wall(now.0 - now.0 % PERIOD_MS);
            self.tracks.insert(node, Track { satellite, span: (start, start), windows: Vec::new() });
        }
        let Some(track) = self.tracks.get_mut(&node) else { return Ok(()) };
        track.windows.retain(|(_, ends, _)| *ends >= now);
        track.span.0 = track.span.0.max(Wall(now.0.saturating_sub(PERIOD_MS)));
        while track.span.1 < until && track.windows.len() < PASSES_PER_NODE_MAX {
            if self.work_left == 0 {
                return Err(Unfinished);
            }
            self.work_left = self.work_left.saturating_sub(8 + stations.len() as u64 / 4);
            track.add_period(hosts, stations);
        }
        Ok(())
    }
}

impl Track {
    fn add_period(&mut self, hosts: &[NodeId], stations: &[GroundStation]) {
        let (start, length) = (self.span.1, Duration::from_millis(PERIOD_MS));
        self.span.1 = start + length;
        let search = Search::new(start, length, PASS_LENGTH_MIN);
        let found = search.and_then(|search| search.passes(std::slice::from_ref(&self.satellite), stations));
        for pass in found.unwrap_or_default() {
            let Some(&host) = hosts.get(pass.station) else { continue };
            let continued = (pass.window.begins == start).then(|| {
                self.windows.iter_mut().find(|(_, ends, station)| (*ends, *station) == (start, host))
            });
            match continued.flatten() {
                Some((_, ends, _)) => *ends = pass.window.ends,
                None => self.windows.push((pass.window.begins, pass.window.ends, host)),
            }
        }
    }
}
