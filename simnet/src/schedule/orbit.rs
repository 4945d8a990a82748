//! Satellites and ground stations in a scenario. Simulated satellites are always described by orbits. Contact
//! plans given as explicit tables of passes are tested only on real nodes.

use super::{Hosts, Schedule};
use crate::world::BEGIN;
use orbweave_contact::{Elements, Walker};
use orbweave_core::link_plan::{LinkPlan, Orbit, Site, WalkerSlot};
use orbweave_model::Wall;
use serde::{Deserialize, Serialize};

/// Maximum age of an element set in a catalogue, relative to the newest set.
const CATALOGUE_AGE_MS_MAX: u64 = 14 * 24 * 3_600_000;

/// The location of a group of hosts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Place {
    /// The hosts are ordinary ground hosts, at the group's site.
    #[default]
    Land,
    /// The hosts are ground stations: the k-th host is the k-th entry of the stations file. All stations of a
    /// group share one network site, unless the group sets `spread`.
    Station,
    /// The hosts are satellites: the k-th host is the k-th satellite.
    Orbit,
}

/// The satellites and ground stations of a run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct Sky {
    /// Path of a CSV file of ground stations: id, name, latitude, longitude, elevation in metres.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub stations: String,
    /// The contents of the `stations` file, filled in by [`Schedule::load`].
    #[serde(skip)]
    pub sites: Vec<Site>,
    /// Minimum elevation above the horizon at which a station can reach a satellite, in degrees.
    #[serde(default = "default_min_elevation_deg")]
    pub min_elevation_deg: u32,
    /// The Walker constellation that defines the satellites' orbits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shell: Option<Shell>,
    /// Path of a file of two-line element sets (TLE) that define the orbits, as an alternative to `shell`.
    /// Their epoch is reset to the start of the run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tle: Option<String>,
    /// The two-line elements from `tle`, filled in by [`Schedule::load`].
    #[serde(skip)]
    pub elements: Vec<(String, String)>,
    /// Whether satellites have inter-satellite links to their neighbours in the constellation.
    #[serde(default)]
    pub grid: bool,
    /// Whether to simulate a latency spike on ground-to-satellite links whenever satellites are reallocated
    /// to ground stations.
    #[serde(default = "super::default_true")]
    pub spike: bool,
}

/// A Walker constellation: satellites that are evenly spaced in orbital planes with the same altitude and
/// inclination.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct Shell {
    /// Whether the planes are spread over 180° (Walker star) rather than 360°.
    #[serde(default)]
    pub star: bool,
    /// Number of orbital planes.
    pub planes: u32,
    /// Number of satellites in each plane.
    pub satellites_per_plane: u32,
    /// Walker's phasing parameter *f*, which sets the offset between satellites in adjacent planes.
    pub phasing: u32,
    /// Inclination, in degrees.
    pub inclination_deg: u32,
    /// Altitude, in kilometres.
    pub altitude_km: u32,
}

impl Shell {
    /// Returns the constellation in which the first satellite crosses the equator at `epoch`.
    pub fn walker(&self, epoch: Wall) -> Walker {
        self.walker_slot(epoch, 0).shell("shell")
    }

    fn walker_slot(&self, epoch: Wall, k: u32) -> WalkerSlot {
        WalkerSlot {
            star: self.star,
            inclination_microdeg: self.inclination_deg.saturating_mul(1_000_000),
            altitude_m: self.altitude_km.saturating_mul(1_000),
            planes: self.planes,
            satellites_per_plane: self.satellites_per_plane,
            phasing: self.phasing,
            epoch,
            plane: k.checked_div(self.satellites_per_plane).unwrap_or(0),
            slot: k.checked_rem(self.satellites_per_plane).unwrap_or(0),
        }
    }
}

impl Sky {
    /// Returns the contact plan of the `k`-th station or satellite, if it exists.
    pub fn plan(&self, place: Place, k: u32, epoch: Wall) -> Option<LinkPlan> {
        match place {
            Place::Land => None,
            Place::Station => {
                let site = self.sites.get(k as usize)?;
                let min_elevation_millideg = self.min_elevation_deg.saturating_mul(1_000);
                let site = Some(Site { min_elevation_millideg, ..*site });
                Some(LinkPlan { site, ..LinkPlan::default() })
            }
            Place::Orbit => {
                let orbit = Some(self.satellite_orbit(k, epoch)?);
                Some(LinkPlan { orbit, ..LinkPlan::default() })
            }
        }
    }

