//! Simulates real satellite orbits at 60 times their speed, and computes their passes over ground stations.
//! The nodes receive the passes as plain tables, and are unaware of the acceleration.

use super::members::{GROUND_TIER, MEMBER_COUNT, MEMBERS, Member, Place};
use crate::error::DemoError;
use orbweave_contact::{Elements, GroundStation, Moment, Satellite, Search};
use orbweave_model::{NodeId, Wall};
use serde_json::{Value, json};
use std::time::Duration;

/// Factor by which simulated time runs faster than real time. At this speed, an orbit takes a minute and a
/// half.
pub const SIMULATION_SPEEDUP: u64 = 60;
/// Simulated date at the start of the demo. It is close to the epoch of the orbital elements, at an hour when
/// the satellites pass one after another.
const SIMULATED_START_DATE: Wall = Wall(1_650_744_000_000);
/// Maximum duration of the demo, in real time.
pub const DEMO_DURATION_MAX: Duration = Duration::from_secs(30 * 60);
/// Time span, in real time, for which satellite passes are computed in advance. It exceeds the maximum
/// duration of the demo.
const PASS_PREDICTION_PERIOD: Duration = Duration::from_secs(40 * 60);
/// Minimum elevation above the horizon at which a station reaches a satellite.
const ELEVATION_MIN_DEG: f64 = 5.0;
/// Minimum duration of a usable pass, in real time: four minutes of simulated time.
const PASS_DURATION_MIN_MS: u64 = 4_000;
/// Maximum number of passes that a contact file may list.
const CONTACT_FILE_PASSES_MAX: usize = 64;
/// Maximum number of upcoming satellite passes sent to the demo's web page.
const PASSES_SHOWN_MAX: usize = 60;
/// A satellite's data rate in each direction, in bits per second of real time. The rate per simulated second
/// is a sixtieth of this.
const RADIO_BITS_PER_SECOND: u64 = 4_000_000;
/// One-way latency from a satellite to the ground station's computers.
const DOWNLINK_DELAY_MS: u64 = 8;
/// Simulated time between two points of an orbit's track.
const ORBIT_TRACK_STEP: Duration = Duration::from_secs(60);
/// Extra simulated time that a satellite's plotted track covers beyond one full orbit. It lets the web page
/// keep drawing the satellite from an older response.
const ORBIT_TRACK_EXTRA_DURATION: Duration = Duration::from_secs(30 * 60);

/// A pass of a satellite over a station. Times are milliseconds of real time since the demo started.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Pass {
    /// Start of the pass, in milliseconds of real time since the demo started.
    pub begins: u64,
    /// End of the pass, in milliseconds of real time since the demo started.
    pub ends: u64,
    /// The satellite's index in `MEMBERS`.
    pub satellite: usize,
    /// The station's index in `MEMBERS`.
    pub station: usize,
}

/// The simulated orbits and passes of one demo run.
#[derive(Debug)]
pub struct OrbitSimulation {
    started_at: Wall,
    satellites: Vec<(usize, Satellite)>,
    passes: Vec<Pass>,
}

impl OrbitSimulation {
    /// Computes all orbits and passes of a demo that starts at `now`.
    pub fn starting_at(now: Wall) -> Result<Self, DemoError> {
        let invalid = |e: &dyn std::fmt::Display| DemoError::Built(e.to_string());
        let (mut satellites, mut stations) = (Vec::new(), Vec::new());
        for (i, Member { name, tier, place }) in MEMBERS.iter().enumerate() {
            match place {
                Place::Orbit(line1, line2) => {
                    let elements = Elements::parse_all(&format!("{name}\n{line1}\n{line2}\n"));
                    for elements in elements.map_err(|e| invalid(&e))? {
                        satellites.push((i, Satellite::from_elements(&elements).map_err(|e| invalid(&e))?));
                    }
                }
                Place::Ground(north, east) if *tier == GROUND_TIER => {
                    let station = GroundStation::new(*name, *north, *east, 0.0, ELEVATION_MIN_DEG);
                    stations.push((i, station.map_err(|e| invalid(&e))?));
                }
                Place::Ground(..) => {}
            }
        }
        let without_indices =
            |all: &[(usize, Satellite)]| all.iter().map(|(_, one)| one.clone()).collect::<Vec<_>>();
        let search = Search::new(
            SIMULATED_START_DATE,
            PASS_PREDICTION_PERIOD * SIMULATION_SPEEDUP as u32,
            Duration::from_secs(60),
        )
        .map_err(|e| invalid(&e))?;
        let all: Vec<GroundStation> = stations.iter().map(|(_, one)| one.clone()).collect();
        let found = search.passes(&without_indices(&satellites), &all).map_err(|e| invalid(&e))?;
        let real = |sky: Wall| (sky.0 - SIMULATED_START_DATE.0) / SIMULATION_SPEEDUP;
        let passes = found.iter().map(|pass| Pass {
            begins: real(pass.window.begins),
            ends: real(pass.window.ends),
            satellite: satellites[pass.satellite].0,
            station: stations[pass.station].0,
        });
        // Link files specify contacts in whole milliseconds from a start time in whole seconds.
        let began = Wall(now.0 / 1_000 * 1_000);
        Ok(Self { started_at: began, passes: remove_overlapping_passes(passes.collect()), satellites })
    }

