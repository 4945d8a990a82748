//! The sky of the demo: real orbits that turn sixty times faster than those above us, and the passes that
//! follow from them, as tables for nodes that know nothing of it.

use super::cast::{CAST, GROUND, Member, Place};
use crate::error::DemoError;
use orbweave_contact::{Elements, GroundStation, Moment, Satellite, Search};
use orbweave_model::{NodeId, Wall};
use serde_json::{Value, json};
use std::time::Duration;

/// The sky turns so many times faster: an orbit takes a minute and a half.
pub const SPEED: u64 = 60;
/// The date in the sky when the demo begins: near that of the elements, at an hour at which the satellites come
/// one after the other.
const BEGINS: Wall = Wall(1_650_744_000_000);
/// So long at most the demo goes on, in real time.
pub const LASTS: Duration = Duration::from_secs(30 * 60);
/// Passes are known for longer.
const KNOWN: Duration = Duration::from_secs(40 * 60);
/// Stations reach satellites from here on above their horizon.
const ELEVATION_MIN_DEG: f64 = 5.0;
/// Shorter passes are of no use, in real time: four minutes in the sky.
const SHORTEST_PASS_MS: u64 = 4_000;
/// Passes in the table of a satellite. With more its record would no longer fit into a datagram, and nobody would
/// hear of them before the first contact.
const PASSES_KNOWN: usize = 8;
/// A satellite starts again within this.
const RESTART_MS: u64 = 5_000;
/// Passes that the page is told.
const PASSES_TOLD: usize = 60;
/// What a satellite sends a second, in the time of the nodes: in the sky's it is a sixtieth.
const DOWNLINK_BITS_S: u64 = 4_000_000;
/// What a bit takes to the ground, and to the station's computers.
const DELAY_MS: u64 = 8;
/// From one point of an orbit to the next, in the sky's time.
const STEP: Duration = Duration::from_secs(60);
/// Orbits are told for so much more than one turn, so that a picture of them can be a while old.
const BEYOND: Duration = Duration::from_secs(30 * 60);

/// A satellite above a station, in milliseconds of real time since the demo began.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Pass {
    /// When it begins,
    pub begins: u64,
    /// and when it ends.
    pub ends: u64,
    /// The satellite, by its place in the cast.
    pub satellite: usize,
    /// The station.
    pub station: usize,
}

/// The sky from a moment of real time on.
#[derive(Debug)]
pub struct Heavens {
    began: Wall,
    satellites: Vec<(usize, Satellite)>,
    passes: Vec<Pass>,
}

impl Heavens {
    /// Computes all orbits and passes of a demo that begins at this time.
    pub fn beginning(now: Wall) -> Result<Self, DemoError> {
        let wrong = |e: &dyn std::fmt::Display| DemoError::Built(e.to_string());
        let (mut satellites, mut stations) = (Vec::new(), Vec::new());
        for (i, Member { name, tier, place }) in CAST.iter().enumerate() {
            match place {
                Place::Orbit(line1, line2) => {
                    let elements = Elements::parse_all(&format!("{name}\n{line1}\n{line2}\n"));
                    for elements in elements.map_err(|e| wrong(&e))? {
                        satellites.push((i, Satellite::from_elements(&elements).map_err(|e| wrong(&e))?));
                    }
                }
                Place::Ground(north, east) if *tier == GROUND => {
                    let station = GroundStation::new(*name, *north, *east, 0.0, ELEVATION_MIN_DEG);
                    stations.push((i, station.map_err(|e| wrong(&e))?));
                }
                Place::Ground(..) => {}
            }
        }
        let of = |all: &[(usize, Satellite)]| all.iter().map(|(_, one)| one.clone()).collect::<Vec<_>>();
        let search =
            Search::new(BEGINS, KNOWN * SPEED as u32, Duration::from_secs(60)).map_err(|e| wrong(&e))?;
        let all: Vec<GroundStation> = stations.iter().map(|(_, one)| one.clone()).collect();
        let found = search.passes(&of(&satellites), &all).map_err(|e| wrong(&e))?;
        let real = |sky: Wall| (sky.0 - BEGINS.0) / SPEED;
        let passes = found.iter().map(|pass| Pass {
            begins: real(pass.window.begins),
            ends: real(pass.window.ends),
            satellite: satellites[pass.satellite].0,
            station: stations[pass.station].0,
        });
        // Files say when links open in whole milliseconds since a whole second.
        let began = Wall(now.0 / 1_000 * 1_000);
        Ok(Self { began, passes: one_at_a_time(passes.collect()), satellites })
    }

    /// Real time since the beginning, in milliseconds.
    pub fn since(&self, now: Wall) -> u64 {
        now.0.saturating_sub(self.began.0)
    }

    /// The date in the sky.
    pub fn date(&self, now: Wall) -> Wall {
        BEGINS + Duration::from_millis(self.since(now)) * SPEED as u32
    }

    /// The last pass of a satellite that has begun by this time of the demo.
    pub fn last_pass(&self, satellite: usize, at: u64) -> Option<&Pass> {
        self.passes.iter().rfind(|pass| pass.satellite == satellite && pass.begins <= at)
    }

