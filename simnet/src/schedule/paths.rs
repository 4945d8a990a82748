//! The `[paths]` table of a scenario: a network on which not every host reaches every other.

use super::{Action, Schedule, TIME_MAX_S};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// Maximum number of hosts in a scenario with a `[paths]` table. It is limited because checking the link
/// graph takes cubic time.
const HOSTS_MAX: usize = 200;

/// The NAT, firewall and relay settings of a scenario's `[paths]` table. These settings stay in effect after
/// faults are healed, unless they leave some hosts without any path.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct ConnectivityPlan {
    /// Whether path probes and relays are disabled. Disabling them demonstrates the failures that they
    /// normally prevent.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub disabled: bool,
    /// Hosts behind a symmetric NAT, which uses a different port for each destination. These hosts can dial
    /// peers but cannot be dialled.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub symmetric_nat: Vec<String>,
    /// Hosts behind a cone NAT, which preserves the port. Two such hosts can connect directly by hole
    /// punching.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub cone_nat: Vec<String>,
    /// Hosts that do not relay data for other hosts. They still forward path probes.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub no_relay: Vec<String>,
    /// Chains of hosts, in which each host reaches only its two neighbours.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub chains: Vec<Vec<String>>,
    /// Pairs of host groups that are firewalled from each other: no host in one group directly reaches a host
    /// in the other.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub apart: Vec<(Vec<String>, Vec<String>)>,
    /// Scheduled address changes and relay crashes.
    #[serde(rename = "event", skip_serializing_if = "Vec::is_empty")]
    pub events: Vec<PathEvent>,
}

/// An address change or relay crash, and the time at which it happens.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct PathEvent {
    /// Time of the fault, in milliseconds since the start of the run.
    pub at_ms: u64,
    /// The address change or relay crash to apply.
    #[serde(rename = "do")]
    pub action: PathAction,
}

/// A fault that affects the network paths between hosts: an address change or a relay crash.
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

impl ConnectivityPlan {
    /// Returns the time at which the last event ends, in milliseconds.
    pub(crate) fn end_ms(&self) -> u64 {
        let end = |event: &PathEvent| match event.action {
            PathAction::ChangeAddress(_) => event.at_ms,
            PathAction::CrashRelay { back_after_ms } => event.at_ms.saturating_add(back_after_ms),
        };
        self.events.iter().map(end).max().unwrap_or(0)
    }

    /// Removes references to hosts that are missing from a shrunk schedule.
    pub fn retain_known_hosts(&mut self, schedule: &Schedule) {
        let names = schedule.host_names();
        let sides = self.apart.iter_mut().flat_map(|(one, other)| [one, other]);
        let lists = [&mut self.symmetric_nat, &mut self.cone_nat, &mut self.no_relay];
        for list in lists.into_iter().chain(&mut self.chains).chain(sides) {
            list.retain(|name| names.contains(name));
        }
        self.events
            .retain(|e| !matches!(&e.action, PathAction::ChangeAddress(name) if !names.contains(name)));
    }

    fn referenced_hosts(&self) -> impl Iterator<Item = &String> {
        let sides = self.apart.iter().flat_map(|(one, other)| [one, other]);
        let lists = [&self.symmetric_nat, &self.cone_nat, &self.no_relay];
        let moved = self.events.iter().filter_map(|event| match &event.action {
            PathAction::ChangeAddress(name) => Some(name),
            PathAction::CrashRelay { .. } => None,
        });
        lists.into_iter().chain(&self.chains).chain(sides).flatten().chain(moved)
    }

    /// Validates the plan against a schedule.
    pub fn validate(&self, schedule: &Schedule) -> Result<(), String> {
        let names: BTreeSet<String> = schedule.host_names().into_iter().collect();
        if names.len() > HOSTS_MAX {
            return Err(format!(
                "the scenario has {} hosts, but [paths] supports at most {HOSTS_MAX}",
                names.len()
            ));
        }
        if let Some(unknown) = self.referenced_hosts().find(|name| !names.contains(*name)) {
            return Err(format!("there is no host {unknown:?}"));
        }
        if let Some(both) = self.cone_nat.iter().find(|name| self.symmetric_nat.contains(name)) {
            return Err(format!(
                "host {both:?} is in both cone-nat and symmetric-nat; remove it from one list"
            ));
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
            Some((name, _)) => Err(format!("[paths] cannot be combined with {name}; remove one of them")),
            None => Ok(()),
        }
    }
}
