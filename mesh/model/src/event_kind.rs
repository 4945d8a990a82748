//! The kinds of event that a node reports. The core, the drivers and the admin API share this one list.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;
use strum::VariantArray;

/// The kind of an event.
// The core's kinds precede `NodeReady`, and the drivers' kinds follow it.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema, VariantArray,
)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum EventKind {
    /// A link to a peer came up.
    LinkUp,
    /// A link to a peer went down.
    LinkDown,
    /// A member is alive.
    MemberUp,
    /// A member missed its probes.
    MemberSuspect,
    /// A member was declared down.
    MemberDown,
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
    /// An instance finished its pending requests.
    Drained,
    /// An instance was stopped.
    Stopped,
    /// A release or its component was rejected; `cause` gives the reason.
    ReleaseRefused,
    /// A record was rejected; `cause` gives the reason.
    RecordRefused,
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
    /// A zone added or removed replicas because of their load.
    Scaled,
    /// A node is comparing a new revision that fails requests with the previous one.
    RevisionTested,
    /// The node has started and is serving requests.
    NodeReady,
    /// A peer's connection was rejected.
    PeerRefused,
    /// A node joined with a ticket.
    NodeJoined,
    /// An instance sent its first response.
    AnsweredFirstRequest,
    /// A request was retried on another replica.
    RequestRetried,
    /// This node has a problem; `cause` gives the fix.
    Trouble,
    /// An external provider responds again after an outage.
    ProviderRecovered,
    /// A store has all its copies again.
    CopiesRestored,
    /// The voters of a store or of exclusive work are changing, or have changed.
    VotersChanged,
    /// An event of a kind that this version does not know.
    #[serde(other)]
    Unknown,
}

impl EventKind {
    /// Returns the kinds that the sans-IO core reports, and that a simulation can therefore produce.
    #[doc(hidden)]
    pub fn of_core() -> impl Iterator<Item = Self> {
        Self::VARIANTS.iter().copied().take_while(|kind| *kind != Self::NodeReady)
    }
}

/// Displays the name that the kind has in JSON.
impl fmt::Display for EventKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}
