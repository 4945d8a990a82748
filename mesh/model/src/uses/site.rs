//! Services and shared stores that exist once in each site, and the names of mirrors.
//!
//! The record that an operator signs is a *template*, which has no replicas and no data. From it, nodes derive one
//! ordinary workload for each site, named `TEMPLATE-at-ZONE`.

use crate::{Hash, WorkloadName, limit};
use minicbor::{Decode, Encode};
use std::collections::BTreeMap;

/// The label whose value is a node's zone. Only nodes that support sites and mirrors have it.
pub const SITE_LABEL: &str = "orbweave.dev/site";
/// The configuration key under which a service of a site finds the name of its zone.
pub const SITE_CONFIG_KEY: &str = "orbweave.site";
/// The key, or object, under which a mirror has its age in seconds.
pub const MIRROR_AGE_KEY: &str = "orbweave.mirror-age";
/// Follows the name of a store in a request for its mirror.
pub const MIRROR_SUFFIX: &str = "@mirror";
/// Follows the name of a store in the requests that restore it. Until that is done, it serves no others.
pub const RESTORE_SUFFIX: &str = "@restore";

const SITE_SEPARATOR: &str = "-at-";
/// Number of hexadecimal digits that keep shortened names distinct.
const NAME_HASH_DIGITS: usize = 10;

/// The settings of a template.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default, Encode, Decode)]
#[cbor(map)]
pub struct PerSite {
    /// The number of replicas in each site.
    #[n(0)]
    pub replicas: u32,
    /// The lease duration in milliseconds, if the work is exclusive in each site.
    #[n(1)]
    pub lease_ms: Option<u64>,
    /// The configuration values that differ, by zone.
    #[n(2)]
    pub config_by_zone: BTreeMap<String, BTreeMap<String, String>>,
}

/// Identifies the workload that a template has in one site.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(map)]
pub struct SiteOf {
    /// The template.
    #[n(0)]
    pub template: WorkloadName,
    /// The site's zone.
    #[n(1)]
    pub zone: String,
}

impl SiteOf {
    /// Returns the name of the site's workload.
    pub fn name(&self) -> WorkloadName {
        workload_at_site(&self.template, &self.zone)
    }
}

/// Like [`name_at_site`], for a workload.
pub fn workload_at_site(name: &WorkloadName, zone: &str) -> WorkloadName {
    // Appending a plain label keeps a name valid.
    name_at_site(name.as_str(), zone).parse().unwrap_or_else(|_| name.clone())
}

/// Returns the name that a workload, a shared store or a secret has in a site: `NAME-at-ZONE`. If that would be too
/// long, invalid or ambiguous, a hash takes the place of the zone.
pub fn name_at_site(name: &str, zone: &str) -> String {
    let is_word = |word: &str| {
        !word.is_empty() && word != "at" && word.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit())
    };
    let plain = format!("{name}{SITE_SEPARATOR}{zone}");
    if plain.len() <= limit::NAME_BYTES_MAX && zone.split('-').all(is_word) {
        return plain;
    }
    let hash = Hash::of(format!("{name}/{zone}").as_bytes()).to_string();
    let kept: String =
        name.chars().take(limit::NAME_BYTES_MAX - SITE_SEPARATOR.len() - NAME_HASH_DIGITS).collect();
    format!("{}{SITE_SEPARATOR}{}", kept.trim_end_matches('-'), &hash[..NAME_HASH_DIGITS])
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn every_name_and_zone_give_a_valid_name_of_their_own() {
        assert_eq!(name_at_site("till", "ship-7"), "till-at-ship-7");
        let (long, longer) = ("x".repeat(62), "x".repeat(63));
        let zones = ["b", "B", "at-b", "a-at-b", "eu.west", "eu_west", "-b", "a--b", &long, &longer];
        let names = ["t", "t-at", "t-at-a", &long, &longer];
        let all: BTreeSet<WorkloadName> = names
            .iter()
            .flat_map(|name| zones.map(|zone| name_at_site(name, zone).parse().unwrap()))
            .collect();
        assert_eq!(all.len(), names.len() * zones.len());
    }
}
