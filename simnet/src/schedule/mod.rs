//! The description of a run as plain data: its hosts, links and timed events.
//!
//! A [`Schedule`] can be generated from a seed ([`Schedule::draw`]), parsed from a scenario file
//! ([`Schedule::parse`]), minimised by [`shrink`](crate::shrink), and written as a scenario file
//! ([`Schedule::to_toml`]). It determines everything except the random behaviour of packets, disks and nodes,
//! which comes from the run's seed.
//!
//! ```
//! use orbweave_simnet::{FaultOptions, Schedule};
//!
//! let drawn = Schedule::draw(7, 20, &FaultOptions::default());
//! assert_eq!(Schedule::parse(&drawn.to_toml()).unwrap(), drawn);
//! ```

mod action;
pub(crate) mod adversaries;
mod data;
mod draw;
mod file;
mod kind;
mod matrix;
mod options;
mod orbit;
mod parts;
mod paths;
mod repeat;
mod scenario;
mod validate;

pub use crate::link::WeatherLine;
pub use action::{Action, Deploy, PublishLine, RolloutLine, ServiceLine, StoresLine, Timed, TopicsLine};
#[doc(hidden)]
pub(crate) use data::DATABASE_WORKLOAD;
pub use data::{DataAction, DataKind, DiskFault, StaleCommand, StorageTestPlan, TimedOperatorAction};
pub use file::ScenarioError;
pub use kind::Kind;
pub use options::FaultOptions;
pub(crate) use orbit::read_catalogue;
pub use orbit::{Place, Shell, Sky};
pub use parts::{Expect, Expectation, Hosts, Kills, Medium, Net, Sight, Window};
#[doc(hidden)]
pub use paths::{ConnectivityPlan, PathAction, PathEvent};
pub use repeat::Repeat;
#[doc(hidden)]
pub use scenario::Scenario;

use serde::{Deserialize, Serialize};

/// Maximum simulated duration of a run, in seconds (one year).
pub const TIME_MAX_S: u64 = 365 * 24 * 3_600;

/// The description of a run as plain data: its hosts, links, timed events and expectations. See the
/// [module](self).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct Schedule {
    /// The scenario's name, as shown in reports.
    pub name: String,
    /// Default seed, used unless another is given.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seed: Option<u64>,
    /// Minimum duration of the fault phase, in seconds. Later events extend it.
    #[serde(default)]
    pub faults_s: u64,
    /// Time limit for the healed mesh to converge, in seconds. Defaults to
    /// [`CONVERGE_WITHIN`](crate::run::CONVERGE_WITHIN).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub converge_within_s: Option<u64>,
    /// Duration of the stability phase's fault-free period, in seconds. The period starts after convergence;
    /// then one more node is killed and restarted. If unset, the stability phase is skipped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub calm_s: Option<u64>,
    /// The settings of the network links between hosts.
    #[serde(default, skip_serializing_if = "Net::is_default")]
    pub links: Net,
    /// Satellites and ground stations.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sky: Option<Sky>,
    /// The hosts of the run, in groups with the same settings.
    #[serde(rename = "hosts")]
    pub hosts: Vec<Hosts>,
    /// The faults, repairs and operator commands that occur at given times.
    #[serde(default, rename = "event", skip_serializing_if = "Vec::is_empty")]
    pub events: Vec<Timed>,
    /// Recurring events. Parsing expands them into `events`.
    #[serde(default, rename = "repeat", skip_serializing_if = "Vec::is_empty")]
    pub repeats: Vec<Repeat>,
    /// A series of host kills, for which failure detection time is measured.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kills: Option<Kills>,
    /// Random faults in addition to `events`, generated from the run's seed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub random: Option<FaultOptions>,
    /// Time window for which speed and traffic are reported separately.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub measured: Option<Window>,
    /// Whether invariant checkers are enabled. Only runs that measure speed disable them. Final expectations
    /// are checked either way.
    #[serde(default = "default_true", skip_serializing_if = "is_true")]
    pub watched: bool,
    /// Whether the recovery phase runs, in which faults are removed and the mesh must converge. Disable it
    /// for meshes so large that a convergence check takes minutes.
    #[serde(default = "default_true", skip_serializing_if = "is_true")]
    pub healed: bool,
    /// The conditions that the run must satisfy, each with the time at which it is checked.
    #[serde(default, rename = "expect", skip_serializing_if = "Vec::is_empty")]
    pub expectations: Vec<Expectation>,
}

impl Schedule {
    /// Returns the names of all hosts in order, including spare ones.
    pub fn host_names(&self) -> Vec<String> {
        self.hosts.iter().flat_map(Hosts::names).collect()
    }

    /// Returns the end of the fault phase, in milliseconds.
    pub fn faults_end_ms(&self) -> u64 {
        let events = self.events.iter().map(|event| event.at_ms);
        let kills = self.kills.as_ref().map(Kills::end_ms);
        let measured = self.measured.map(|window| window.to_ms);
        let expected = self.expectations.iter().filter_map(|e| e.at_ms);
        events
            .chain(kills)
            .chain(measured)
            .chain(expected)
            .max()
            .unwrap_or(0)
            .max(self.faults_s.saturating_mul(1_000))
    }
}

fn default_true() -> bool {
    true
}

fn is_true(b: &bool) -> bool {
    *b
}
