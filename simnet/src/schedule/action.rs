//! The actions of a run, as plain data. Hosts are identified by name, so that a schedule is readable and can
//! be shrunk without renumbering.

use super::Kind;
use crate::link::WeatherLine;
use orbweave_core::cordon::Service;
use orbweave_core::messages::TopicFilter;
use orbweave_model::Namespace;
use orbweave_scheduler::contract::Contract;
use orbweave_scheduler::policy::Policy;
use orbweave_scheduler::quota::Bounds;
use orbweave_scheduler::rivals::Reconcile;
use serde::{Deserialize, Serialize};

/// An action and the time at which it happens.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct Timed {
    /// Milliseconds since the start of the run.
    pub at_ms: u64,
    /// The fault, repair or operator command to apply.
    #[serde(rename = "do")]
    pub action: Action,
    /// The kind of fault that this event is part of, if the event was randomly generated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub part_of: Option<Kind>,
}

/// A fault, a repair or an operator command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub enum Action {
    /// Powers off these hosts.
    Crash(Vec<String>),
    /// Starts these hosts from the contents of their disks.
    Start(Vec<String>),
    /// Permanently removes a host and starts another in its place.
    Replace {
        /// The host to remove.
        node: String,
        /// The spare host to start.
        by: String,
    },
    /// Copies a host's disk image, including its key and database, and starts the copy on another host while
    /// the original is running. Of the two processes, the one that started later must exit.
    Clone {
        /// The host to copy.
        node: String,
        /// The spare host on which the clone starts.
        on: String,
    },
    /// Powers off all gateways of the named host's zone. The gateways are determined from the view of the
    /// zone's first running node.
    LoseGateways(String),
    /// Restarts the gateways that `LoseGateways` powered off. The host name must match the one in that
    /// action.
    ReturnGateways(String),
    /// Makes a host leave the mesh gracefully.
    Leave(String),
    /// Suspends the processes on these hosts.
    Freeze(Vec<String>),
    /// Resumes the processes on these hosts.
    Thaw(Vec<String>),
    /// Sets the maximum latency of transactions on a host's disk.
    SlowDisk {
        /// The affected host.
        node: String,
        /// Maximum latency in milliseconds; 0 restores normal speed.
        ms: u64,
    },
    /// Fills a host's disk, so that its node's writes stay pending.
    FillDisk(String),
    /// Frees space on a host's full disk.
    FreeDisk(String),
    /// Backs up the node database on a host's disk.
    BackUp(String),
    /// Restores the last backup of a host that is off, rolling back its state.
    RestoreBackup(String),
    /// Deletes the node database of a host that is off. The host keeps its key.
    DeleteStore(String),
    /// Steps a host's wall clock.
    JumpClock {
        /// The affected host.
        node: String,
        /// Size of the step in milliseconds; negative values set the clock back.
        ms: i64,
    },
    /// Resets a host's wall clock to 1970.
    ForgetTime(String),
    /// Blocks traffic in one direction between two groups of hosts. Cuts are reference-counted, so each must
    /// be undone by its own `Mend`.
    Cut {
        /// The sending hosts.
        from: Vec<String>,
        /// The receiving hosts.
        to: Vec<String>,
    },
    /// Undoes one `Cut`, so that traffic between the two groups of hosts resumes unless another cut remains.
    Mend {
        /// The sending hosts.
        from: Vec<String>,
        /// The receiving hosts.
        to: Vec<String>,
    },
    /// Partitions these hosts from all others, in both directions. Partitions are reference-counted, so each
    /// must be undone by its own `Join`.
    Split(Vec<String>),
    /// Heals the partition that one `Split` of these hosts created.
    Join(Vec<String>),
    /// Removes all cuts and partitions.
    MendAll,
    /// Sets packet loss, duplication and reordering on all links. `weather = {}` turns them off.
    Weather(WeatherLine),
    /// Makes components fail to start on a host.
    Break(String),
    /// Undoes `Break`, so that components start on the host again.
    Repair(String),
    /// Makes instances on a host fail.
    FailInstances {
        /// The affected host.
        node: String,
        /// The workload whose instances fail; all workloads if unset.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        workload: Option<String>,
    },
    /// Starts an adversary.
    Admit {
        /// Name of the adversary; see [`crate::adversary::by_name`].
        adversary: String,
        /// The member that becomes malicious, or the host near which an unauthenticated attacker is located.
        node: String,
        /// The adversary's seed.
        seed: u64,
    },
    /// Submits a new or changed workload to the named host, or to the next running host if that host is down.
    Deploy(Box<Deploy>),
    /// Sets the topics for future submissions of a workload.
    Topics(TopicsLine),
    /// Adds a shared store to future submissions of a workload.
    Stores(StoresLine),
    /// Submits a job to the named host, or to the next running host if that host is down. Each task takes
    /// 20 ms.
    RunJob {
        /// The job's name.
        job: String,
        /// The host that receives the command.
        node: String,
        /// Number of tasks.
        tasks: u32,
        /// Number of tasks per batch.
        lot: u32,
        /// Names of the hosts that act as the job's coordinators.
        stewards: Vec<String>,
        /// The job whose output this job reads. Both must have the same number of tasks and batch size.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        from: Option<String>,
    },
    /// Publishes messages from a workload's replicas in round-robin order.
    Publish(PublishLine),
    /// Replaces the voters of an exclusive workload or a shared store. Has no effect unless the node that
    /// receives the command sees the previous voters as active.
    ChangeVoters {
        /// The workload.
        workload: String,
        /// The host that receives the command.
        node: String,
        /// The new voters.
        voters: Vec<String>,
    },
    /// Deletes a workload.
    Delete {
        /// The workload to delete.
        workload: String,
        /// The host that receives the command.
        node: String,
    },
    /// Cordons, drains or reopens a node.
    Cordon {
        /// The affected node.
        node: String,
        /// The node's new scheduling state: open, cordoned or drained.
        service: ServiceLine,
        /// The host that receives the command.
        at: String,
    },
    /// Sets a namespace's quota.
    Quota {
        /// The namespace.
        namespace: Namespace,
        /// Limits on the total resources of the namespace's replicas.
        bounds: Bounds,
        /// The host that receives the command.
        at: String,
    },
    /// Revokes a node's key with the root keys.
    RevokeNode {
        /// The node to revoke.
        node: String,
        /// The host that receives the command.
        at: String,
    },
    /// Revokes the second of the simulated mesh's two publisher keys. All nodes then stop the workloads whose
    /// releases that key signed.
    RevokePublisher {
        /// The host that receives the command.
        at: String,
    },
}

