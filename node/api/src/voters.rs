//! The voters of stores and exclusive work: `GET /v1/stores` and `GET /v1/stores/{workload}`.

pub mod advice;

use crate::client::{Client, ClientError};
use http::StatusCode;
use orbweave_core::durability;
use orbweave_core::exclusive::Change;
use orbweave_model::uses::SharedStoreName;
use orbweave_model::{Namespace, NodeId, WorkloadName, wire};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

/// The usage, as a percentage of a store's size limit, at which the store counts as nearly full.
pub const NEARLY_FULL_PERCENT: u64 = 90;

/// The voters of one workload and their data, as the responding node sees them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct GroupView {
    /// The name of the workload. A shared store is represented by a workload record, so for a shared store
    /// this is that record's name.
    pub workload: WorkloadName,
    /// The name that identifies the group on the command line: the workload's name, or `shared:NAME` for a
    /// shared store.
    pub name: String,
    /// The workload's namespace.
    pub namespace: Namespace,
    /// The kind of data that the voters hold.
    pub kind: GroupKind,
    /// Whether the workload is deleted and its data kept. Never set for a shared store.
    pub deleted: bool,
    /// The workloads that use a shared store.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub users: Vec<WorkloadName>,
    /// The id of the current voter set.
    pub set: VoterSet,
    /// The current voters.
    pub voters: Vec<VoterView>,
    /// Number of available copies of the data: the voters that are alive and have all of it.
    pub copies: usize,
    /// The target number of copies of the group's data.
    pub wanted: usize,
    /// The overall health of the group.
    pub health: Health,
    /// The change of voters in progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub change: Option<ChangeView>,
    /// The reason why a missing copy is not being restored, or a drained voter is not being replaced.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub obstacle: Option<Obstacle>,
    /// The size of each store and container.
    pub stores: Vec<UsageView>,
    /// Number of lost objects. An object is lost if a container lists it, but no voter had its contents at
    /// the last change of voters.
    pub lost_objects: u64,
    /// Whether `delete --data` deletes the data. Voters of earlier releases keep that of exclusive work.
    #[serde(default)]
    pub can_delete_data: bool,
    /// Other data of the same workload, which is kept read-only.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub set_aside: Vec<SetAsideView>,
    /// Where the data belongs.
    #[serde(default)]
    pub home: HomeView,
}

/// Where the data of a voter group belongs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct HomeView {
    /// The zones from which a missing voter of a store is replaced. Empty if that excludes no zone.
    pub zones: Vec<String>,
    /// The conditions on trusted labels that a voter must meet.
    pub trusted_labels: Vec<String>,
    /// The voters that are in the wrong zone, or lack a required trusted label.
    pub stray_voters: Vec<NodeId>,
    /// The voters that would bring the data home. Empty if there is no stray voter, or no node to take over.
    pub voters_at_home: Vec<NodeId>,
}

impl HomeView {
    /// Describes the nodes that can become voters, in words that follow "add a node". Empty if any node can.
    pub fn describe_suitable_nodes(&self) -> String {
        durability::describe_suitable_nodes(&self.zones, &self.trusted_labels)
    }
}

/// Data that was created concurrently with the data in use.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SetAsideView {
    /// The ID in `NAME@ID`.
    pub id: u64,
    /// The names of the nodes that hold the data.
    pub holders: Vec<String>,
    /// The size of each store and container.
    pub stores: Vec<UsageView>,
}

/// The id of a voter set. It is serialised as a hexadecimal string, because a JSON number cannot reliably
/// hold 64 bits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(into = "String", try_from = "String")]
pub struct VoterSet(pub Change);

impl From<VoterSet> for String {
    fn from(set: VoterSet) -> Self {
        format!("{:016x}", minicbor::decode::<u64>(&wire::encode(&set.0)).unwrap_or_default())
    }
}

impl TryFrom<String> for VoterSet {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let number = u64::from_str_radix(&text, 16).ok();
        let change = number.and_then(|number| minicbor::decode(&wire::encode(&number)).ok());
        change.map(Self).ok_or("invalid voter set id: expected a 64-bit hexadecimal number")
    }
}