    fn satellite_orbit(&self, k: u32, epoch: Wall) -> Option<Orbit> {
        if let Some((line1, line2)) = self.elements.get(k as usize) {
            return Some(Orbit::Elements { line1: line1.clone(), line2: line2.clone() });
        }
        let shell = self.shell?;
        let slot = shell.walker_slot(epoch, k);
        (slot.plane < shell.planes).then_some(Orbit::Walker(slot))
    }

    /// Parses a CSV file of ground stations.
    pub fn read_stations(text: &str) -> Result<Vec<Site>, String> {
        let site = |(number, line): (usize, &str)| {
            let with_context = |why: String| format!("line {}: {why}", number + 1);
            let fields: Vec<&str> = line.split(',').collect();
            let [_, _, latitude, longitude, altitude] = fields.as_slice() else {
                return Err(with_context("expected id, name, latitude, longitude, elevation".into()));
            };
            let read = |text: &str, max: f64| match text.trim().parse::<f64>() {
                Ok(value) if value.abs() <= max => Ok(value),
                _ => Err(with_context(format!("{text:?} is not a number from -{max} to {max}"))),
            };
            Ok(Site {
                latitude_microdeg: (read(latitude, 90.0)? * 1e6) as i32,
                longitude_microdeg: (read(longitude, 180.0)? * 1e6) as i32,
                altitude_m: read(altitude, 8_000.0)? as i32,
                min_elevation_millideg: 0,
            })
        };
        text.lines().enumerate().filter(|(_, line)| !line.trim().is_empty()).map(site).collect()
    }
}

fn default_min_elevation_deg() -> u32 {
    25
}

impl Schedule {
    /// Loads the station and orbit files named in `[sky]`, and checks that every host has a valid site,
    /// station or orbit. `read` returns a file's contents. The round-trip matrix must already be loaded.
    pub fn load(mut self, read: impl Fn(&str) -> Result<String, String>) -> Result<Self, String> {
        if let Some(matrix) = &self.links.matrix {
            let sites = (self.links.round_trip_us.len() as u64).isqrt();
            let last = |group: &Hosts| u64::from(group.site) + u64::from(group.spread.saturating_sub(1));
            if let Some(group) = self.hosts.iter().find(|group| last(group) >= sites) {
                let (name, last) = (&group.name, last(group));
                return Err(format!(
                    "hosts {name:?}: site {last} is out of range, since {matrix} has {sites} sites"
                ));
            }
        }
        let Some(sky) = &mut self.sky else { return Ok(self) };
        if !sky.stations.is_empty() {
            let with_file_name = |why| format!("{}, {why}", sky.stations);
            sky.sites = Sky::read_stations(&read(&sky.stations)?).map_err(with_file_name)?;
        }
        if let Some(file) = &sky.tle {
            sky.elements = read_elements(&read(file)?).map_err(|why| format!("{file}, {why}"))?;
        }
        for group in self.hosts.iter().filter(|group| group.place != Place::Land) {
            let last = group.number + group.count.unwrap_or(1).max(1) - 1;
            for number in group.number..=last {
                let plan = sky.plan(group.place, number, BEGIN);
                let with_context =
                    |why: String| format!("hosts {:?}: {:?} number {number}: {why}", group.name, group.place);
                plan.ok_or_else(|| with_context("[sky] defines no such station or satellite".into()))?
                    .chart(&group.name)
                    .map_err(with_context)?;
            }
        }
        Ok(self)
    }
}

/// Parses two-line elements and resets their epoch to the start of the run.
fn read_elements(text: &str) -> Result<Vec<(String, String)>, String> {
    let sets = read_element_sets(text)?.into_iter();
    Ok(sets.map(|(_, line1, line2)| (tle_line_with_epoch(line1, 0), line2.to_owned())).collect())
}

