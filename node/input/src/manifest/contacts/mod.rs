//! When a node can be reached, as its operator writes it: an orbit or passes for one on
//! scheduled links, a site for one that satellites pass over.

mod elements;
mod notice;
mod omm;
mod passes;
mod remarks;
#[cfg(test)]
mod tests;

pub use remarks::remarks;

use super::tree::{self, Node};
use super::{ManifestError, de, field, read_file};
use elements::TwoLines;
use orbweave_core::link_plan::{LinkPlan, Orbit, Site, WalkerSlot};
use orbweave_model::Wall;
use passes::Pass;
use serde::{Deserialize, Deserializer};
use std::path::Path;
use std::str::FromStr;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// No number of a shell is larger, nor an altitude in kilometres; the chart has the true bounds.
const MANY: u32 = 1_000_000;
/// The outermost fields of a file.
const FIELDS: [&str; 5] = ["tle", "omm", "walker", "site", "passes"];

/// Reads a file of contacts. What it says was checked: a node can start with it.
pub fn read(path: &Path) -> Result<LinkPlan, ManifestError> {
    read_file(path, parse)
}

fn parse(text: &str) -> Result<LinkPlan, ManifestError> {
    let parsed = tree::parse(text);
    if notice::is_notice(text, parsed.as_ref().ok()) {
        return Err(ManifestError::new(elements::notice(text)));
    }
    let tree = match parsed {
        Ok(tree) => tree,
        Err(error) if has_fields(text) => return Err(error),
        Err(_) if elements::is_likely(text) || text.trim_start().starts_with('<') => {
            return plan_of(text.parse());
        }
        Err(error) => return Err(error),
    };
    // What a catalogue gave, as it is.
    if let Some(elements) = elements::of_tree(&tree) {
        return plan_of(elements);
    }
    if tree.text().is_some() {
        return plan_of(text.parse());
    }
    of_tree(&tree)
}

/// What the fields of a file say, or of a part of another file.
pub(super) fn of_tree(tree: &Node) -> Result<LinkPlan, ManifestError> {
    let file: ContactsFile = de::from_node(tree)?;
    let orbit = match (file.tle, file.walker) {
        (Some(_), Some(_)) => return Err(ManifestError::new("both `tle` and `walker` name an orbit")),
        (Some(lines), None) => Some(lines.into()),
        (None, walker) => walker.map(|walker| Orbit::Walker(walker.into())),
    };
    let passes = file.passes.map(|passes| passes::in_order(passes, tree.get("passes"))).transpose()?;
    let site = file.site.map(Site::from);
    let plan = LinkPlan { orbit, site, passes };
    if plan == LinkPlan::default() {
        let help = "name an orbit (`tle` or `walker`), `passes`, or a `site`";
        return Err(ManifestError::new("says nothing").help(help));
    }
    // Each by itself, so that the error has its place.
    let LinkPlan { orbit, site, .. } = plan.clone();
    check(LinkPlan { orbit, ..LinkPlan::default() }, tree, &["tle", "omm", "walker"])?;
    check(LinkPlan { site, ..LinkPlan::default() }, tree, &["site"])?;
    check(plan.clone(), tree, &["passes"])?;
    Ok(plan)
}

/// Whether a text has a field of this format, however wrong it is otherwise.
fn has_fields(text: &str) -> bool {
    let is_field = |line: &str| {
        FIELDS.iter().any(|name| {
            line.trim_start().strip_prefix(name).is_some_and(|rest| rest.trim_start().starts_with(':'))
        })
    };
    text.lines().any(is_field)
}

fn plan_of(elements: Result<TwoLines, String>) -> Result<LinkPlan, ManifestError> {
    let plan = LinkPlan { orbit: Some(elements.map_err(ManifestError::new)?.into()), ..LinkPlan::default() };
    plan.chart("this node").map_err(ManifestError::new)?;
    Ok(plan)
}

