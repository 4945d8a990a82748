//! Map data: the positions of nodes, and the passes of nodes on scheduled links. It is derived only from node
//! records and the time, and is used only for display.

use crate::link_plan::{Chart, LinkPlan, PlannedPass};
use crate::node::Node;
use orbweave_contact::{GroundStation, Moment, Satellite, Search, Vec3, Window};
use orbweave_model::{NodeId, Wall};
use std::collections::BTreeMap;
use std::time::Duration;

/// Maximum number of satellite orbits that are computed for the map.
pub const ORBITS_MAX: usize = 256;
/// Maximum number of ground stations that are included in the map.
pub const SITES_MAX: usize = 1_024;
/// Maximum number of satellite passes that are included in the map. The earliest passes are kept.
pub const PASSES_MAX: usize = 1_024;
/// Number of steps in which a satellite's orbit is sampled for the map.
pub const POINTS: u32 = 96;
/// How far into the future satellite passes are predicted.
pub const AHEAD: Duration = Duration::from_secs(6 * 3_600);
/// How far into the past the search for passes starts. A pass that started earlier is reported as starting at
/// that time.
const PASS_LOOKBACK: Duration = Duration::from_secs(20 * 60);
/// Extra time for which a satellite's track is sampled beyond one orbital period, so that a display can keep
/// using the track for a while.
const ORBIT_TRACK_EXTENSION: Duration = Duration::from_secs(15 * 60);
/// Duration of the shortest satellite pass that the pass search is guaranteed to find.
const DETECTABLE_PASS_DURATION_MIN: Duration = Duration::from_secs(60);

/// The ground stations, orbits and passes of a mesh at one point in time.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Sky {
    /// The ground stations.
    pub sites: Vec<Site>,
    /// The orbits of the satellites.
    pub orbits: Vec<Orbit>,
    /// The periods in which a satellite is reachable, sorted by start time, so that passes in progress come
    /// first.
    pub passes: Vec<Pass>,
    /// Number of ground stations and satellites that were omitted because the limit on their number was
    /// reached.
    pub left_out: usize,
}

/// The location of a ground station.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Site {
    /// Node ID of the ground station.
    pub node: NodeId,
    /// Latitude in degrees; north is positive.
    pub latitude_deg: f64,
    /// Longitude in degrees; east is positive.
    pub longitude_deg: f64,
    /// Minimum elevation above the horizon at which a satellite is reachable, in degrees.
    pub min_elevation_deg: f64,
}

/// A satellite's positions, sampled over slightly more than one orbital period.
#[derive(Debug, Clone, PartialEq)]
pub struct Orbit {
    /// Node ID of the satellite.
    pub node: NodeId,
    /// The orbital period.
    pub period: Duration,
    /// Time of the first sampled position.
    pub begins: Wall,
    /// Time between two consecutive sampled positions.
    pub step: Duration,
    /// The satellite's sampled positions, in Earth-fixed coordinates.
    pub points: Vec<Vec3>,
}

/// A period in which a node on scheduled links is reachable.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Pass {
    /// Start of the pass.
    pub begins: Wall,
    /// End of the pass.
    pub ends: Wall,
    /// The node, such as a satellite, that is reachable during the pass.
    pub node: NodeId,
    /// The ground station that can reach the node, or `None` for any node.
    pub station: Option<NodeId>,
    /// Elevation above the station's horizon at the midpoint of the pass, in degrees, if the pass was
    /// computed from an orbit.
    pub elevation_deg: Option<f64>,
}

