//! Satellite links. A link is open while a satellite is above a station, or while two satellites have line of
//! sight. Its delay is the light time, plus a latency spike at each reallocation.

use crate::dice::Dice;
use crate::{BEGIN, Contacts, DelayAt, LinkModel, Route, SkyClock, Topology};
use orbweave_contact::{
    GroundStation, Moment, Satellite, Search, SearchError, Spike, Vec3, Window, allocation, delay_us,
};
use orbweave_model::{Mono, Wall};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Length of the shortest satellite pass over a ground station that the contact search is guaranteed to find.
const PASS_LENGTH_MIN: Duration = Duration::from_secs(15);
/// Signal delay in optical fibre per 10 km of straight-line distance, in microseconds. It allows for the
/// cable being longer than the straight line.
const FIBRE_DELAY_US_PER_10_KM: f64 = 50.0 * 1.4;

/// The role of a host in a satellite network.
#[derive(Debug, Clone)]
pub enum Body {
    /// A terrestrial host that is not a ground station.
    Land,
    /// A satellite.
    Satellite(Arc<Satellite>),
    /// A ground station.
    Station(Arc<GroundStation>),
}

/// A topology in which some hosts are satellites. Links between terrestrial hosts come from another topology,
/// and links between ground stations get an extra delay for their distance.
#[derive(Debug)]
pub struct SkyLinks {
    endpoint_roles: Vec<Body>,
    contacts_by_endpoint_pair: BTreeMap<(u32, u32), Arc<Contacts>>,
    no_contact_link_model: Arc<LinkModel>,
    radio_link_model: LinkModel,
    latency_spike: Option<Spike>,
    terrestrial_topology: Box<dyn Topology>,
    orbit_clock: SkyClock,
}

impl SkyLinks {
    /// Creates the topology, and computes all contacts for an emulation that starts at [`BEGIN`]. The
    /// contacts are the satellites' passes over ground stations, and the links between the satellite pairs in
    /// `grid`.
    pub fn new(
        bodies: Vec<Body>,
        grid: &[(u32, u32)],
        length: Duration,
        spike: bool,
        land: Box<dyn Topology>,
    ) -> Result<Self, SearchError> {
        Self::within(SkyClock::beginning(BEGIN), (BEGIN, length), bodies, grid, spike, land)
    }

    /// Computes all ground passes and crosslinks like [`SkyLinks::new`], but with a custom clock and for the
    /// given time span. Satellites are unreachable outside that span.
    pub fn within(
        clock: SkyClock,
        (begins, length): (Wall, Duration),
        bodies: Vec<Body>,
        grid: &[(u32, u32)],
        spike: bool,
        land: Box<dyn Topology>,
    ) -> Result<Self, SearchError> {
        let (mut satellite_hosts, mut satellites, mut station_hosts, mut stations) =
            (vec![], vec![], vec![], vec![]);
        for (i, body) in (0..).zip(&bodies) {
            match body {
                Body::Land => {}
                Body::Satellite(satellite) => {
                    satellite_hosts.push(i);
                    satellites.push((**satellite).clone());
                }
                Body::Station(station) => {
                    station_hosts.push(i);
                    stations.push((**station).clone());
                }
            }
        }
        let search = Search::new(begins, length, PASS_LENGTH_MIN)?;
        let times = |window: Window| (clock.mono(window.begins), clock.mono(window.ends));
        let mut open: BTreeMap<(u32, u32), Vec<(Mono, Mono)>> = BTreeMap::new();
        for pass in search.passes(&satellites, &stations)? {
            let pair = (satellite_hosts[pass.satellite], station_hosts[pass.station]);
            open.entry(pair).or_default().push(times(pass.window));
        }
        let satellite_index = |host: u32| satellite_hosts.binary_search(&host).ok();
        let pairs: Vec<(usize, usize)> =
            grid.iter().filter_map(|(a, b)| Some((satellite_index(*a)?, satellite_index(*b)?))).collect();
        for link in search.crosslinks(&satellites, &pairs)? {
            open.entry((satellite_hosts[link.first], satellite_hosts[link.second]))
                .or_default()
                .push(times(link.window));
        }
        let windows = open.into_iter().map(|(pair, all)| (pair, Arc::new(Contacts::new(all)))).collect();
        let closed = Arc::new(LinkModel::orbit().contacts(Contacts::default()));
        let spike = spike.then(Spike::default);
        Ok(Self {
            endpoint_roles: bodies,
            contacts_by_endpoint_pair: windows,
            no_contact_link_model: closed,
            radio_link_model: LinkModel::orbit(),
            latency_spike: spike,
            terrestrial_topology: land,
            orbit_clock: clock,
        })
    }