    /// When a satellite is in reach from a time on: a file of contacts. Until its launch it is on the ground, in reach
    /// of everybody.
    pub fn contacts_file(&self, satellite: usize, from: u64, launch: Option<u64>, ids: &[NodeId]) -> String {
        let on_ground = launch.map(|launch| json!({ "begins": self.utc(0), "ends": self.utc(launch) }));
        let passes = self.passes_after(satellite, launch.unwrap_or(from)).map(|pass| {
            let with = ids.get(pass.station).map(ToString::to_string);
            json!({ "begins": self.utc(pass.begins), "ends": self.utc(pass.ends), "with": with })
        });
        let passes: Vec<Value> = on_ground.into_iter().chain(passes.take(PASSES_KNOWN)).collect();
        json!({ "passes": passes }).to_string()
    }

    /// Whether a satellite that was told its passes at some time needs new ones, and can be started anew for that: it is
    /// out of reach for a while, and its old table has the next contact, in which others hear of the new one.
    pub fn needs_passes(&self, satellite: usize, told_at: u64, now: u64) -> bool {
        let told: Vec<Pass> = self.passes_after(satellite, told_at).take(PASSES_KNOWN).collect();
        let left = told.iter().filter(|pass| pass.ends > now).count();
        let next = told.iter().find(|pass| pass.ends > now);
        (1..=2).contains(&left) && next.is_some_and(|pass| pass.begins > now + RESTART_MS)
    }

    /// What all links are like: a file of emulated links. Satellites that were launched are reached in their
    /// passes alone, and nodes that are cut off never.
    pub fn links_file(&self, launch: Option<u64>, cut_off: &[&str]) -> String {
        let hosts: Vec<Value> = CAST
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
                let name = CAST[*satellite].name;
                links.push(json!({ "between": [name], "class": "orbit", "contacts": [on_ground] }));
                for (station, Member { name: ground, .. }) in
                    CAST.iter().enumerate().filter(|(_, m)| m.tier == GROUND)
                {
                    let passes = self.passes_after(*satellite, launch).filter(|pass| pass.station == station);
                    let passes = passes.map(|pass| json!({ "from-ms": pass.begins, "to-ms": pass.ends }));
                    let contacts: Vec<Value> = std::iter::once(on_ground.clone()).chain(passes).collect();
                    links.push(json!({
                        "between": [name, ground], "class": "orbit", "contacts": contacts,
                        "bits-per-s": DOWNLINK_BITS_S, "delay-ms": DELAY_MS,
                    }));
                }
            }
        }
        links.extend(cut_off.iter().map(|name| json!({ "between": [name], "contacts": [] })));
        json!({ "start": self.utc(0), "default": { "class": "wan" }, "hosts": hosts, "link": links })
            .to_string()
    }

    /// Places, orbits and passes as the admin API tells of them, in the time of the nodes.
    pub fn view(&self, now: Wall, ids: &[NodeId]) -> Value {
        let id = |member: usize| ids.get(member).map(ToString::to_string);
        let sites: Vec<Value> = CAST
            .iter()
            .enumerate()
            .filter_map(|(i, member)| match member.place {
                Place::Ground(north, east) => Some(json!({
                    "node": id(i), "latitude": north, "longitude": east, "minElevation": ELEVATION_MIN_DEG,
                })),
                Place::Orbit(..) => None,
            })
            .collect();
        let date = self.date(now);
        let orbit = |(i, satellite): &(usize, Satellite)| {
            let steps = ((satellite.period() + BEYOND).as_secs() / STEP.as_secs()) as u32;
            let point = |k: u32| satellite.whereabouts(&Moment::at(date + STEP * k));
            let points: Vec<[i32; 3]> =
                (0..=steps).map_while(point).map(|p| [p.x, p.y, p.z].map(|km| km.round() as i32)).collect();
            json!({
                "node": id(*i), "periodMs": satellite.period().as_millis() as u64 / SPEED, "beginsMs": now.0,
                "stepMs": STEP.as_millis() as u64 / SPEED, "points": points,
            })
        };
        let at = self.since(now);
        let ahead = self.passes.iter().filter(|pass| pass.ends > at).take(PASSES_TOLD);
        let passes: Vec<Value> = ahead
            .map(|pass| {
                let (begins, ends) = (self.began.0 + pass.begins, self.began.0 + pass.ends);
                json!({ "node": id(pass.satellite), "station": id(pass.station), "beginsMs": begins, "endsMs": ends })
            })
            .collect();
        let orbits: Vec<Value> = self.satellites.iter().map(orbit).collect();
        json!({ "atMs": now.0, "sites": sites, "orbits": orbits, "passes": passes, "leftOut": 0 })
    }

    /// The passes of a satellite of which something is left after a time.
    fn passes_after(&self, satellite: usize, after: u64) -> impl Iterator<Item = Pass> {
        let left = self.passes.iter().filter(move |pass| pass.satellite == satellite);
        left.map(move |pass| Pass { begins: pass.begins.max(after), ..*pass }).filter(is_useful)
    }

    /// A time of the demo as files have it.
    fn utc(&self, at: u64) -> String {
        let wall = Wall(self.began.0 + at);
        format!("{}.{:03}Z", wall.to_string().replace(' ', "T"), wall.0 % 1_000)
    }
}