    /// Returns the real time from the start of the demo to `now`, in milliseconds.
    pub fn elapsed_ms(&self, now: Wall) -> u64 {
        now.0.saturating_sub(self.started_at.0)
    }

    /// Returns the simulated date at the real time `now`.
    pub fn simulated_date(&self, now: Wall) -> Wall {
        SIMULATED_START_DATE + Duration::from_millis(self.elapsed_ms(now)) * SIMULATION_SPEEDUP as u32
    }

    /// Returns a satellite's last pass that starts no later than `at`, in milliseconds since the demo
    /// started.
    pub fn last_pass(&self, satellite: usize, at: u64) -> Option<&Pass> {
        self.passes.iter().rfind(|pass| pass.satellite == satellite && pass.begins <= at)
    }

    /// Returns the contents of a contact file with a satellite's passes and data rates. Until `launch`, the
    /// satellite is on the ground and reachable by all nodes.
    pub fn format_contacts_file(&self, satellite: usize, launch: u64, ids: &[NodeId]) -> String {
        let on_ground = json!({ "begins": self.format_utc(0), "ends": self.format_utc(launch) });
        let passes = self.passes_after(satellite, launch).map(|pass| {
            let with = ids.get(pass.station).map(ToString::to_string);
            json!({ "begins": self.format_utc(pass.begins), "ends": self.format_utc(pass.ends), "with": with })
        });
        let passes: Vec<Value> =
            std::iter::once(on_ground).chain(passes).take(CONTACT_FILE_PASSES_MAX).collect();
        let rate = format!("{}Mbit/s", RADIO_BITS_PER_SECOND / 1_000_000);
        json!({ "passes": passes, "link": { "uplink": rate, "downlink": rate } }).to_string()
    }

    /// Returns the contents of a link emulation file. After the launch, satellites are reachable only during
    /// their passes. The nodes in `cut_off` are never reachable.
    pub fn format_links_file(&self, launch: Option<u64>, cut_off: &[&str]) -> String {
        let hosts: Vec<Value> = MEMBERS
            .iter()
            .filter_map(|member| match member.place {
                Place::Ground(north, east) => {
                    let site = json!({ "latitude": north, "longitude": east, "min-elevation-deg": ELEVATION_MIN_DEG });
                    Some(json!({ "name": member.name, "site": site }))
                }
                Place::Orbit(..) => None,
            })
            .collect();
        let mut links = Vec::new();
        if let Some(launch) = launch {
            let on_ground = json!({ "from-ms": 0, "to-ms": launch });
            for (satellite, _) in &self.satellites {
                let name = MEMBERS[*satellite].name;
                links.push(json!({ "between": [name], "class": "orbit", "contacts": [on_ground] }));
                for (station, Member { name: ground, .. }) in
                    MEMBERS.iter().enumerate().filter(|(_, m)| m.tier == GROUND_TIER)
                {
                    let passes = self.passes_after(*satellite, launch).filter(|pass| pass.station == station);
                    let passes = passes.map(|pass| json!({ "from-ms": pass.begins, "to-ms": pass.ends }));
                    let contacts: Vec<Value> = std::iter::once(on_ground.clone()).chain(passes).collect();
                    links.push(json!({
                        "between": [name, ground], "class": "orbit", "contacts": contacts,
                        "bits-per-s": RADIO_BITS_PER_SECOND, "delay-ms": DOWNLINK_DELAY_MS,
                    }));
                }
            }
        }
        links.extend(cut_off.iter().map(|name| json!({ "between": [name], "contacts": [] })));
        json!({ "start": self.format_utc(0), "default": { "class": "wan" }, "hosts": hosts, "link": links })
            .to_string()
    }

