//! Node events, which are streamed one per line to operators, `deploy --wait` and tests.

use orbweave_model::{InstanceId, NodeId, WorkloadName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

/// An observation, decision or action of a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Event {
    /// The time of the event on the node's wall clock, in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// The node that reported the event.
    pub node: NodeId,
    /// The kind of event.
    pub kind: EventKind,
    /// The workload that the event concerns.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub workload: Option<WorkloadName>,
    /// The slot that the event concerns.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub slot: Option<u32>,
    /// The epoch of the claim that the event concerns. Epochs order the competing claims on a replica slot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub epoch: Option<u64>,
    /// The instance that the event concerns.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub instance: Option<InstanceId>,
    /// Another node that the event concerns.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub about: Option<NodeId>,
    /// The duration of the operation in milliseconds, if applicable.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub took_ms: Option<u64>,
    /// A human-readable description of the event.
    pub text: String,
    /// The cause of the event, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<String>,
}

impl Event {
    /// Creates an event with all optional fields unset.
    pub fn new(at_ms: u64, node: NodeId, kind: EventKind, text: impl Into<String>) -> Self {
        Self {
            at_ms,
            node,
            kind,
            workload: None,
            slot: None,
            epoch: None,
            instance: None,
            about: None,
            took_ms: None,
            text: text.into(),
            cause: None,
        }
    }
}

/// The kinds of event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum EventKind {
    /// The node has started and is serving requests.
    NodeReady,
    /// A link to a peer came up.
    LinkUp,
    /// A link to a peer went down.
    LinkDown,
    /// A peer's connection was rejected.
    PeerRefused,
    /// A member is alive.
    MemberUp,
    /// A member missed its probes.
    MemberSuspect,
    /// A member was declared down.
    MemberDown,
    /// A node joined with a ticket.
    NodeJoined,
    /// This node accepted a workload's specification.
    WorkloadAccepted,
    /// This node accepted a workload's deletion.
    WorkloadDeleted,
    /// A slot was offered to a node.
    OfferSent,
    /// A node accepted the offer of a slot.
    OfferAccepted,
    /// A node rejected the offer of a slot; `cause` gives the reason.
    OfferRefused,
    /// This node claimed a slot and persisted the claim.
    Claim,
    /// This node released its claim on a slot.
    ClaimReleased,
    /// A component is being fetched.
    FetchStarted,
    /// A component was fetched and verified.
    FetchDone,
    /// Fetching a component failed, and will be retried.
    FetchFailed,
    /// A component was compiled, or found in the compilation cache.
    Compiled,
    /// An instance started.
    Started,
    /// An instance failed to start, or exited.
    Failed,
    /// An instance sent its first response.
    AnsweredFirstRequest,
    /// An instance finished its pending requests.
    Drained,
    /// An instance was stopped.
    Stopped,
    /// A release or its component was rejected; `cause` gives the reason.
    ReleaseRefused,
    /// A record was rejected; `cause` gives the reason.
    RecordRefused,
    /// A request was retried on another replica.
    RequestRetried,
    /// This node lost contact with most of its zone, and suspects that the fault is its own.
    SelfDoubt,
    /// This node no longer suspects its own connectivity: contact returned, or the suspicion timed out.
    SelfDoubtOver,
    /// An operator took a node out of service, or returned it to service.
    Cordon,
    /// A namespace's quota changed, or a quota permits a different number of a workload's replicas.
    Quota,
    /// A new revision failed, and replicas are returning to the previous revision.
    RolledBack,
    /// Another zone is reachable.
    ZoneUp,
    /// Another zone is unreachable.
    ZoneLost,
    /// Another zone is split: its gateways follow different leaders.
    ZoneSplit,
    /// Slots of a workload were assigned to this zone.
    Allotted,
    /// A slot is moving to a new member.
    HandedOver,
    /// A submitted job was rejected.
    JobRefused,
    /// All batches of a job have finished.
    JobOver,
    /// This machine's clock has drifted from its peers' clocks, or is back in sync with them.
    Clock,
    /// Duplicate identity: another process is running with this node's key.
    Twin,
    /// Writes to the node's disk fail; `cause` gives the reason. The node accepts no new work until the disk
    /// recovers.
    DiskFailed,
    /// The node's disk accepts writes again.
    DiskBack,
    /// Messages are queued because no subscribing replica is running or reachable.
    MessagesWait,
    /// A message expired before it was delivered.
    MessageExpired,
    /// A message was dropped to free space for others.
    MessageDropped,
    /// This node has a problem; `cause` gives the fix.
    Trouble,
    /// An event of a kind that this version does not know.
    #[serde(other)]
    Unknown,
}

impl fmt::Display for EventKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Display the serialized name.
        let name = serde_json::to_value(self).ok();
        f.pad(name.as_ref().and_then(|v| v.as_str()).unwrap_or("unknown"))
    }
}