impl Sky {
    /// Computes the ground stations, orbits and passes at `now` from the nodes' contact plans.
    pub fn at(now: Wall, plans: &BTreeMap<NodeId, LinkPlan>) -> Self {
        let mut sky = Self::default();
        let (mut satellites, mut stations) = (Vec::new(), Vec::new());
        for (&node, plan) in plans {
            let Ok(Chart { satellite, station, passes }) = plan.chart(&node.short()) else { continue };
            if let Some(site) = plan.site
                && let Some(station) = station
            {
                if sky.sites.len() == SITES_MAX {
                    sky.left_out += 1;
                    continue;
                }
                sky.sites.push(Site {
                    node,
                    latitude_deg: f64::from(site.latitude_microdeg) / 1e6,
                    longitude_deg: f64::from(site.longitude_microdeg) / 1e6,
                    min_elevation_deg: f64::from(site.min_elevation_millideg) / 1e3,
                });
                stations.push((node, station));
            }
            if let Some(satellite) = satellite {
                if satellites.len() == ORBITS_MAX {
                    sky.left_out += 1;
                    continue;
                }
                sky.orbits.extend(Orbit::sample(node, &satellite, now));
                satellites.push((node, satellite));
            }
            let from_planned = |pass: PlannedPass| Pass {
                begins: pass.begins,
                ends: pass.ends,
                node,
                station: pass.host,
                elevation_deg: None,
            };
            sky.passes.extend(passes.into_iter().filter(|pass| pass.ends > now).map(from_planned));
        }
        sky.passes.extend(predict_passes(now, satellites, stations));
        sky.passes.sort_by_key(|pass| (pass.begins, pass.node, pass.station));
        sky.passes.truncate(PASSES_MAX);
        sky
    }
}

impl Orbit {
    /// Samples a satellite's orbit from the time `begins`. Returns `None` if its orbital elements cannot be
    /// propagated that far.
    fn sample(node: NodeId, satellite: &Satellite, begins: Wall) -> Option<Self> {
        let period = satellite.period();
        let step = (period + ORBIT_TRACK_EXTENSION) / POINTS;
        let at = |i: u32| satellite.whereabouts(&Moment::at(begins + step * i));
        let points = (0..=POINTS).map(at).collect::<Option<Vec<Vec3>>>()?;
        Some(Self { node, period, begins, step, points })
    }
}

/// Returns the current and upcoming passes of `satellites` over `stations`.
fn predict_passes(
    now: Wall,
    satellites: Vec<(NodeId, Satellite)>,
    stations: Vec<(NodeId, GroundStation)>,
) -> Vec<Pass> {
    if satellites.is_empty() || stations.is_empty() {
        return Vec::new();
    }
    let (nodes, satellites): (Vec<NodeId>, Vec<Satellite>) = satellites.into_iter().unzip();
    let (hosts, stations): (Vec<NodeId>, Vec<GroundStation>) = stations.into_iter().unzip();
    let search = Search::new(now - PASS_LOOKBACK, PASS_LOOKBACK + AHEAD, DETECTABLE_PASS_DURATION_MIN);
    let found = search.and_then(|search| search.passes(&satellites, &stations)).unwrap_or_default();
    let pass = |pass: orbweave_contact::Pass| {
        let Window { begins, ends, .. } = pass.window;
        let (satellite, station) = (satellites.get(pass.satellite)?, stations.get(pass.station)?);
        let halfway = Moment::at(Wall(begins.0.midpoint(ends.0)));
        Some(Pass {
            begins,
            ends,
            node: *nodes.get(pass.satellite)?,
            station: hosts.get(pass.station).copied(),
            elevation_deg: satellite.whereabouts(&halfway).map(|p| station.look(p).elevation_deg),
        })
    };
    found.into_iter().filter(|pass| pass.window.ends > now).filter_map(pass).collect()
}