/// The kind of data that voters hold.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum GroupKind {
    /// A workload's key-value stores and containers.
    Stores,
    /// A store that the workloads of a namespace share by name.
    Shared,
    /// The leases and data of exclusive work.
    Exclusive,
}

/// The health of a group of voters, from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Health {
    /// The group has the target number of copies of its data.
    Healthy,
    /// All voters are ready, but the group has fewer than three voters.
    Unreplicated,
    /// A voter is missing, but a quorum of voters is still ready, or a change of voters can still finish.
    Degraded,
    /// No quorum is ready, so operations fail.
    Unavailable,
}

impl fmt::Display for Health {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Healthy => "healthy",
            Self::Unreplicated => "unreplicated",
            Self::Degraded => "degraded",
            Self::Unavailable => "unavailable",
        })
    }
}

/// The identity and state of one voter: a node that holds a copy of a store, or grants leases for exclusive
/// work.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct VoterView {
    /// The voter's node id.
    pub id: NodeId,
    /// The node's name, or a prefix of its id.
    pub name: String,
    /// The node's zone, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    /// The voter's state.
    pub state: VoterState,
    /// The percentage of the data that the voter has, while it is copying.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub percent: Option<u8>,
    /// The reason why a running voter does not count as a copy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<VoterProblem>,
    /// Whether the node is drained.
    pub drained: bool,
    /// Whether the node runs a version of Orbweave that does not support the automatic replacement of voters.
    pub too_old: bool,
}

impl VoterView {
    /// Formats the voter's state, such as `ready`, `copying 40 %` or `unreachable, drained`.
    pub fn format_state(&self) -> String {
        let state = match self.state {
            _ if self.problem == Some(VoterProblem::CannotWrite) => "unable to write".to_owned(),
            _ if self.problem == Some(VoterProblem::LostState) => "restoring lost data".to_owned(),
            VoterState::Ready => "ready".to_owned(),
            VoterState::Copying => format!("copying {} %", self.percent.unwrap_or(0)),
            VoterState::Unreachable => "unreachable".to_owned(),
            VoterState::Revoked => "revoked".to_owned(),
        };
        let drained = if self.drained { ", drained" } else { "" };
        format!("{state}{drained}{}", if self.too_old { ", old release" } else { "" })
    }
}

/// The reason why a running voter does not count as a copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum VoterProblem {
    /// Its disk is full or fails. Its state is `unreachable`.
    CannotWrite,
    /// Its database was wiped, damaged or rolled back. Its state is `copying`.
    LostState,
    /// A reason that this version does not know.
    #[serde(other)]
    Unknown,
}

/// The state of a voter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum VoterState {
    /// The voter is alive and has all data.
    Ready,
    /// The voter is alive and is copying the data.
    Copying,
    /// The voter is stopped, has failed, or is partitioned.
    Unreachable,
    /// The voter's key is revoked.
    Revoked,
}

/// A change of voters. It lasts until every live new voter has all data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ChangeView {
    /// The previous voters.
    pub from: Vec<NodeId>,
    /// The new voters.
    pub to: Vec<VoterView>,
    /// Whether the switch to the new voters has been decided. Until then, the previous voters serve requests.
    pub decided: bool,
}

impl ChangeView {
    /// Returns the progress of the slowest new voter, in percent.
    pub fn progress_percent(&self) -> u8 {
        self.to.iter().filter_map(|voter| voter.percent).min().unwrap_or(100)
    }
}

/// The reason why the voters cannot be changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Obstacle {
    /// No other node can become a voter. A group with only one copy needs two spare nodes to grow.
    NoSpareNode,
    /// A voter is unreachable, and the delay before its replacement has not passed.
    WaitingForVoter,
    /// A voter was drained for maintenance, and keeps its copy of the data.
    Maintenance,
    /// Too many voters run a version of Orbweave that does not support the automatic replacement of voters.
    VotersTooOld,
    /// Too few voters are available: choosing new voters needs a majority of the current voters.
    NoQuorum,
    /// The group's history of voter changes has reached its maximum length.
    HistoryFull,
    /// The data was set aside, and so is never moved.
    SetAside,
    /// A reason that this version does not know.
    #[serde(other)]
    Unknown,
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::NoSpareNode => "there is no spare node",
            Self::WaitingForVoter => "the automatic replacement is not due yet",
            Self::Maintenance => "a voter is drained with its data kept in place",
            Self::VotersTooOld => "the voters run a release without automatic replacement",
            Self::NoQuorum => "choosing new voters needs a majority of the current ones",
            Self::HistoryFull => "the history of voter changes is full",
            Self::SetAside => "data that was set aside is never moved",
            Self::Unknown => "the node reports a reason that this version does not know",
        })
    }
}

