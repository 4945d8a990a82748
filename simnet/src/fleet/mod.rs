//! Experiments with jobs on a fleet of satellites with real orbital elements: a [comparison](compare) of
//! schedulers, and a [measurement](measure_planning) of the time that planning takes.

mod comparison;
mod oracle;
mod planning;
mod trial;
mod workload;

pub use comparison::{Comparison, ComparisonOptions, Condition, Score, compare};
pub use planning::{PlanningReport, PlanningTimes, measure_planning};

use crate::cluster::Cluster;
use crate::fault::Faults;
use crate::host::HostOptions;
use crate::link::{Body, LinkModel, SkyLinks, Topology, Uniform};
use crate::schedule::{Sky, read_catalogue};
use crate::world::BEGIN;
use orbweave_contact::Moment;
use orbweave_core::contacts::LinkCapacity;
use orbweave_core::link_plan::{LinkPlan, Site};
use orbweave_model::Labels;
use std::sync::Arc;
use std::time::Duration;

/// Data rate from a station to a satellite: 2 Mbit/s.
const UPLINK_BYTES_PER_S: u64 = 250_000;
/// Data rate from a satellite to a station: 20 Mbit/s.
const DOWNLINK_BYTES_PER_S: u64 = 2_500_000;
/// Minimum elevation at which a station reaches a satellite.
const ELEVATION_MILLIDEG_MIN: u32 = 25_000;
/// Time that the stations get to form a mesh before the first job.
const WARM_UP: Duration = Duration::from_secs(60);
/// Time for which a satellite must stay in orbit to be chosen.
const ORBIT_LIFE_MIN: Duration = Duration::from_secs(4 * 24 * 3_600);

/// The ground stations and satellites of an experiment. The stations are the first hosts.
#[derive(Debug, Clone)]
pub struct Fleet {
    /// The contact plan of each host.
    plans: Vec<LinkPlan>,
    station_count: usize,
}

impl Fleet {
    /// Reads the first `count` sites from a CSV file of ground stations.
    pub fn read_stations(text: &str, count: usize) -> Result<Vec<LinkPlan>, String> {
        let sites = Sky::read_stations(text)?;
        let chosen =
            sites.get(..count).ok_or(format!("has {} stations, but {count} are needed", sites.len()))?;
        let plan = |site: &Site| {
            let site = Some(Site { min_elevation_millideg: ELEVATION_MILLIDEG_MIN, ..*site });
            let plan = LinkPlan { site, ..LinkPlan::default() };
            plan.chart("station").map(|_| plan)
        };
        chosen.iter().map(plan).collect()
    }

    /// Reads `count` satellites from a file of two-line element sets, evenly spread over its orbital planes.
    pub fn read_satellites(text: &str, count: usize) -> Result<Vec<LinkPlan>, String> {
        let is_usable = |plan: &LinkPlan| {
            let satellite = plan.chart("satellite").ok().and_then(|chart| chart.satellite);
            satellite
                .is_some_and(|satellite| satellite.whereabouts(&Moment::at(BEGIN + ORBIT_LIFE_MIN)).is_some())
        };
        let plans = read_catalogue(text)?
            .into_iter()
            .map(|orbit| LinkPlan { orbit: Some(orbit), ..LinkPlan::default() });
        let usable: Vec<LinkPlan> = plans.filter(is_usable).collect();
        if usable.len() < count {
            return Err(format!("has {} usable satellites, but {count} are needed", usable.len()));
        }
        Ok((0..count).map(|k| usable[k * usable.len() / count].clone()).collect())
    }

    /// Creates a fleet from the results of [`Fleet::read_stations`] and [`Fleet::read_satellites`].
    pub fn new(stations: Vec<LinkPlan>, satellites: Vec<LinkPlan>) -> Self {
        Self { station_count: stations.len(), plans: [stations, satellites].concat() }
    }

    fn stations(&self) -> std::ops::Range<usize> {
        0..self.station_count
    }

    fn satellites(&self) -> std::ops::Range<usize> {
        self.station_count..self.plans.len()
    }

    /// Returns the kind of payload that a satellite carries, if the fleet has `payloads` kinds.
    fn payload_of(&self, satellite: usize, payloads: usize) -> usize {
        (satellite - self.station_count) % payloads.max(1)
    }

    fn satellites_with(&self, payload: usize, payloads: usize) -> impl Iterator<Item = usize> {
        self.satellites().filter(move |satellite| self.payload_of(*satellite, payloads) == payload)
    }

    /// Computes the links for a run of the given length.
    fn links(&self, length: Duration) -> Result<SkyLinks, String> {
        let body = |plan: &LinkPlan| {
            let chart = plan.chart("host").unwrap_or_default();
            let station = chart.station.map(|station| Body::Station(Arc::new(station)));
            chart
                .satellite
                .map(|satellite| Body::Satellite(Arc::new(satellite)))
                .or(station)
                .unwrap_or(Body::Land)
        };
        let land = Box::new(Uniform::new(LinkModel::wan()));
        SkyLinks::new(self.plans.iter().map(body).collect(), &[], length, true, land)
            .map_err(|why| format!("cannot compute the fleet's passes: {why}"))
    }

    /// Creates the cluster and starts its stations. A satellite runs one task at a time, and has the labels
    /// `payload` and `host`.
    fn cluster(&self, topology: impl Topology + 'static, payloads: usize, seed: u64) -> Cluster {
        let host = |(i, plan): (usize, &LinkPlan)| {
            let mut options = HostOptions { plan: Some(plan.clone()), ..HostOptions::default() };
            options.name = Some(format!("station-{i}"));
            if self.satellites().contains(&i) {
                let labels = [format!("payload={}", self.payload_of(i, payloads)), format!("host={i}")];
                options.labels = labels.iter().filter_map(|label| label.parse().ok()).collect::<Labels>();
                options.name = Some(format!("sat-{}", i - self.station_count));
                options.capacity.cpu_milli = 1_000;
            }
            options
        };
        let hosts = self.plans.iter().enumerate().map(host).collect();
        let mut cluster = Cluster::across(topology, hosts, seed, Faults::default()).with_checkers(Vec::new());
        let capacity = LinkCapacity {
            uplink_bytes_per_s: Some(UPLINK_BYTES_PER_S),
            downlink_bytes_per_s: Some(DOWNLINK_BYTES_PER_S),
            pass_bytes_max: None,
        };
        self.satellites().for_each(|i| cluster.set_link_capacity(i, capacity));
        cluster.preload_satellite_records();
        self.stations().for_each(|i| cluster.join(i));
        cluster
    }
}

/// Returns the value below or at which `percent` of the `sorted` values lie.
fn percentile<T: Copy>(sorted: &[T], percent: usize) -> Option<T> {
    sorted.get((sorted.len() * percent).div_ceil(100).saturating_sub(1)).copied()
}