/// The desired state of a workload.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct Deploy {
    /// The workload's name.
    pub workload: String,
    /// The host that receives the command.
    pub node: String,
    /// Number of replicas.
    pub replicas: u32,
    /// Labels that a node must have, such as `tier=edge`.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub requires: String,
    /// Sequence number of the release. It must never decrease.
    #[serde(default = "default_release_sequence", skip_serializing_if = "is_default_release_sequence")]
    pub release: u64,
    /// Value of the workload's environment variable `VARIABLE`. Changing the value restarts the replicas.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub variable: u64,
    /// Size of the component, in bytes.
    #[serde(default = "default_component_bytes", skip_serializing_if = "is_default_component_bytes")]
    pub bytes: u64,
    /// Whether the release is signed by the second publisher key, which `RevokePublisher` revokes.
    #[serde(default, skip_serializing_if = "is_false")]
    pub second_publisher: bool,
    /// CPU required per replica, in thousandths of a core.
    #[serde(default = "default_cpu_milli", skip_serializing_if = "is_default_cpu_milli")]
    pub cpu_milli: u32,
    /// Average power draw per replica, in milliwatts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub power_milliwatt: Option<u32>,
    /// Placement preferences and constraints.
    #[serde(default, skip_serializing_if = "Policy::is_empty")]
    pub policy: Policy,
    /// Rollout settings. If unset, all slots are updated simultaneously.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rollout: Option<RolloutLine>,
    /// The workload's namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub namespace: Option<Namespace>,
    /// Policy that decides which holder keeps a slot after a partition.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reconcile: Option<Reconcile>,
    /// The workload's behaviour during a partition.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partition: Option<Contract>,
    /// Voters and lease duration, if the workload is exclusive work.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exclusive: Option<ExclusiveLine>,
    /// Whether the workload's instances always fail to start.
    #[serde(default, skip_serializing_if = "is_false")]
    pub bad: bool,
}

impl Deploy {
    /// Creates a small workload that can run on any node.
    pub fn new(workload: String, node: String, replicas: u32) -> Self {
        Self {
            workload,
            node,
            replicas,
            requires: String::new(),
            release: default_release_sequence(),
            variable: 0,
            bytes: default_component_bytes(),
            second_publisher: false,
            cpu_milli: default_cpu_milli(),
            power_milliwatt: None,
            policy: Policy::default(),
            rollout: None,
            namespace: None,
            reconcile: None,
            partition: None,
            exclusive: None,
            bad: false,
        }
    }
}

/// A workload's topics in a scenario file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct TopicsLine {
    /// The workload's name.
    pub workload: String,
    /// Topics that the workload may publish to.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub publishes: Vec<TopicFilter>,
    /// Topics that the workload subscribes to.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub subscribes: Vec<TopicFilter>,
}

/// The voters of a workload's shared store in a scenario file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct StoresLine {
    /// Name of the workload that uses the store.
    pub workload: String,
    /// Names of the store's voters: one, three or five hosts in the workload's zone.
    pub voters: Vec<String>,
}