/// The size of one store or container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct UsageView {
    /// The store's name in the manifest.
    pub name: String,
    /// Whether this is a container of objects.
    pub container: bool,
    /// Number of keys or objects.
    pub keys: u64,
    /// The size in bytes, as counted towards the limit.
    pub bytes: u64,
    /// The size limit in bytes. `None` if the store has been removed from the manifest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes_max: Option<u64>,
    /// The state of the SQLite database in the store. Nodes omit it; commands add it from a request of its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(skip)]
    pub database: Option<crate::sql::DatabaseInfo>,
}

impl UsageView {
    /// Returns the percentage of the limit that is used, rounded down.
    pub fn fill_percent(&self) -> Option<u64> {
        self.bytes.saturating_mul(100).checked_div(self.bytes_max?)
    }

    /// Returns whether the usage has reached [`NEARLY_FULL_PERCENT`].
    pub fn is_nearly_full(&self) -> bool {
        self.fill_percent().is_some_and(|fill| fill >= NEARLY_FULL_PERCENT)
    }
}

impl GroupView {
    /// Summarizes health and progress, as in `degraded, 2 of 3 copies, changing voters (40 %)`.
    pub fn format_summary(&self) -> String {
        let change =
            self.change.as_ref().map(|change| format!(", changing voters ({} %)", change.progress_percent()));
        format!("{}, {} of {} copies{}", self.health, self.copies, self.wanted, change.unwrap_or_default())
    }

    /// Returns instructions for removing an obstacle to a change of voters. To describe the obstacle itself,
    /// use its `Display` implementation.
    pub fn advice_for_obstacle(&self, obstacle: Obstacle) -> String {
        advice::advice_for_obstacle(self, obstacle)
    }

    /// Returns what to do first if the data cannot be brought home with all its copies.
    pub fn advice_for_small_home(&self) -> Option<String> {
        let (name, home) = (&self.name, &self.home.voters_at_home);
        let ids: Vec<String> = home.iter().map(NodeId::short).collect();
        match home.len() {
            0 => Some(format!(
                "start a node with the required labels, then run `orbweave voters {name} --home`"
            )),
            count if count < self.voters.len().min(durability::TARGET_COPY_COUNT) => Some(format!(
                "only {count} suitable node(s) run: start more and run `orbweave voters {name} --home`, or accept \
                 fewer copies: orbweave voters {name} --to {}",
                ids.join(",")
            )),
            _ => None,
        }
    }

    /// Fetches all voter groups from a node. Returns an empty list if the node's version of Orbweave lacks
    /// this API endpoint.
    pub async fn fetch_all(client: &Client) -> Result<Vec<Self>, ClientError> {
        Ok(none_if_not_found(client.get("/v1/stores").await)?.unwrap_or_default())
    }

    /// Fetches a workload's voter group from a node. Returns `None` if the workload has no voters, or if the
    /// node's version of Orbweave lacks this API endpoint.
    pub async fn fetch(client: &Client, workload: &WorkloadName) -> Result<Option<Self>, ClientError> {
        none_if_not_found(client.get(&format!("/v1/stores/{workload}")).await)
    }
}

fn none_if_not_found<T>(response: Result<T, ClientError>) -> Result<Option<T>, ClientError> {
    match response {
        Err(ClientError::Refused(error)) if error.status == StatusCode::NOT_FOUND => Ok(None),
        response => response.map(Some),
    }
}

