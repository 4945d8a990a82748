//! Checks the licences, sources and bans of all compiled crates against `deny.toml`. cargo-deny also inspects
//! licence texts, but takes minutes to build, so it is only run before a release.

use crate::Finding;
use crate::metadata::run;
use spdx::{Expression, LicenseReq, ParseMode};
use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;
use toml::Table;

/// The licences and crates that `deny.toml` allows and bans.
#[derive(Debug, Clone, Default)]
pub struct Policy {
    /// Target platforms to check.
    platforms: Vec<String>,
    licences: Vec<LicenseReq>,
    /// Additional licences allowed for individual crates.
    exceptions: BTreeMap<String, Vec<LicenseReq>>,
    /// Banned crates, with the reason.
    banned: BTreeMap<String, String>,
}

impl Policy {
    /// Parses `deny.toml`.
    pub fn parse(text: &str) -> Option<Self> {
        let root: Table = text.parse().ok()?;
        let mut policy = Self::default();
        for platform in root.get("graph")?.get("targets")?.as_array()? {
            policy.platforms.push(platform.as_str()?.to_owned());
        }
        policy.licences = allowed_licences(root.get("licenses")?)?;
        for exception in root.get("licenses")?.get("exceptions")?.as_array()? {
            policy
                .exceptions
                .insert(exception.get("crate")?.as_str()?.to_owned(), allowed_licences(exception)?);
        }
        for ban in root.get("bans")?.get("deny")?.as_array()? {
            let text = |key: &str| ban.get(key).and_then(|value| value.as_str()).map(str::to_owned);
            policy.banned.insert(text("crate")?, text("reason")?);
        }
        Some(policy)
    }
}

/// Returns the licences in a table's `allow` list.
fn allowed_licences(table: &toml::Value) -> Option<Vec<LicenseReq>> {
    let mut licences = Vec::new();
    for licence in table.get("allow")?.as_array()? {
        let allowed = Expression::parse(licence.as_str()?).ok()?;
        licences.extend(allowed.requirements().map(|one| one.req.clone()));
    }
    Some(licences)
}

/// Returns all crates that the workspace compiles, one `name version (source)|licence` line each. The source
/// is omitted for crates.io.
pub fn dependency_tree(policy: &Policy) -> String {
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let base_args = ["tree", "--locked", "--prefix", "none", "--format", "{p}|{l}"];
    let all = ["--workspace", "--edges", "normal,build,dev"];
    let platforms = policy.platforms.iter().map(|platform| format!("--target={platform}"));
    run(Command::new(cargo).current_dir(crate::tree::root()).args(base_args).args(all).args(platforms))
}

/// Finds crates that the policy does not allow.
pub fn violations(tree: &str, policy: &Policy) -> Vec<Finding> {
    let crates: BTreeSet<&str> = tree.lines().map(|line| line.trim_end_matches(" (*)")).collect();
    let crates = crates.into_iter().filter_map(|line| line.rsplit_once('|'));
    crates
        .filter_map(|(package, licence)| {
            Some(Finding::new(package, policy_violation(package, licence, policy)?))
        })
        .collect()
}

fn policy_violation(package: &str, licence: &str, policy: &Policy) -> Option<String> {
    let name = package.split(' ').next().unwrap_or(package);
    if let Some(reason) = policy.banned.get(name) {
        return Some(format!("is banned: {reason}"));
    }
    if package.contains("://") {
        return Some("does not come from crates.io".to_owned());
    }
    if licence.is_empty() {
        return Some("declares no licence: check its files".to_owned());
    }
    let excepted = policy.exceptions.get(name).map_or(&[][..], Vec::as_slice);
    // Older crates separate alternatives with a slash.
    let is_allowed = Expression::parse_mode(licence, ParseMode::LAX).is_ok_and(|licence| {
        licence.evaluate(|required| policy.licences.contains(required) || excepted.contains(required))
    });
    (!is_allowed).then(|| format!("has the licence {licence}, which deny.toml does not allow"))
}