    /// Returns sites, orbits and passes in the admin API's format, with times on the nodes' clock.
    pub fn to_api_json(&self, now: Wall, ids: &[NodeId]) -> Value {
        let id = |member: usize| ids.get(member).map(ToString::to_string);
        let sites: Vec<Value> = MEMBERS
            .iter()
            .enumerate()
            .filter_map(|(i, member)| match member.place {
                Place::Ground(north, east) => Some(json!({
                    "node": id(i), "latitude": north, "longitude": east, "minElevation": ELEVATION_MIN_DEG,
                })),
                Place::Orbit(..) => None,
            })
            .collect();
        let date = self.simulated_date(now);
        let orbit = |(i, satellite): &(usize, Satellite)| {
            let steps = ((satellite.period() + ORBIT_TRACK_EXTRA_DURATION).as_secs()
                / ORBIT_TRACK_STEP.as_secs()) as u32;
            let point = |k: u32| satellite.whereabouts(&Moment::at(date + ORBIT_TRACK_STEP * k));
            let points: Vec<[i32; 3]> =
                (0..=steps).map_while(point).map(|p| [p.x, p.y, p.z].map(|km| km.round() as i32)).collect();
            json!({
                "node": id(*i), "periodMs": satellite.period().as_millis() as u64 / SIMULATION_SPEEDUP, "beginsMs": now.0,
                "stepMs": ORBIT_TRACK_STEP.as_millis() as u64 / SIMULATION_SPEEDUP, "points": points,
            })
        };
        let at = self.elapsed_ms(now);
        let ahead = self.passes.iter().filter(|pass| pass.ends > at).take(PASSES_SHOWN_MAX);
        let passes: Vec<Value> = ahead
            .map(|pass| {
                let (begins, ends) = (self.started_at.0 + pass.begins, self.started_at.0 + pass.ends);
                json!({ "node": id(pass.satellite), "station": id(pass.station), "beginsMs": begins, "endsMs": ends })
            })
            .collect();
        let orbits: Vec<Value> = self.satellites.iter().map(orbit).collect();
        json!({ "atMs": now.0, "sites": sites, "orbits": orbits, "passes": passes, "leftOut": 0 })
    }

    /// Returns a satellite's passes, clipped to start no earlier than `after`. Passes that are too short
    /// after clipping are omitted.
    fn passes_after(&self, satellite: usize, after: u64) -> impl Iterator<Item = Pass> {
        let own_passes = self.passes.iter().filter(move |pass| pass.satellite == satellite);
        own_passes
            .map(move |pass| Pass { begins: pass.begins.max(after), ..*pass })
            .filter(is_pass_long_enough)
    }

    /// Formats a time in milliseconds since the demo started as a UTC timestamp for contact and link files.
    fn format_utc(&self, at: u64) -> String {
        let wall = Wall(self.started_at.0 + at);
        format!("{}.{:03}Z", wall.to_string().replace(' ', "T"), wall.0 % 1_000)
    }
}

fn is_pass_long_enough(pass: &Pass) -> bool {
    pass.ends >= pass.begins + PASS_DURATION_MIN_MS
}

