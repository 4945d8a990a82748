//! Link plans: the configuration of all emulated links in a test, from one file shared by all nodes.

use crate::{Body, LinkLine, LinkModel, Route, SkyClock, SkyLinks, Topology, Uniform, WeatherLine, mono_of};
use orbweave_model::{Mono, NodeId, Wall};
use std::sync::Arc;
use std::time::Duration;

/// Length of the period for which satellite contacts are computed in advance. It is measured in real time,
/// not on the accelerated orbit clock.
const CONTACT_PLANNING_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum factor by which a link plan can accelerate the clock used for orbit calculations.
pub const SPEED_MAX: u32 = 1_000;
/// Minimum number of hex digits in an ID prefix that identifies a node.
const NODE_ID_PREFIX_DIGITS_MIN: usize = 4;

/// A node's ID and name, by which a plan can refer to it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    /// The node's ID (its public key).
    pub id: NodeId,
    /// The node's name in the mesh, or an empty string if it is unknown.
    pub name: String,
}

impl Member {
    /// Returns whether `word` is this node's name or a prefix of its ID.
    pub fn is_called(&self, word: &str) -> bool {
        let is_id = || self.id.to_string().starts_with(&word.to_lowercase());
        !word.is_empty() && (word == self.name || (word.len() >= NODE_ID_PREFIX_DIGITS_MIN && is_id()))
    }
}

/// The configuration of all emulated links in a test. Nodes with the same plan agree on every link. The
/// links' clock measures wall time since the Unix epoch.
#[derive(Debug, Clone)]
pub struct Plan {
    /// Seed for random packet loss and delay.
    pub seed: u64,
    /// Wall time from which the plan's relative times are measured. From this time on, the clock used for
    /// orbit calculations runs `speed` times as fast as real time.
    pub start: Wall,
    /// Factor by which the clock used for orbit calculations is accelerated after `start`.
    pub speed: u32,
    /// Additional impairments for all links.
    pub weather: WeatherLine,
    /// Configuration of all links that no entry in `links` matches.
    pub default: LinkLine,
    /// Overrides for specific links. If several entries match a link, the last one applies.
    pub links: Vec<LinkLine>,
    /// The nodes that are satellites or ground stations, by name.
    pub places: Vec<(String, Body)>,
}

impl Default for Plan {
    fn default() -> Self {
        Self {
            seed: 0,
            start: Wall(0),
            speed: 1,
            weather: WeatherLine::default(),
            default: LinkLine::default(),
            links: Vec::new(),
            places: Vec::new(),
        }
    }
}

impl Plan {
    /// Returns the route from `from` to `to`, or to an unknown peer if `to` is `None`. A satellite's route is
    /// valid until [`Plan::holds_until`].
    pub fn route(&self, from: &Member, to: Option<&Member>, at: Mono) -> Route {
        let matches_ends = |word: &str| (from.is_called(word), to.is_some_and(|to| to.is_called(word)));
        let line = self.links.iter().rfind(|line| line.applies_to(matches_ends));
        let route = match (
            self.find_satellite_or_station_index(from),
            to.map(|to| self.find_satellite_or_station_index(to)),
        ) {
            (None, Some(None)) | (_, None) => {
                Route { model: Arc::new(self.default_model()), extra: Duration::ZERO }
            }
            (a, Some(b)) => self.satellite_network_route(a, b, at),
        };
        match line {
            Some(line) => Route { model: Arc::new(line.model(&route.model, mono_of(self.start))), ..route },
            None => route,
        }
    }

    /// Returns the model for links without an override.
    fn default_model(&self) -> LinkModel {
        self.default.model(&LinkModel::lan(), mono_of(self.start))
    }

    /// Returns the expiry time of the routes that [`Plan::route`] computes at time `at`. Routes expire
    /// because satellite contacts are computed for a limited interval. Returns `None` if the plan has no
    /// satellites.
    pub fn holds_until(&self, at: Mono) -> Option<Mono> {
        self.places
            .iter()
            .any(|(_, body)| matches!(body, Body::Satellite(_)))
            .then(|| self.planning_interval_start(at).0 + CONTACT_PLANNING_INTERVAL)
    }

    /// Iterates over all node names that the plan refers to.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        let link_names = self.links.iter().flat_map(|line| [&line.between, &line.from, &line.to]).flatten();
        link_names.chain(self.places.iter().map(|(name, _)| name)).map(String::as_str)
    }

    fn find_satellite_or_station_index(&self, member: &Member) -> Option<usize> {
        self.places.iter().position(|(name, _)| member.is_called(name))
    }

    /// Returns the start of the contact planning interval that contains `at`, both on the emulator's
    /// monotonic clock and on the orbit clock. All nodes use the same intervals, so they find the same
    /// satellite passes.
    fn planning_interval_start(&self, at: Mono) -> (Mono, Wall) {
        let start = mono_of(self.start);
        let interval_ns = CONTACT_PLANNING_INTERVAL.as_nanos() as u64;
        let begins =
            start + Duration::from_nanos(at.since(start).as_nanos() as u64 / interval_ns * interval_ns);
        (begins, self.orbit_clock().wall(begins))
    }

    fn orbit_clock(&self) -> SkyClock {
        SkyClock::scaled(self.start, self.speed.min(SPEED_MAX))
    }

    /// Returns the route for a link on which at least one end is a satellite or a ground station.
    fn satellite_network_route(&self, a: Option<usize>, b: Option<usize>, at: Mono) -> Route {
        // A node without an entry in `places` gets an index past the end, which counts as land.
        let (a, b) = (a.unwrap_or(self.places.len()), b.unwrap_or(self.places.len()));
        let keep_if_endpoint = |(i, (_, body)): (usize, &(String, Body))| {
            if i == a || i == b { body.clone() } else { Body::Land }
        };
        let bodies: Vec<Body> = self.places.iter().enumerate().map(keep_if_endpoint).collect();
        let (clock, (_, begins)) = (self.orbit_clock(), self.planning_interval_start(at));
        let length = clock.stretched(CONTACT_PLANNING_INTERVAL) * 2;
        let pair = (a as u32, b as u32);
        let land = || Box::new(Uniform::new(self.default_model()));
        let grid: &[(u32, u32)] = if self.have_crosslink(a, b) { &[pair] } else { &[] };
        match SkyLinks::within(clock, (begins, length), bodies, grid, false, land()) {
            Ok(links) => links.route(pair.0, pair.1),
            // `SPEED_MAX` keeps every search within its limits.
            Err(_) => Route { model: Arc::new(self.default_model()), extra: Duration::ZERO },
        }
    }

    /// Returns whether two satellites have a crosslink, which is the case if one entry in `links` names both.
    fn have_crosslink(&self, a: usize, b: usize) -> bool {
        let (Some((a, _)), Some((b, _))) = (self.places.get(a), self.places.get(b)) else { return false };
        self.links.iter().any(|line| {
            let between = line.between.contains(a) && line.between.contains(b);
            let one_way = |from, to| line.from.contains(from) && line.to.contains(to);
            between || one_way(a, b) || one_way(b, a)
        })
    }
}