/// Parses a catalogue, and returns its orbits in order of their ascending nodes. All epochs move by the same
/// amount, so that the newest is the start of the run and the satellites keep their relative positions. Sets
/// that are more than [`CATALOGUE_AGE_MS_MAX`] older are omitted.
pub(crate) fn read_catalogue(text: &str) -> Result<Vec<Orbit>, String> {
    let mut sets = read_element_sets(text)?;
    sets.sort_by(|(a, ..), (b, ..)| a.node_deg.total_cmp(&b.node_deg));
    let newest = sets.iter().map(|(elements, ..)| elements.epoch().0).max().unwrap_or(0);
    let orbit = |(elements, line1, line2): (Elements, &str, &str)| {
        let age_ms = Some(newest - elements.epoch().0).filter(|age_ms| *age_ms <= CATALOGUE_AGE_MS_MAX)?;
        Some(Orbit::Elements { line1: tle_line_with_epoch(line1, age_ms), line2: line2.to_owned() })
    };
    Ok(sets.into_iter().filter_map(orbit).collect())
}

/// Parses two-line elements, and returns each set with its lines.
fn read_element_sets(text: &str) -> Result<Vec<(Elements, &str, &str)>, String> {
    let lines: Vec<&str> = text.lines().map(str::trim_end).filter(|line| !line.is_empty()).collect();
    let sets = Elements::parse_all(text).map_err(|e| e.to_string())?;
    let first = lines.iter().filter(|line| line.starts_with("1 "));
    let second = lines.iter().filter(|line| line.starts_with("2 "));
    let pairs: Vec<(&str, &str)> = first.copied().zip(second.copied()).collect();
    if pairs.len() == sets.len() {
        Ok(sets.into_iter().zip(pairs).map(|(elements, (line1, line2))| (elements, line1, line2)).collect())
    } else {
        Err("a satellite name starts with \"1 \" or \"2 \", like an element line".into())
    }
}

/// Returns line 1 of a two-line element set, with its epoch set to `age_ms` before the start of the run (year
/// 2027, day 15.33333333).
fn tle_line_with_epoch(line: &str, age_ms: u64) -> String {
    let (head, tail) = (line.get(..18).unwrap_or_default(), line.get(32..68).unwrap_or_default());
    // The epoch counts in units of 10⁻⁸ days, or 864 µs.
    let day = 1_533_333_333 - age_ms * 1_000 / 864;
    let line = format!("{head}27{:03}.{:08}{tail}", day / 100_000_000, day % 100_000_000);
    let digit = |c: char| c.to_digit(10).unwrap_or(u32::from(c == '-'));
    let sum: u32 = line.chars().map(digit).sum();
    format!("{line}{}", sum % 10)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::world::BEGIN;

    const SET: &str = "\
ISS (ZARYA)
1 25544U 98067A   24350.52040184  .00017030  00000+0  30074-3 0  9993
2 25544  51.6388 155.7012 0006987 324.1440 178.4520 15.50194158486665
";

    #[test]
    fn element_epoch_is_reset_to_the_start_of_the_run() {
        let text: String = SET.lines().map(|line| format!("{}\n", with_checksum(line))).collect();
        let sets = read_elements(&text).expect("one set");
        let (line1, line2) = &sets[0];
        let fresh =
            Elements::parse_all(&format!("{line1}\n{line2}\n")).expect("the set is valid with the new epoch");
        assert!(fresh[0].epoch().0.abs_diff(BEGIN.0) < 1_000, "{:?}", fresh[0].epoch());
    }

    /// Returns the line with a recomputed checksum.
    fn with_checksum(line: &str) -> String {
        match line.get(..68).filter(|_| line.starts_with(['1', '2'])) {
            Some(body) => {
                let digit = |c: char| c.to_digit(10).unwrap_or(u32::from(c == '-'));
                format!("{body}{}", body.chars().map(digit).sum::<u32>() % 10)
            }
            None => line.to_owned(),
        }
    }

    #[test]
    fn invalid_station_coordinates_report_the_line() {
        let two = Sky::read_stations("0,Tokyo,35.6895,139.69171,0\n1,Delhi,28.66667,77.21667,10\n");
        assert_eq!(two.expect("two stations")[1].longitude_microdeg, 77_216_670);
        let with_context = Sky::read_stations("0,Tokyo,35.6,139.6,0\n1,Nowhere,98.6,77.2,0\n")
            .expect_err("the latitude is invalid");
        assert!(with_context.contains("line 2") && with_context.contains("98.6"), "{with_context}");
    }
}