/// Removes overlaps between the passes of each satellite. A satellite has only one antenna, so it stays with
/// the first station until that pass ends. Returns the passes in chronological order.
fn remove_overlapping_passes(mut passes: Vec<Pass>) -> Vec<Pass> {
    passes.sort_unstable();
    let mut free_at = [0; MEMBER_COUNT];
    passes.retain_mut(|pass| {
        pass.begins = pass.begins.max(free_at[pass.satellite]);
        let is_useful = is_pass_long_enough(pass);
        if is_useful {
            free_at[pass.satellite] = pass.ends;
        }
        is_useful
    });
    passes.sort_unstable();
    passes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sky::members::{SATELLITE_TIER, member_indices_in_tier};

    const NOW: Wall = Wall(1_798_000_000_000);

    #[test]
    fn each_satellite_has_regular_passes_that_do_not_overlap() {
        let sky = OrbitSimulation::starting_at(NOW).unwrap();
        for satellite in member_indices_in_tier(SATELLITE_TIER) {
            let passes: Vec<Pass> = sky.passes_after(satellite, 0).collect();
            assert!(passes.windows(2).all(|pair| pair[0].ends <= pair[1].begins), "{passes:?}");
            // The duration of the script and of the wait for its last alerts.
            let shown: Vec<&Pass> = passes.iter().filter(|pass| pass.begins < 160_000).collect();
            assert!(shown.len() >= 4, "{passes:?}");
            assert!(shown.windows(2).all(|pair| pair[1].begins < pair[0].ends + 45_000), "{passes:?}");
        }
    }

    #[test]
    fn the_earlier_of_two_overlapping_passes_wins() {
        let pass = |begins, ends, station| Pass { begins, ends, satellite: 8, station };
        let passes = vec![pass(5_000, 20_000, 4), pass(0, 10_000, 3), pass(12_000, 21_000, 5)];
        assert_eq!(remove_overlapping_passes(passes), [pass(0, 10_000, 3), pass(10_000, 20_000, 4)]);
    }

    #[test]
    fn nodes_can_read_the_files_and_their_links_open_when_their_passes_begin() {
        let sky = OrbitSimulation::starting_at(NOW).unwrap();
        let ids: Vec<NodeId> = (0..MEMBERS.len() as u8).map(|i| NodeId([i; 32])).collect();
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file.yaml");
        std::fs::write(&path, sky.format_contacts_file(8, 30_500, &ids)).unwrap();
        let profile = orbweave_input::manifest::contacts::read_profile(&path).unwrap();
        let (passes, capacity) = (profile.plan.passes.unwrap(), profile.capacity);
        assert_eq!((passes[0].begins, passes[0].ends, passes[0].host), (NOW, Wall(NOW.0 + 30_500), None));
        std::fs::write(&path, sky.format_links_file(Some(30_500), &["oregon"])).unwrap();
        let plan = orbweave_input::manifest::links::read(&path).unwrap();
        let station = passes[1].host.and_then(|host| ids.iter().position(|id| *id == host)).unwrap();
        let is_theirs =
            |line: &&orbweave_links::LinkLine| line.between == ["flock-4v-20", MEMBERS[station].name];
        let link = plan.links.iter().find(is_theirs).unwrap();
        let rate = link.bits_per_s.map(|bits| bits / 8);
        assert_eq!([capacity.uplink_bytes_per_s, capacity.downlink_bytes_per_s], [rate; 2]);
        let contacts = link.contacts.clone().unwrap();
        assert_eq!((contacts[0].from_ms, contacts[0].to_ms), (0, 30_500));
        assert_eq!(NOW.0 + contacts[1].from_ms, passes[1].begins.0);
    }

    #[test]
    fn one_contact_file_covers_the_longest_demo() {
        let sky = OrbitSimulation::starting_at(NOW).unwrap();
        for satellite in member_indices_in_tier(SATELLITE_TIER) {
            let last = sky.passes_after(satellite, 0).take(CONTACT_FILE_PASSES_MAX - 1).last().unwrap();
            assert!(Duration::from_millis(last.begins) > DEMO_DURATION_MAX, "{last:?}");
        }
    }

    #[test]
    fn another_station_has_a_pass_soon_after_any_time_at_which_the_urgent_job_may_start() {
        let sky = OrbitSimulation::starting_at(NOW).unwrap();
        for (at, lost) in
            (15..150).flat_map(|s| member_indices_in_tier(GROUND_TIER).map(move |i| (s * 1_000, i)))
        {
            let is_usable = |pass: &Pass| pass.station != lost && pass.ends >= pass.begins.max(at) + 5_000;
            assert!(
                sky.passes.iter().any(|pass| is_usable(pass) && pass.begins < at + 20_000),
                "{at} {lost}"
            );
        }
    }

    #[test]
    fn an_orbit_of_the_view_is_a_minute_and_a_half_long() {
        let sky = OrbitSimulation::starting_at(NOW).unwrap();
        let view = sky.to_api_json(NOW, &[NodeId([0; 32]); MEMBER_COUNT]);
        let orbit = &view["orbits"][0];
        let period = orbit["periodMs"].as_u64().unwrap();
        assert!((90_000..100_000).contains(&period), "{period}");
        let track_ms =
            orbit["stepMs"].as_u64().unwrap() * (orbit["points"].as_array().unwrap().len() as u64 - 1);
        assert!(track_ms > period + 20_000, "{track_ms}");
    }
}