/// Refuses what makes no satellite, no station or no table; the fault lies with one of these fields.
fn check(plan: LinkPlan, tree: &Node, fields: &[&str]) -> Result<(), ManifestError> {
    let Err(why) = plan.chart("this node") else { return Ok(()) };
    let field = fields.iter().find_map(|name| Some((name, tree.get(name)?)));
    Err(match field {
        Some((name, node)) => ManifestError::new(why).within(name, node.place),
        None => ManifestError::new(why),
    })
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct ContactsFile {
    #[serde(default, alias = "omm", deserialize_with = "elements::field")]
    tle: Option<TwoLines>,
    walker: Option<Walker>,
    site: Option<SiteField>,
    passes: Option<Vec<Pass>>,
}

/// A place in a Walker shell.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct Walker {
    #[serde(default)]
    star: bool,
    #[serde(alias = "inclination-deg", deserialize_with = "field::parsed")]
    inclination_deg: Degrees,
    #[serde(alias = "altitude-km", deserialize_with = "many")]
    altitude_km: u32,
    #[serde(deserialize_with = "many")]
    planes: u32,
    #[serde(alias = "satellites-per-plane", deserialize_with = "many")]
    satellites_per_plane: u32,
    #[serde(deserialize_with = "many")]
    phasing: u32,
    #[serde(deserialize_with = "field::parsed")]
    epoch: Time,
    #[serde(deserialize_with = "many")]
    plane: u32,
    #[serde(deserialize_with = "many")]
    slot: u32,
}

fn many<'de, D: Deserializer<'de>>(d: D) -> Result<u32, D::Error> {
    field::number(d, 0, MANY)
}

impl From<Walker> for WalkerSlot {
    fn from(walker: Walker) -> Self {
        Self {
            star: walker.star,
            // The chart refuses what is no inclination.
            inclination_microdeg: u32::try_from(walker.inclination_deg.0).unwrap_or(u32::MAX),
            altitude_m: walker.altitude_km * 1_000,
            planes: walker.planes,
            satellites_per_plane: walker.satellites_per_plane,
            phasing: walker.phasing,
            epoch: walker.epoch.0,
            plane: walker.plane,
            slot: walker.slot,
        }
    }
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct SiteField {
    #[serde(deserialize_with = "field::parsed")]
    latitude: Degrees,
    #[serde(deserialize_with = "field::parsed")]
    longitude: Degrees,
    /// Above the ellipsoid.
    #[serde(default, alias = "altitude-m", deserialize_with = "altitude")]
    altitude_m: i32,
    #[serde(alias = "min-elevation-deg", deserialize_with = "field::parsed")]
    min_elevation: Degrees,
}

/// In whole metres: an orbit is not known better.
fn altitude<'de, D: Deserializer<'de>>(d: D) -> Result<i32, D::Error> {
    let text = String::deserialize(d)?;
    match text.parse::<f64>() {
        Ok(metres) if metres.abs() <= f64::from(MANY) => Ok(metres.round() as i32),
        _ => Err(serde::de::Error::custom(format!("{text:?} is no height in metres: write 408 or 408.5"))),
    }
}

impl From<SiteField> for Site {
    fn from(site: SiteField) -> Self {
        Self {
            latitude_microdeg: site.latitude.0,
            longitude_microdeg: site.longitude.0,
            altitude_m: site.altitude_m,
            // Below the horizon there is nothing: the chart refuses what is no elevation.
            min_elevation_millideg: u32::try_from(site.min_elevation.0 / 1_000).unwrap_or(u32::MAX),
        }
    }
}

/// Millionths of a degree, written in degrees.
#[derive(Debug, Clone, Copy)]
struct Degrees(i32);

impl FromStr for Degrees {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.parse::<f64>() {
            Ok(degrees) if degrees.abs() <= 360.0 => Ok(Self((degrees * 1e6).round() as i32)),
            _ => Err(format!(
                "{text:?} is no number of degrees from -360 to 360: write 47.37, and -8.54 for south or west"
            )),
        }
    }
}

/// A time as RFC 3339 writes it.
#[derive(Debug, Clone, Copy)]
pub(super) struct Time(pub(super) Wall);

impl FromStr for Time {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let wrong = || format!("{text:?} is no time: write it as 2026-11-27T20:15:00Z (RFC 3339)");
        let time = OffsetDateTime::parse(text, &Rfc3339).map_err(|_| wrong())?;
        let ms = u64::try_from(time.unix_timestamp_nanos() / 1_000_000).map_err(|_| wrong())?;
        Ok(Self(Wall(ms)))
    }
}
