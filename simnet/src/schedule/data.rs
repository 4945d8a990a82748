//! The `[data]` table of a scenario, which configures clients of stored data and an operator that replaces
//! machines.

use super::{Schedule, TIME_MAX_S};
use orbweave_core::durability::DEFAULT_VOTER_REPLACEMENT_DELAY;
use orbweave_core::exclusive::VOTERS_MAX;
use orbweave_model::WorkloadName;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The workload that also has an SQLite database. Its name selects that, because [`DataKind`] is released.
pub(crate) const DATABASE_WORKLOAD: &str = "sqlite";

/// The `[data]` table of a scenario, which configures tests of stored data. If the table is present, every
/// host writes and reads keys and objects in the stores of the table's workloads.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
pub struct StorageTestPlan {
    /// Delay before a dead voter is replaced, in milliseconds.
    pub replace_after_ms: u64,
    /// Mean time between two storage operations of one host on one workload, in milliseconds.
    pub operation_every_ms: u64,
    /// Time limit within which every write of a key must succeed, in milliseconds. Unlimited if unset.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub writes_within_ms: Option<u64>,
    /// The operator's actions.
    #[serde(rename = "event", skip_serializing_if = "Vec::is_empty")]
    pub events: Vec<TimedOperatorAction>,
}

impl Default for StorageTestPlan {
    fn default() -> Self {
        Self {
            replace_after_ms: DEFAULT_VOTER_REPLACEMENT_DELAY.as_millis() as u64,
            operation_every_ms: 500,
            writes_within_ms: None,
            events: Vec::new(),
        }
    }
}

/// An operator action from the `[data]` table, and the time at which it is requested.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct TimedOperatorAction {
    /// Time of the action, in milliseconds since the start of the run.
    pub at_ms: u64,
    /// The operator action to perform.
    #[serde(rename = "do")]
    pub action: DataAction,
}

/// An action of the simulated operator. In each variant, `at` names the host that receives the command; if
/// that host is down, the next running host receives it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case", rename_all_fields = "kebab-case")]
pub enum DataAction {
    /// Deploys a workload that stores data. On the first deploy, the receiving host chooses the voters. Later
    /// deploys specify the current voters.
    Deploy {
        /// The workload's name.
        workload: String,
        /// The kind of data that the workload stores.
        kind: DataKind,
        /// The number of replicas.
        replicas: u32,
        /// The host that receives the command.
        at: String,
    },
    /// Drains a host. As soon as the host named by `at` reports that stopping is safe, the drained host is
    /// stopped and wiped.
    Retire {
        /// The host to drain.
        node: String,
        /// The host that receives the command.
        at: String,
    },
    /// Destroys a host and its disk without warning, as soon as all data has three copies.
    Lose(String),
    /// Revokes a host's key, as soon as all data has three copies.
    Revoke {
        /// The host to revoke.
        node: String,
        /// The host that receives the command.
        at: String,
    },
    /// Damages a host's disk, as soon as the voters report all copies.
    DamageDisk {
        /// The host.
        node: String,
        /// What happens to its disk.
        fault: DiskFault,
    },
    /// Changes a workload, knowing only what the receiving host knows. Does nothing if that host is down.
    Stale {
        /// The workload, which no other kind of action may name.
        workload: String,
        /// The change.
        command: StaleCommand,
        /// The host that receives the command.
        at: String,
    },
    /// Reads back all data of a workload that `stale` actions have changed, and then deletes it.
    Settle(String),
    /// Requests that a workload's voters be replaced by the given hosts.
    Order {
        /// The workload.
        workload: String,
        /// The new voters.
        voters: Vec<String>,
        /// The host that receives the command.
        at: String,
    },
}

/// A fault of a host's disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DiskFault {
    /// The host restarts with an empty disk.
    Wipe,
    /// The host restarts from a snapshot, while one other voter has missed the writes since.
    RollBack,
    /// Like `RollBack`, but with an empty disk.
    WipeWhileOneLags,
    /// The host restarts with a part of its database, and knows it.
    LosePages,
    /// The host restarts with wrong values under valid checksums.
    FlipValues,
    /// The running host replaces its database with the state in its memory.
    Rewrite,
}

/// An operator's command at a host that may not know the latest changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum StaleCommand {
    /// Deploys the workload without data.
    DeployStateless,
    /// Deploys the workload with data.
    Deploy(DataKind),
    /// Changes the number of replicas.
    Scale,
    /// Deletes the workload, and keeps its data.
    Delete,
}

/// The kind of data that a workload stores.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum DataKind {
    /// A key-value store and a container.
    Stores,
    /// A key-value store and a container, with voters in different zones.
    StoresAcrossZones,
    /// The leases and counters of exclusive work.
    Exclusive,
}

impl DataAction {
    /// Returns the names of the hosts that this action refers to.
    fn referenced_hosts(&self) -> Vec<&String> {
        match self {
            Self::Deploy { at: node, .. }
            | Self::Stale { at: node, .. }
            | Self::DamageDisk { node, .. }
            | Self::Lose(node) => vec![node],
            Self::Settle(_) => Vec::new(),
            Self::Retire { node, at } | Self::Revoke { node, at } => vec![node, at],
            Self::Order { voters, at, .. } => voters.iter().chain([at]).collect(),
        }
    }

    fn validate(&self, hosts: &[String]) -> Result<(), String> {
        if let Some(unknown) = self.referenced_hosts().into_iter().find(|name| !hosts.contains(name)) {
            return Err(format!("there is no host {unknown:?}"));
        }
        if let Self::Deploy { workload, .. }
        | Self::Order { workload, .. }
        | Self::Stale { workload, .. }
        | Self::Settle(workload) = self
        {
            workload.parse::<WorkloadName>().map_err(|e| format!("{workload:?}: {e}"))?;
        }
        if let Self::Order { voters, .. } = self
            && (!(1..=VOTERS_MAX).contains(&voters.len())
                || voters.iter().collect::<BTreeSet<_>>().len() < voters.len())
        {
            return Err(format!("an `order` action must name 1 to {VOTERS_MAX} distinct hosts as voters"));
        }
        Ok(())
    }
}

impl StorageTestPlan {
    /// Returns the time of the last event, in milliseconds.
    pub(crate) fn end_ms(&self) -> u64 {
        self.events.iter().map(|event| event.at_ms).max().unwrap_or(0)
    }

    /// Removes events that refer to hosts missing from a shrunk schedule.
    pub fn retain_known_hosts(&mut self, schedule: &Schedule) {
        let names = schedule.host_names();
        self.events
            .retain(|event| event.action.referenced_hosts().into_iter().all(|name| names.contains(name)));
    }

    /// Validates the plan against a schedule.
    pub(super) fn validate(&self, schedule: &Schedule) -> Result<(), String> {
        let names = schedule.host_names();
        self.events.iter().try_for_each(|event| event.action.validate(&names))?;
        if self.end_ms().max(self.replace_after_ms).max(self.operation_every_ms) > TIME_MAX_S * 1_000 {
            return Err(format!(
                "an event time, replace-after-ms or operation-every-ms exceeds the limit of {TIME_MAX_S} s"
            ));
        }
        if self.operation_every_ms == 0 {
            return Err("operation-every-ms must be at least 1".into());
        }
        if schedule.sky.is_some() || schedule.hosts.iter().any(|group| group.island > 0 || group.islands > 1)
        {
            return Err("[data] cannot be combined with [sky] or islands; remove one of them".into());
        }
        Ok(())
    }
}
