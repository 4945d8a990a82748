//! Parses contacts files, which specify when a node can be reached: an orbit or a list of passes for a node
//! on scheduled links, or a site for a ground station.

mod elements;
mod notice;
mod omm;
mod passes;
#[cfg(test)]
mod tests;
mod warnings;

pub use warnings::remarks;

use super::tree::{self, YamlNode};
use super::{ManifestError, de, field, read_and_parse_file};
use elements::TwoLineElementSet;
use orbweave_core::link_plan::{LinkPlan, Orbit, Site, WalkerSlot};
use orbweave_model::Wall;
use passes::ValidatedPass;
use serde::{Deserialize, Deserializer};
use std::path::Path;
use std::str::FromStr;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// Coarse upper limit on the altitudes and Walker constellation parameters in a contacts file.
/// `LinkPlan::chart` enforces stricter limits.
const NUMERIC_FIELD_VALUE_MAX: u32 = 1_000_000;
/// The top-level fields of a contacts file.
const TOP_LEVEL_FIELDS: [&str; 5] = ["tle", "omm", "walker", "site", "passes"];

/// Reads a contacts file, which describes when a node can be reached, and returns its contact plan. Performs
/// the same validation as a node does at startup.
pub fn read(path: &Path) -> Result<LinkPlan, ManifestError> {
    read_and_parse_file(path, parse_contacts_file)
}

fn parse_contacts_file(text: &str) -> Result<LinkPlan, ManifestError> {
    let parsed = tree::parse(text);
    if notice::is_catalogue_error_response(text, parsed.as_ref().ok()) {
        return Err(ManifestError::new(elements::format_catalogue_error_response(text)));
    }
    let tree = match parsed {
        Ok(tree) => tree,
        Err(error) if has_contacts_fields(text) => return Err(error),
        Err(_) if elements::looks_like_orbital_elements(text) || text.trim_start().starts_with('<') => {
            return plan_from_orbital_elements(text.parse());
        }
        Err(error) => return Err(error),
    };
    // The file is an unmodified download from a satellite catalogue.
    if let Some(elements) = elements::orbital_elements_from_tree(&tree) {
        return plan_from_orbital_elements(elements);
    }
    if tree.scalar_text().is_some() {
        return plan_from_orbital_elements(text.parse());
    }
    link_plan_from_tree(&tree)
}

/// Deserializes and validates the fields of a contacts file, which may be embedded in another file.
pub(super) fn link_plan_from_tree(tree: &YamlNode) -> Result<LinkPlan, ManifestError> {
    let file: ContactsFile = de::deserialize_node(tree)?;
    let orbit = match (file.tle, file.walker) {
        (Some(_), Some(_)) => return Err(ManifestError::new("both `tle` and `walker` specify an orbit")),
        (Some(lines), None) => Some(lines.into()),
        (None, walker) => walker.map(|walker| Orbit::Walker(walker.into())),
    };
    let passes = file
        .passes
        .map(|passes| passes::sort_passes_and_check_overlap(passes, tree.get("passes")))
        .transpose()?;
    let site = file.site.map(Site::from);
    let plan = LinkPlan { orbit, site, passes };
    if plan == LinkPlan::default() {
        let help = "specify an orbit (`tle` or `walker`), `passes`, or a `site`";
        return Err(ManifestError::new("specifies no contacts").help(help));
    }
    // Validate each part separately, so that an error points to the right field.
    let LinkPlan { orbit, site, .. } = plan.clone();
    validate_plan(LinkPlan { orbit, ..LinkPlan::default() }, tree, &["tle", "omm", "walker"])?;
    validate_plan(LinkPlan { site, ..LinkPlan::default() }, tree, &["site"])?;
    validate_plan(plan.clone(), tree, &["passes"])?;
    Ok(plan)
}

/// Returns whether `text` contains a top-level field name of a contacts file, even if it is otherwise
/// invalid.
fn has_contacts_fields(text: &str) -> bool {
    let is_field = |line: &str| {
        TOP_LEVEL_FIELDS.iter().any(|name| {
            line.trim_start().strip_prefix(name).is_some_and(|rest| rest.trim_start().starts_with(':'))
        })
    };
    text.lines().any(is_field)
}

fn plan_from_orbital_elements(
    elements: Result<TwoLineElementSet, String>,
) -> Result<LinkPlan, ManifestError> {
    let plan = LinkPlan { orbit: Some(elements.map_err(ManifestError::new)?.into()), ..LinkPlan::default() };
    plan.chart("this node").map_err(ManifestError::new)?;
    Ok(plan)
}