impl Node {
    /// Returns the contact plans that nodes have published in their records.
    pub fn link_plans(&self) -> BTreeMap<NodeId, LinkPlan> {
        self.nodes.iter().filter_map(|(&node, info)| Some((node, info.plan.clone()?))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::link_plan::{Orbit, Site, WalkerSlot};

    const NOW: Wall = Wall(1_800_000_000_000);
    const SATELLITE: NodeId = NodeId([1; 32]);
    const STATION: NodeId = NodeId([2; 32]);

    fn plans() -> BTreeMap<NodeId, LinkPlan> {
        let slot = WalkerSlot {
            star: false,
            inclination_microdeg: 53_000_000,
            altitude_m: 550_000,
            planes: 12,
            satellites_per_plane: 1,
            phasing: 0,
            epoch: NOW,
            // The Earth's rotation moves the station under this plane, which gives four passes within six
            // hours.
            plane: 6,
            slot: 0,
        };
        let site = Site {
            latitude_microdeg: 47_370_000,
            longitude_microdeg: 8_540_000,
            altitude_m: 400,
            min_elevation_millideg: 10_000,
        };
        let orbit = LinkPlan { orbit: Some(Orbit::Walker(slot)), ..LinkPlan::default() };
        BTreeMap::from([(SATELLITE, orbit), (STATION, LinkPlan { site: Some(site), ..LinkPlan::default() })])
    }

    #[test]
    fn passes_are_those_in_which_the_station_sees_the_satellite() {
        let plans = plans();
        let sky = Sky::at(NOW, &plans);
        let satellite = plans[&SATELLITE].chart("").unwrap().satellite.unwrap();
        let station = plans[&STATION].chart("").unwrap().station.unwrap();
        let sees = |at| station.range_if_seen(satellite.whereabouts(&Moment::at(at)).unwrap()).is_some();
        assert_eq!(sky.passes.len(), 4, "{:?}", sky.passes);
        for pass in &sky.passes {
            assert_eq!((pass.node, pass.station), (SATELLITE, Some(STATION)));
            assert!(sees(pass.begins) && sees(pass.ends));
            assert!(!sees(pass.begins - Duration::from_secs(1)) && !sees(pass.ends + Duration::from_secs(1)));
            assert!(pass.elevation_deg.unwrap() > 10.0);
        }
        // A query in the middle of a pass still reports the pass's start time.
        let first = sky.passes[0];
        let halfway = Wall(first.begins.0.midpoint(first.ends.0));
        assert!(Sky::at(halfway, &plans).passes[0].begins.0.abs_diff(first.begins.0) <= 1_000);
    }

    #[test]
    fn an_orbit_is_sampled_for_more_than_one_period() {
        let sky = Sky::at(NOW, &plans());
        let orbit = &sky.orbits[0];
        let reaches = orbit.begins + orbit.step * POINTS;
        assert!(reaches > NOW + orbit.period + ORBIT_TRACK_EXTENSION - Duration::from_secs(1));
        assert!(orbit.points.iter().all(|p| (p.norm() - 6_928.0).abs() < 1.0));
    }

    #[test]
    fn planned_passes_are_reported_until_they_end() {
        let pass = |begins: u64, ends: u64| PlannedPass {
            begins: Wall(NOW.0 + begins),
            ends: Wall(NOW.0 + ends),
            host: None,
        };
        let plan = LinkPlan { passes: Some(vec![pass(0, 10), pass(20, 30)]), ..LinkPlan::default() };
        let reported = |now: u64| {
            let sky = Sky::at(Wall(NOW.0 + now), &BTreeMap::from([(SATELLITE, plan.clone())]));
            sky.passes.iter().map(|pass| pass.begins.0 - NOW.0).collect::<Vec<_>>()
        };
        assert_eq!((reported(9), reported(10), reported(30)), (vec![0, 20], vec![20], vec![]));
    }

    #[test]
    fn nodes_beyond_the_limits_are_omitted_and_counted() {
        let many = |plan: &LinkPlan, n: usize| {
            let id =
                |i: usize| NodeId(std::array::from_fn(|k| if k == 0 { i as u8 } else { (i >> 8) as u8 }));
            Sky::at(NOW, &(0..n).map(|i| (id(i), plan.clone())).collect())
        };
        let sky = many(&plans()[&STATION], SITES_MAX + 5);
        assert_eq!((sky.sites.len(), sky.left_out), (SITES_MAX, 5));
        let sky = many(&plans()[&SATELLITE], ORBITS_MAX + 3);
        assert_eq!((sky.orbits.len(), sky.left_out), (ORBITS_MAX, 3));
    }
}