    /// Returns the contact windows between two hosts, if they have any.
    pub fn contacts(&self, a: u32, b: u32) -> Option<&Contacts> {
        self.find_contacts(a, b).map(|contacts| &**contacts)
    }

    fn find_contacts(&self, a: u32, b: u32) -> Option<&Arc<Contacts>> {
        self.contacts_by_endpoint_pair.get(&(a, b)).or_else(|| self.contacts_by_endpoint_pair.get(&(b, a)))
    }

    fn endpoint_role(&self, end: u32) -> &Body {
        self.endpoint_roles.get(end as usize).unwrap_or(&Body::Land)
    }
}

impl Topology for SkyLinks {
    fn route(&self, from: u32, to: u32) -> Route {
        let (a, b) = (self.endpoint_role(from), self.endpoint_role(to));
        if let (Body::Land | Body::Station(_), Body::Land | Body::Station(_)) = (a, b) {
            let mut route = self.terrestrial_topology.route(from, to);
            if let (Body::Station(a), Body::Station(b)) = (a, b) {
                let us = (b.position() - a.position()).norm() / 10.0 * FIBRE_DELAY_US_PER_10_KM;
                route.extra += Duration::from_micros(us as u64);
            }
            return route;
        }
        let pair = (from.min(to), from.max(to));
        let Some(contacts) = self.find_contacts(from, to) else {
            return Route { model: self.no_contact_link_model.clone(), extra: Duration::ZERO };
        };
        let has_station = matches!(a, Body::Station(_)) || matches!(b, Body::Station(_));
        let geometry = SatelliteLinkDelay {
            endpoints: [a.clone(), b.clone()],
            latency_spike: self.latency_spike.filter(|_| has_station),
            rng: Dice::new(u64::from(pair.0) << 32 | u64::from(pair.1)),
            orbit_clock: self.orbit_clock,
        };
        let mut model = self.radio_link_model.clone().delay_at(geometry);
        model.contacts = Some(contacts.clone());
        Route { model: Arc::new(model), extra: Duration::ZERO }
    }
}

/// The time-varying delay between two satellites, or a satellite and a ground station.
#[derive(Debug)]
struct SatelliteLinkDelay {
    endpoints: [Body; 2],
    latency_spike: Option<Spike>,
    rng: Dice,
    orbit_clock: SkyClock,
}

impl DelayAt for SatelliteLinkDelay {
    fn delay_at(&self, at: Mono) -> Duration {
        let wall = self.orbit_clock.wall(at);
        let moment = Moment::at(wall);
        let position = |body: &Body| -> Option<Vec3> {
            match body {
                Body::Land => None,
                Body::Satellite(satellite) => satellite.whereabouts(&moment),
                Body::Station(station) => Some(station.position()),
            }
        };
        let [a, b] = &self.endpoints;
        let (Some(a), Some(b)) = (position(a), position(b)) else { return Duration::ZERO };
        let spike = self.latency_spike.map_or(0, |spike| {
            let begins = allocation(wall).begins;
            // Each reallocation has a random spike strength, up to the full peak.
            let strength = (self.rng.child(begins.0).roll() % 1_001) as u16;
            spike.extra_us(Duration::from_millis(wall.0.saturating_sub(begins.0)), strength)
        });
        Duration::from_micros(delay_us((b - a).norm()) + spike)
    }
}