/// Validates the orbit, site and passes of `plan`. An error is attributed to the first of `fields` that
/// `tree` contains.
fn validate_plan(plan: LinkPlan, tree: &YamlNode, fields: &[&str]) -> Result<(), ManifestError> {
    let Err(reason) = plan.chart("this node") else { return Ok(()) };
    let field = fields.iter().find_map(|name| Some((name, tree.get(name)?)));
    Err(match field {
        Some((name, node)) => ManifestError::new(reason).with_field_prefix(name, node.position),
        None => ManifestError::new(reason),
    })
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct ContactsFile {
    #[serde(default, alias = "omm", deserialize_with = "elements::deserialize_tle")]
    tle: Option<TwoLineElementSet>,
    walker: Option<WalkerConstellationFields>,
    site: Option<GroundSiteFields>,
    passes: Option<Vec<ValidatedPass>>,
}

/// A satellite's position in a Walker constellation, as written in the `walker` field of a contacts file.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct WalkerConstellationFields {
    #[serde(default)]
    star: bool,
    #[serde(alias = "inclination-deg", deserialize_with = "field::deserialize_from_str")]
    inclination_deg: Microdegrees,
    #[serde(alias = "altitude-km", deserialize_with = "deserialize_bounded_number")]
    altitude_km: u32,
    #[serde(deserialize_with = "deserialize_bounded_number")]
    planes: u32,
    #[serde(alias = "satellites-per-plane", deserialize_with = "deserialize_bounded_number")]
    satellites_per_plane: u32,
    #[serde(deserialize_with = "deserialize_bounded_number")]
    phasing: u32,
    #[serde(deserialize_with = "field::deserialize_from_str")]
    epoch: Rfc3339Time,
    #[serde(deserialize_with = "deserialize_bounded_number")]
    plane: u32,
    #[serde(deserialize_with = "deserialize_bounded_number")]
    slot: u32,
}

fn deserialize_bounded_number<'de, D: Deserializer<'de>>(d: D) -> Result<u32, D::Error> {
    field::number(d, 0, NUMERIC_FIELD_VALUE_MAX)
}

impl From<WalkerConstellationFields> for WalkerSlot {
    fn from(walker: WalkerConstellationFields) -> Self {
        Self {
            star: walker.star,
            // `LinkPlan::chart` rejects an invalid inclination.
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
struct GroundSiteFields {
    #[serde(deserialize_with = "field::deserialize_from_str")]
    latitude: Microdegrees,
    #[serde(deserialize_with = "field::deserialize_from_str")]
    longitude: Microdegrees,
    /// The site's altitude above the Earth's reference ellipsoid, in metres.
    #[serde(default, alias = "altitude-m", deserialize_with = "deserialize_altitude")]
    altitude_m: i32,
    #[serde(alias = "min-elevation-deg", deserialize_with = "field::deserialize_from_str")]
    min_elevation: Microdegrees,
}

/// Deserializes an altitude, rounded to whole metres because orbits are not known more precisely.
fn deserialize_altitude<'de, D: Deserializer<'de>>(d: D) -> Result<i32, D::Error> {
    let text = String::deserialize(d)?;
    match text.parse::<f64>() {
        Ok(metres) if metres.abs() <= f64::from(NUMERIC_FIELD_VALUE_MAX) => Ok(metres.round() as i32),
        _ => Err(serde::de::Error::custom(format!(
            "{text:?} is not a valid altitude in metres: write 408 or 408.5"
        ))),
    }
}

impl From<GroundSiteFields> for Site {
    fn from(site: GroundSiteFields) -> Self {
        Self {
            latitude_microdeg: site.latitude.0,
            longitude_microdeg: site.longitude.0,
            altitude_m: site.altitude_m,
            // A negative elevation becomes `u32::MAX`, which `LinkPlan::chart` rejects.
            min_elevation_millideg: u32::try_from(site.min_elevation.0 / 1_000).unwrap_or(u32::MAX),
        }
    }
}

/// An angle that is parsed from degrees and stored in millionths of a degree.
#[derive(Debug, Clone, Copy)]
struct Microdegrees(i32);

impl FromStr for Microdegrees {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text.parse::<f64>() {
            Ok(degrees) if degrees.abs() <= 360.0 => Ok(Self((degrees * 1e6).round() as i32)),
            _ => Err(format!(
                "{text:?} is not a number of degrees from -360 to 360: write 47.37, or -8.54 for south or \
                 west"
            )),
        }
    }
}

/// A timestamp parsed from RFC 3339 format.
#[derive(Debug, Clone, Copy)]
pub(super) struct Rfc3339Time(pub(super) Wall);

impl FromStr for Rfc3339Time {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let invalid =
            || format!("{text:?} is not a valid time: use the RFC 3339 format, as in 2026-11-27T20:15:00Z");
        let time = OffsetDateTime::parse(text, &Rfc3339).map_err(|_| invalid())?;
        let ms = u64::try_from(time.unix_timestamp_nanos() / 1_000_000).map_err(|_| invalid())?;
        Ok(Self(Wall(ms)))
    }
}
