//! The `[paths]` table of a scenario: a network on which not every host reaches every other.

use super::{Action, Schedule, TIME_MAX_S};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Maximum number of hosts in a scenario with paths. Checking the link graph takes cubic time.
const HOSTS_MAX: usize = 200;

/// NAT, firewall and relay settings. They remain in the recovery phase, unless they leave hosts without any
/// path.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct PathsPlan {
    /// Disables probes and relays, to demonstrate the failures that they prevent.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub disabled: bool,
    /// Hosts behind a NAT that uses another port for each destination: they can only dial out.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub symmetric_nat: Vec<String>,
    /// Hosts behind a NAT that preserves the port: two of them can punch a hole.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub cone_nat: Vec<String>,
    /// Hosts that forward probes but no data.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub no_relay: Vec<String>,
    /// Chains of hosts, in which each host reaches only its two neighbours.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub chains: Vec<Vec<String>>,
    /// Pairs of groups: no host of one reaches a host of the other.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub apart: Vec<(Vec<String>, Vec<String>)>,
    /// Faults that exist only on such a network.
    #[serde(rename = "event", skip_serializing_if = "Vec::is_empty")]
    pub events: Vec<PathEvent>,
}

/// A fault and its time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct PathEvent {
    /// Milliseconds since the start.
    pub at_ms: u64,
    /// The fault.
    #[serde(rename = "do")]
    pub action: PathAction,
}

/// A fault of the network's paths.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case", rename_all_fields = "kebab-case")]
pub enum PathAction {
    /// Changes a host's IP address. Behind NAT, the router's address changes and the host is not notified.
    ChangeAddress(String),
    /// Crashes the host that relays the most links, if any.
    CrashRelay {
        /// Delay before the host restarts, in milliseconds.
        back_after_ms: u64,
    },
}

impl PathsPlan {
    /// Returns the time at which the last event ends, in milliseconds.
    pub(crate) fn end_ms(&self) -> u64 {
        let end = |event: &PathEvent| match event.action {
            PathAction::ChangeAddress(_) => event.at_ms,
            PathAction::CrashRelay { back_after_ms } => event.at_ms.saturating_add(back_after_ms),
        };
        self.events.iter().map(end).max().unwrap_or(0)
    }

    /// Removes references to hosts that are missing from a shrunk schedule.
    pub fn retain_hosts_of(&mut self, schedule: &Schedule) {
        let names = schedule.host_names();
        let sides = self.apart.iter_mut().flat_map(|(one, other)| [one, other]);
        let lists = [&mut self.symmetric_nat, &mut self.cone_nat, &mut self.no_relay];
        for list in lists.into_iter().chain(&mut self.chains).chain(sides) {
            list.retain(|name| names.contains(name));
        }
        self.events
            .retain(|e| !matches!(&e.action, PathAction::ChangeAddress(name) if !names.contains(name)));
    }

    fn hosts(&self) -> impl Iterator<Item = &String> {
        let sides = self.apart.iter().flat_map(|(one, other)| [one, other]);
        let lists = [&self.symmetric_nat, &self.cone_nat, &self.no_relay];
        let moved = self.events.iter().filter_map(|event| match &event.action {
            PathAction::ChangeAddress(name) => Some(name),
            PathAction::CrashRelay { .. } => None,
        });
        lists.into_iter().chain(&self.chains).chain(sides).flatten().chain(moved)
    }

    /// Validates the plan against a schedule.
    pub fn check(&self, schedule: &Schedule) -> Result<(), String> {
        let names: BTreeSet<String> = schedule.host_names().into_iter().collect();
        if names.len() > HOSTS_MAX {
            return Err(format!("{} hosts; paths are simulated for at most {HOSTS_MAX}", names.len()));
        }
        if let Some(unknown) = self.hosts().find(|name| !names.contains(*name)) {
            return Err(format!("there is no host {unknown:?}"));
        }
        if let Some(both) = self.cone_nat.iter().find(|name| self.symmetric_nat.contains(name)) {
            return Err(format!("{both:?} is in both cone-nat and symmetric-nat; remove one"));
        }
        if self.end_ms() > TIME_MAX_S * 1_000 {
            return Err(format!("an event ends after the time limit of {TIME_MAX_S} s"));
        }
        let hosts = || schedule.hosts.iter();
        let unsupported = [
            ("[sky]", schedule.sky.is_some()),
            ("islands", hosts().any(|group| group.island > 0 || group.islands > 1)),
            ("previous-version", hosts().any(|group| group.previous_version)),
            ("clone", schedule.events.iter().any(|event| matches!(event.action, Action::Clone { .. }))),
        ];
        match unsupported.into_iter().find(|(_, is_used)| *is_used) {
            Some((name, _)) => {
                Err(format!("paths are not simulated together with {name}; remove one of them"))
            }
            None => Ok(()),
        }
    }
}