impl From<durability::VoterGroupReport> for GroupView {
    fn from(report: durability::VoterGroupReport) -> Self {
        let is_shared = SharedStoreName::from_owner_workload(&report.workload).is_some();
        let voters = |voters: Vec<durability::VoterReport>| {
            let mut voters: Vec<VoterView> = voters.into_iter().map(VoterView::from).collect();
            voters.sort_by(|a, b| a.name.cmp(&b.name));
            voters
        };
        Self {
            name: SharedStoreName::format_workload_or_store_name(&report.workload),
            workload: report.workload,
            namespace: report.namespace,
            kind: match report.kind {
                durability::VoterGroupKind::Stores if is_shared => GroupKind::Shared,
                durability::VoterGroupKind::Stores => GroupKind::Stores,
                durability::VoterGroupKind::ExclusiveWork => GroupKind::Exclusive,
            },
            deleted: report.is_deleted && !is_shared,
            users: Vec::new(),
            set: VoterSet(report.voter_set_id),
            voters: voters(report.voters),
            copies: report.available_copies,
            wanted: report.target_copies,
            health: match report.health {
                durability::VoterGroupHealth::Healthy => Health::Healthy,
                durability::VoterGroupHealth::Unreplicated => Health::Unreplicated,
                durability::VoterGroupHealth::Degraded => Health::Degraded,
                durability::VoterGroupHealth::Unavailable => Health::Unavailable,
            },
            change: report.voter_change.map(|change| ChangeView {
                from: change.previous_voters,
                to: voters(change.new_voters),
                decided: change.is_decided,
            }),
            obstacle: report.obstacle.map(Obstacle::from),
            stores: report.stores.into_iter().map(UsageView::from).collect(),
            lost_objects: report.lost_object_count,
            can_delete_data: report.can_delete_data,
            set_aside: Vec::new(),
            home: HomeView {
                zones: report.home.zones,
                trusted_labels: report.home.trusted_labels,
                stray_voters: report.home.stray_voters,
                voters_at_home: report.home.voters_at_home,
            },
        }
    }
}

impl From<durability::StoreUsage> for UsageView {
    fn from(
        durability::StoreUsage { name, is_container, key_count, size_bytes, bytes_max }: durability::StoreUsage,
    ) -> Self {
        Self { name, container: is_container, keys: key_count, bytes: size_bytes, bytes_max, database: None }
    }
}

impl From<durability::SetAsideReport> for SetAsideView {
    fn from(report: durability::SetAsideReport) -> Self {
        let stores = report.stores.into_iter().map(UsageView::from).collect();
        Self { id: report.created_at.0, holders: report.holders.into_values().collect(), stores }
    }
}

impl From<durability::VoterReport> for VoterView {
    fn from(voter: durability::VoterReport) -> Self {
        let (state, percent) = match voter.state {
            durability::VoterState::Ready => (VoterState::Ready, None),
            durability::VoterState::Copying(percent) => (VoterState::Copying, Some(percent)),
            durability::VoterState::Unreachable => (VoterState::Unreachable, None),
            durability::VoterState::Revoked => (VoterState::Revoked, None),
        };
        let problem = voter.problem.map(|problem| match problem {
            durability::VoterProblem::CannotWrite => VoterProblem::CannotWrite,
            durability::VoterProblem::LostState => VoterProblem::LostState,
        });
        let (drained, too_old) = (voter.is_drained, voter.runs_outdated_release);
        Self { id: voter.node, name: voter.name, zone: voter.zone, state, percent, problem, drained, too_old }
    }
}

impl From<durability::VoterChangeObstacle> for Obstacle {
    fn from(obstacle: durability::VoterChangeObstacle) -> Self {
        match obstacle {
            durability::VoterChangeObstacle::NoSpareNode => Self::NoSpareNode,
            durability::VoterChangeObstacle::WaitingForVoter => Self::WaitingForVoter,
            durability::VoterChangeObstacle::VoterInMaintenance => Self::Maintenance,
            durability::VoterChangeObstacle::VotersTooOld => Self::VotersTooOld,
            durability::VoterChangeObstacle::NoQuorum => Self::NoQuorum,
            durability::VoterChangeObstacle::VoterHistoryFull => Self::HistoryFull,
            durability::VoterChangeObstacle::DataSetAside => Self::SetAside,
        }
    }
}