fn is_useful(pass: &Pass) -> bool {
    pass.ends >= pass.begins + SHORTEST_PASS_MS
}

/// A satellite has one antenna: where two stations see it, the first keeps it for as long as it does. In the order
/// of time.
fn one_at_a_time(mut passes: Vec<Pass>) -> Vec<Pass> {
    passes.sort_unstable();
    let mut free = [0; CAST.len()];
    passes.retain_mut(|pass| {
        pass.begins = pass.begins.max(free[pass.satellite]);
        let is_useful = is_useful(pass);
        if is_useful {
            free[pass.satellite] = pass.ends;
        }
        is_useful
    });
    passes.sort_unstable();
    passes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sky::cast::{SATELLITE, of_tier};

    const NOW: Wall = Wall(1_798_000_000_000);

    #[test]
    fn each_satellite_comes_again_and_again_and_talks_to_one_station_at_a_time() {
        let heavens = Heavens::beginning(NOW).unwrap();
        for satellite in of_tier(SATELLITE) {
            let passes: Vec<Pass> = heavens.passes_after(satellite, 0).collect();
            assert!(passes.windows(2).all(|pair| pair[0].ends <= pair[1].begins), "{passes:?}");
            // For as long as the script and its last alerts take.
            let shown: Vec<&Pass> = passes.iter().filter(|pass| pass.begins < 160_000).collect();
            assert!(shown.len() >= 4, "{passes:?}");
            assert!(shown.windows(2).all(|pair| pair[1].begins < pair[0].ends + 45_000), "{passes:?}");
        }
    }

    #[test]
    fn of_two_stations_that_see_a_satellite_the_first_keeps_it() {
        let pass = |begins, ends, station| Pass { begins, ends, satellite: 8, station };
        let passes = vec![pass(5_000, 20_000, 4), pass(0, 10_000, 3), pass(12_000, 21_000, 5)];
        assert_eq!(one_at_a_time(passes), [pass(0, 10_000, 3), pass(10_000, 20_000, 4)]);
    }

    #[test]
    fn nodes_can_read_the_files_and_their_links_open_when_their_passes_begin() {
        let heavens = Heavens::beginning(NOW).unwrap();
        let ids: Vec<NodeId> = (0..CAST.len() as u8).map(|i| NodeId([i; 32])).collect();
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file.yaml");
        std::fs::write(&path, heavens.contacts_file(8, 0, Some(30_500), &ids)).unwrap();
        let passes = orbweave_input::manifest::contacts::read(&path).unwrap().passes.unwrap();
        assert_eq!((passes[0].begins, passes[0].ends, passes[0].host), (NOW, Wall(NOW.0 + 30_500), None));
        std::fs::write(&path, heavens.links_file(Some(30_500), &["oregon"])).unwrap();
        let plan = orbweave_input::manifest::links::read(&path).unwrap();
        let station = passes[1].host.and_then(|host| ids.iter().position(|id| *id == host)).unwrap();
        let is_theirs =
            |line: &&orbweave_links::LinkLine| line.between == ["flock-4v-20", CAST[station].name];
        let contacts = plan.links.iter().find(is_theirs).unwrap().contacts.clone().unwrap();
        assert_eq!((contacts[0].from_ms, contacts[0].to_ms), (0, 30_500));
        assert_eq!(NOW.0 + contacts[1].from_ms, passes[1].begins.0);
    }

    #[test]
    fn new_passes_are_told_in_the_dark_before_the_old_ones_are_over() {
        let heavens = Heavens::beginning(NOW).unwrap();
        let told: Vec<Pass> = heavens.passes_after(8, 20_000).take(PASSES_KNOWN).collect();
        let due = (20_000..told[PASSES_KNOWN - 1].ends)
            .step_by(500)
            .filter(|now| heavens.needs_passes(8, 20_000, *now));
        let due: Vec<u64> = due.collect();
        let between = told[PASSES_KNOWN - 3].ends..told[PASSES_KNOWN - 1].begins;
        assert!(!due.is_empty() && due.iter().all(|now| between.contains(now)), "{due:?} {told:?}");
        assert!(due.iter().all(|now| told.iter().all(|pass| *now < pass.begins || *now >= pass.ends)));
    }

    #[test]
    fn an_orbit_of_the_view_is_a_minute_and_a_half_long() {
        let heavens = Heavens::beginning(NOW).unwrap();
        let view = heavens.view(NOW, &[NodeId([0; 32]); CAST.len()]);
        let orbit = &view["orbits"][0];
        let period = orbit["periodMs"].as_u64().unwrap();
        assert!((90_000..100_000).contains(&period), "{period}");
        let told = orbit["stepMs"].as_u64().unwrap() * (orbit["points"].as_array().unwrap().len() as u64 - 1);
        assert!(told > period + 20_000, "{told}");
    }
}
