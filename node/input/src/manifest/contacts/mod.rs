//! Parses contacts files, which specify when a node can be reached: an orbit or a list of passes for a node
//! on scheduled links, or a site for a ground station. They also give the capacity of its contacts.

mod capacity;
mod catalogue;
mod elements;
mod notice;
mod omm;
mod passes;
#[cfg(test)]
mod tests;
mod warnings;

pub use warnings::remarks;

use super::tree::{self, YamlNode};
use super::{ManifestError, de, field, parent_dir, read_and_parse_file};
use capacity::LinkFields;
use elements::TwoLineElementSet;
use orbweave_core::contacts::{ContactProfile, LinkCapacity};
use orbweave_core::link_plan::{LinkPlan, Orbit, Site, WalkerSlot};
use orbweave_model::Wall;
use passes::ValidatedPass;
use serde::{Deserialize, Deserializer};
use std::path::{Path, PathBuf};
use std::str::FromStr;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// Coarse upper limit on the altitudes and Walker constellation parameters in a contacts file.
/// `LinkPlan::chart` enforces stricter limits.
const NUMERIC_FIELD_VALUE_MAX: u32 = 1_000_000;
/// The top-level fields of a contacts file.
const TOP_LEVEL_FIELDS: [&str; 8] =
    ["tle", "omm", "walker", "catalogue", "satellite", "site", "passes", "link"];

/// Reads a contacts file, which describes when a node can be reached, and returns its contact plan. Performs
/// the same validation as a node does at startup.
pub fn read(path: &Path) -> Result<LinkPlan, ManifestError> {
    read_profile(path).map(|profile| profile.plan)
}

/// Like [`read`], but also returns the capacity of the node's contacts.
#[doc(hidden)]
pub fn read_profile(path: &Path) -> Result<ContactProfile, ManifestError> {
    read_and_parse_file(path, |text| parse_profile(text, &parent_dir(path)))
}

/// Returns the path of the catalogue that a contacts file refers to, even if the catalogue is missing or the
/// other fields are invalid.
#[doc(hidden)]
pub fn catalogue_path(path: &Path) -> Option<PathBuf> {
    let tree = read_and_parse_file(path, tree::parse).ok()?;
    Some(parent_dir(path).join(tree.get("catalogue")?.scalar_text()?))
}

/// Parses a contacts file whose paths are relative to `dir`.
fn parse_profile(text: &str, dir: &Path) -> Result<ContactProfile, ManifestError> {
    let parsed = tree::parse(text);
    if notice::is_catalogue_error_response(text, parsed.as_ref().ok()) {
        return Err(ManifestError::new(elements::format_catalogue_error_response(text)));
    }
    let tree = match parsed {
        Ok(tree) => tree,
        Err(error) if has_contacts_fields(text) => return Err(error),
        // Only the beginning of such a file has been read.
        Err(_) if text.len() > tree::MANIFEST_BYTES_MAX && elements::looks_like_orbital_elements(text) => {
            let message = "found elements of many satellites, but a node is one satellite";
            return Err(ManifestError::new(format!("{message}: {}", elements::CATALOGUE_ADVICE)));
        }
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
    profile_from_tree(&tree, dir)
}

/// Deserializes and validates an orbit, a site or passes that are embedded in another file.
pub(super) fn link_plan_from_tree(tree: &YamlNode) -> Result<LinkPlan, ManifestError> {
    let unsupported =
        ["catalogue", "satellite", "link"].into_iter().find_map(|name| Some((name, tree.get(name)?)));
    if let Some((name, node)) = unsupported {
        let error = ManifestError::new("this field is only allowed in a contacts file");
        return Err(error
            .help("write `tle`, `omm`, `walker` or `site` here")
            .with_field_prefix(name, node.position));
    }
    profile_from_tree(tree, Path::new("")).map(|profile| profile.plan)
}

fn profile_from_tree(tree: &YamlNode, dir: &Path) -> Result<ContactProfile, ManifestError> {
    let file: ContactsFile = de::deserialize_node(tree)?;
    let orbit = orbit_of(&file, tree, dir)?;
    let passes = file
        .passes
        .map(|passes| passes::sort_passes_and_check_overlap(passes, tree.get("passes")))
        .transpose()?;
    let site = file.site.map(Site::from);
    let plan = LinkPlan { orbit, site, passes };
    let capacity = file.link.map(LinkCapacity::from).unwrap_or_default();
    // A ground node needs no site to serve listed passes, so its file may have only `link`.
    if plan == LinkPlan::default() && capacity == LinkCapacity::default() {
        let help = "specify an orbit (`tle`, `walker` or `catalogue`), `passes`, or a `site`";
        return Err(ManifestError::new("specifies no contacts").help(help));
    }
    // Validate each part separately, so that an error points to the right field.
    let LinkPlan { orbit, site, .. } = plan.clone();
    validate_plan(LinkPlan { orbit, ..LinkPlan::default() }, tree, &["tle", "omm", "walker", "satellite"])?;
    validate_plan(LinkPlan { site, ..LinkPlan::default() }, tree, &["site"])?;
    validate_plan(plan.clone(), tree, &["passes"])?;
    Ok(ContactProfile { plan, capacity })
}

/// Returns the orbit from the one field that specifies it, if any.
fn orbit_of(file: &ContactsFile, tree: &YamlNode, dir: &Path) -> Result<Option<Orbit>, ManifestError> {
    let given = [
        ("tle", file.tle.is_some()),
        ("walker", file.walker.is_some()),
        ("catalogue", file.catalogue.is_some()),
    ];
    let mut given = given.into_iter().filter_map(|(name, is_given)| is_given.then_some(name));
    if let (Some(one), Some(other)) = (given.next(), given.next()) {
        return Err(ManifestError::new(format!("both `{one}` and `{other}` specify an orbit")));
    }
    let at = |name: &str, error: ManifestError| {
        error.with_field_prefix(name, tree.get(name).unwrap_or(tree).position)
    };
    match (&file.catalogue, &file.satellite) {
        (Some(path), Some(satellite)) => {
            let path = dir.join(path);
            let text = catalogue::read_text(&path).map_err(|error| at("catalogue", error))?;
            let elements =
                catalogue::select(&text, &path, satellite).map_err(|error| at("satellite", error))?;
            Ok(Some(elements.into()))
        }
        (Some(_), None) => {
            let error =
                ManifestError::new("no satellite is selected").help("add `satellite: NAME-OR-NUMBER`");
            Err(at("catalogue", error))
        }
        (None, Some(_)) => {
            let error =
                ManifestError::new("there is no catalogue to select from").help("add `catalogue: FILE`");
            Err(at("satellite", error))
        }
        (None, None) => {
            Ok(file.tle.clone().map(Orbit::from).or(file.walker.map(|walker| Orbit::Walker(walker.into()))))
        }
    }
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
) -> Result<ContactProfile, ManifestError> {
    let plan = LinkPlan { orbit: Some(elements.map_err(ManifestError::new)?.into()), ..LinkPlan::default() };
    plan.chart("this node").map_err(ManifestError::new)?;
    Ok(ContactProfile { plan, capacity: LinkCapacity::default() })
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
    catalogue: Option<String>,
    satellite: Option<String>,
    site: Option<GroundSiteFields>,
    passes: Option<Vec<ValidatedPass>>,
    link: Option<LinkFields>,
}

/// A satellite's position in a Walker constellation, as written in the `walker` field of a contacts file.
#[derive(Debug, Clone, Copy, Deserialize)]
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