/// A series of published messages in a scenario file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct PublishLine {
    /// The publishing workload.
    pub workload: String,
    /// The topic to which the messages are published.
    pub topic: String,
    /// Number of messages.
    #[serde(default = "default_message_count", skip_serializing_if = "is_default_message_count")]
    pub times: u32,
    /// Size of each message, in bytes.
    #[serde(default = "default_message_bytes", skip_serializing_if = "is_default_message_bytes")]
    pub bytes: u32,
    /// Time to live of each message, in seconds.
    #[serde(default = "default_lifetime_s", skip_serializing_if = "is_default_lifetime_s")]
    pub lifetime_s: u64,
    /// Priority of the messages: 0 for bulk, 1 for normal, 2 for expedited.
    #[serde(default = "default_urgency", skip_serializing_if = "is_default_urgency")]
    pub urgency: u8,
}

/// The settings of exclusive work in a scenario file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct ExclusiveLine {
    /// The hosts that grant leases for the workload's slots.
    pub voters: Vec<String>,
    /// Lease duration, in milliseconds.
    pub lease_ms: u64,
}

/// Rollout settings in a scenario file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub struct RolloutLine {
    /// Maximum number of slots that are updated concurrently. A slot counts as updating until its new
    /// revision has run for `settle_ms`.
    pub at_a_time: u32,
    /// How long an instance must run to count as settled, in milliseconds.
    pub settle_ms: u64,
}

/// A node's scheduling state ([`Service`]) in a scenario file: open, cordoned or drained.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ServiceLine {
    /// The node accepts work.
    Open,
    /// The node accepts no new work.
    Cordoned,
    /// The node's work moves to other nodes.
    Drained,
}

impl From<ServiceLine> for Service {
    fn from(line: ServiceLine) -> Self {
        match line {
            ServiceLine::Open => Self::Open,
            ServiceLine::Cordoned => Self::Cordoned,
            ServiceLine::Drained => Self::Drained,
        }
    }
}

impl Action {
    /// Returns the names of the hosts that this action refers to.
    pub fn hosts(&self) -> Vec<&str> {
        match self {
            Self::Crash(nodes)
            | Self::Start(nodes)
            | Self::Freeze(nodes)
            | Self::Thaw(nodes)
            | Self::Split(nodes)
            | Self::Join(nodes) => nodes.iter().map(String::as_str).collect(),
            Self::Cut { from, to } | Self::Mend { from, to } => {
                from.iter().chain(to).map(String::as_str).collect()
            }
            Self::Replace { node, by: other } | Self::Clone { node, on: other } => vec![node, other],
            Self::RevokeNode { node, at } | Self::Cordon { node, at, .. } => vec![node, at],
            Self::LoseGateways(node)
            | Self::ReturnGateways(node)
            | Self::Leave(node)
            | Self::FillDisk(node)
            | Self::FreeDisk(node)
            | Self::BackUp(node)
            | Self::RestoreBackup(node)
            | Self::DeleteStore(node)
            | Self::ForgetTime(node)
            | Self::Break(node)
            | Self::Repair(node)
            | Self::SlowDisk { node, .. }
            | Self::JumpClock { node, .. }
            | Self::FailInstances { node, .. }
            | Self::Admit { node, .. }
            | Self::Delete { node, .. }
            | Self::Quota { at: node, .. }
            | Self::RevokePublisher { at: node } => vec![node],
            Self::Deploy(deploy) => {
                let voters = deploy.exclusive.iter().flat_map(|exclusive| &exclusive.voters);
                [&deploy.node].into_iter().chain(voters).map(String::as_str).collect()
            }
            Self::RunJob { node, stewards: others, .. } | Self::ChangeVoters { node, voters: others, .. } => {
                [node].into_iter().chain(others).map(String::as_str).collect()
            }
            Self::Stores(line) => line.voters.iter().map(String::as_str).collect(),
            Self::MendAll | Self::Weather(_) | Self::Publish(_) | Self::Topics(_) => Vec::new(),
        }
    }
}

fn default_release_sequence() -> u64 {
    1
}

fn is_default_release_sequence(n: &u64) -> bool {
    *n == 1
}

fn is_zero(n: &u64) -> bool {
    *n == 0
}

fn default_component_bytes() -> u64 {
    1_000
}

fn is_default_component_bytes(n: &u64) -> bool {
    *n == default_component_bytes()
}

fn default_cpu_milli() -> u32 {
    100
}

fn is_default_cpu_milli(n: &u32) -> bool {
    *n == default_cpu_milli()
}

fn default_message_count() -> u32 {
    1
}

fn is_default_message_count(n: &u32) -> bool {
    *n == default_message_count()
}

fn default_message_bytes() -> u32 {
    100
}

fn is_default_message_bytes(n: &u32) -> bool {
    *n == default_message_bytes()
}

fn default_lifetime_s() -> u64 {
    24 * 3_600
}

fn is_default_lifetime_s(n: &u64) -> bool {
    *n == default_lifetime_s()
}

fn default_urgency() -> u8 {
    1
}

fn is_default_urgency(n: &u8) -> bool {
    *n == default_urgency()
}

fn is_false(b: &bool) -> bool {
    !*b
}
