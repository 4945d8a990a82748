//! Decides whether a drained node can be stopped.
//!
//! The decision needs the reports of several nodes. A driver starts an [`Inquiry`], and passes it to
//! [`Node::assess_drain`](crate::Node::assess_drain) until that returns a [`Verdict`] rather than further queries.

mod assess;
#[cfg(test)]
mod tests;

pub(crate) use assess::DrainFacts;

use minicbor::{Decode, Encode};
use orbweave_model::{Hash, NodeId, WorkloadName};
use std::collections::BTreeMap;

/// Maximum length of each list of names in a [`DrainReport`].
pub(crate) const REPORTED_NAMES_MAX: usize = 64;

/// The state of one assessment of a drain.
#[derive(Debug)]
pub struct Inquiry {
    /// The drained node.
    pub drained: NodeId,
    /// The nodes of all zones, as far as the driver knows them.
    pub nodes: Vec<KnownNode>,
    /// The replies so far.
    pub replies: BTreeMap<NodeId, Reply>,
    /// The result of this node's census of secrets, once it was requested.
    pub secrets_at_risk: Option<Vec<SecretAtRisk>>,
}

/// A node of any zone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KnownNode {
    /// Its ID.
    pub id: NodeId,
    /// Its name.
    pub name: String,
    /// Its zone.
    pub zone: String,
    /// Its state.
    pub presence: Presence,
    /// Whether it is neither cordoned nor drained, nor on scheduled links.
    pub can_take_data: bool,
}

/// Whether a node is running.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Presence {
    /// It responds.
    Alive,
    /// It is suspected, or between contacts.
    Unknown,
    /// It was declared down.
    Down,
    /// It was stopped.
    Left,
}

/// What the driver does next.
#[derive(Debug)]
pub enum Step {
    /// Query these nodes for their reports, and add every reply to the inquiry.
    Query(Vec<QueriedNode>),
    /// Take a census of the secrets, and add the result to the inquiry.
    CountSecrets,
    /// The inquiry has ended.
    Done(Verdict),
}

/// A node to query, which may be this one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueriedNode {
    /// Its ID.
    pub id: NodeId,
    /// Its name.
    pub name: String,
    /// Its zone, if that is not this node's.
    pub remote_zone: Option<String>,
}

/// Whether a drained node can be stopped, and what that would cost.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Verdict {
    /// The reasons not to stop the node now. Empty if it can be stopped.
    pub blockers: Vec<Blocker>,
    /// Side effects that do not block.
    pub notes: Vec<String>,
    /// Whether some notes may become obsolete within a few seconds.
    pub may_improve: bool,
    /// Whether a note names something that may exist only on the node's disk.
    pub needs_disk: bool,
}

/// A reason not to stop a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Blocker {
    /// A description of the risk.
    pub text: String,
    /// The action that the operator must take. `None` while the mesh is resolving the blocker itself.
    pub fix: Option<String>,
}

impl Blocker {
    fn new_self_resolving(text: String) -> Self {
        Self { text, fix: None }
    }
}

/// A secret that has too few copies without a given node.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(array)]
pub struct SecretAtRisk {
    /// The secret's name.
    #[n(0)]
    pub name: String,
    /// The number of copies on other nodes.
    #[n(1)]
    pub other_copies: u32,
    /// Whether the mesh will make another copy.
    #[n(2)]
    pub waiting_helps: bool,
}

/// A copy that is being made.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub(crate) struct PendingCopy {
    #[n(0)]
    pub subject: String,
    /// The names of the nodes that have not confirmed it.
    #[n(1)]
    pub recipients: Vec<String>,
    #[n(2)]
    pub is_overdue: bool,
}

/// A node's response to a query about whether a drained node can be stopped. Nodes other than the drained
/// node fill in only `cordon_generation`, `stored_components`, `live_members`, `workloads_needing_node`, `unchecked_stores` and
/// `unfinished_jobs_needing_node`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct DrainReport {
    /// The generation of the reporting node's newest cordon record for the drained node.
    #[n(0)]
    pub(crate) cordon_generation: u64,
    #[n(1)]
    pub(crate) replica_count: u32,
    #[n(2)]
    pub(crate) queued_message_count: u64,
    /// Number of queued messages that no other node can take over.
    #[n(3)]
    pub(crate) stranded_message_count: u64,
    /// Unfinished jobs that need the drained node, because their other coordinators do not form a majority.
    #[n(4)]
    pub(crate) unfinished_jobs_needing_node: Vec<WorkloadName>,
    /// Finished jobs that need the drained node, because their other coordinators do not form a majority.
    #[n(5)]
    pub(crate) finished_jobs_needing_node: Vec<WorkloadName>,
    /// The drained node's secrets that have too few copies on other nodes.
    #[n(6)]
    pub(crate) secrets_at_risk: Vec<SecretAtRisk>,
    /// The workload components that the reporting node stores.
    #[n(7)]
    pub(crate) stored_components: Vec<Hash>,
    /// A subset of the live members of the reporting node's zone. The querying node uses it to detect newly
    /// joined members that are missing from its own view.
    #[n(8)]
    pub(crate) live_members: Option<Vec<NodeId>>,
    /// The workloads whose data still needs the drained node, according to the reporting node. It is
    /// included because the querying node's view may be out of date.
    #[n(9)]
    pub(crate) workloads_needing_node: Option<Vec<WorkloadName>>,
    /// The schedules that the drained node coordinates, each with whether the other coordinators are a majority.
    #[n(10)]
    pub(crate) coordinated_schedules: Option<Vec<(WorkloadName, bool)>>,
    /// The data whose next copy the drained node is still waiting for.
    #[n(11)]
    pub(crate) pending_copies: Option<Vec<PendingCopy>>,
    /// The data that no other node can take from the drained node.
    #[n(12)]
    pub(crate) lone_copies: Option<Vec<String>>,
    /// Whether the drained node does not know yet what it must hand over, as just after a start.
    #[n(13)]
    pub(crate) is_counting_copies: Option<bool>,
    /// The drained node's key files that exist nowhere else.
    #[n(14)]
    pub(crate) lone_keys: Option<Vec<String>>,
    /// The workloads whose copy on the reporting node may be damaged, and may need that of the drained node for a
    /// repair.
    #[n(15)]
    pub(crate) unchecked_stores: Option<Vec<WorkloadName>>,
}

/// The result of querying a node about a drain.
#[derive(Debug, Clone)]
pub enum Reply {
    /// The node's report.
    Report(Box<DrainReport>),
    /// The node runs an older release of Orbweave that does not support the drain query.
    UnsupportedVersion,
    /// The node is listed as alive, but did not respond.
    Unresponsive,
    /// The node is stopped or dead, and was not queried.
    NotRunning,
}

impl Reply {
    /// Returns whether a voter has received the drain record of this generation, and sees no risk to `workload`.
    pub(crate) fn confirms_drain(&self, cordon_generation: u64, workload: &WorkloadName) -> bool {
        match self {
            Self::Report(report) => {
                let needing = report.workloads_needing_node.as_deref().unwrap_or_default();
                let may_be_truncated = needing.len() >= REPORTED_NAMES_MAX;
                report.cordon_generation >= cordon_generation
                    && !may_be_truncated
                    && !needing.contains(workload)
            }
            // Such a voter elects no successors.
            Self::UnsupportedVersion => true,
            Self::Unresponsive | Self::NotRunning => false,
        }
    }
}
