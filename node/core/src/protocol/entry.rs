//! Local state that a node persists in addition to its records: the jobs that it coordinates, the data that
//! it stores, and queued messages.

use crate::job;
use crate::job::assignment::BatchOrder;
use crate::messaging::custody::CustodyEntry;
use crate::messaging::queue::QueueEntry;
use crate::protocol::mirror::MirrorState;
use crate::protocol::progress::ProgressMark;
use crate::protocol::register::RegisterEntry;
use crate::protocol::spares::FinishedJob;
use crate::protocol::vault;
use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};
use orbweave_model::{Hash, NodeId, Wall, WorkloadName};

#[allow(deprecated)]
pub use crate::compat::wire::Entry;

/// An entry in a node's local database. A node skips a variant that it does not know.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum DatabaseEntry {
    /// State of a job.
    #[n(0)]
    Job(#[n(0)] job::Kept),
    /// An entry of a slot store, which holds the data of one replica of exclusive work.
    #[n(1)]
    SlotStore(#[n(0)] vault::VaultEntry),
    /// State of a message in the custody of a release up to 0.3.0.
    #[n(2)]
    Message(#[n(0)] CustodyEntry),
    /// An entry of a key-value store that a workload's replicas share.
    #[n(3)]
    Store(#[n(0)] StoreEntry),
    /// A batch that a node on scheduled links has accepted, with its receipt once it has run.
    #[n(16)]
    OnboardBatch(#[n(0)] BatchOrder, #[n(1)] Option<ByteVec>),
    /// The run and the batch count of the last process that wrote data or votes.
    #[n(32)]
    Progress(#[n(0)] u64, #[n(1)] u64),
    /// The final batch count of each earlier run, and the start time up to which runs are forgotten.
    #[n(33)]
    EarlierRuns(#[n(0)] Vec<(u64, u64)>, #[n(1)] Wall),
    /// The latest marks that a peer has sent.
    #[n(34)]
    PeerProgress(#[n(0)] NodeId, #[n(1)] Vec<ProgressMark>),
    /// The driver dropped damaged parts of the database.
    #[n(35)]
    Damaged,
    /// Another zone: its name, its last leader, its number of nodes, and the last contact with it.
    #[n(36)]
    Zone(#[n(0)] String, #[n(1)] NodeId, #[n(2)] u32, #[n(3)] Option<ZoneContact>),
    /// A spare copy of a finished job.
    #[n(37)]
    FinishedJob(#[n(0)] Box<FinishedJob>),
    /// The component that last ran on this node for a workload.
    #[n(38)]
    LastComponent(#[n(0)] WorkloadName, #[n(1)] Hash),
    /// A value in a mirror.
    #[n(39)]
    MirrorValue(#[n(0)] RegisterEntry),
    /// The state of the mirror of a workload's stores that were created at the given time.
    #[n(40)]
    Mirror(#[n(0)] WorkloadName, #[n(1)] Wall, #[n(2)] MirrorState),
    /// A part of a queue of messages.
    #[n(41)]
    Queue(#[n(0)] QueueEntry),
    /// The revision of a workload that this site was last allowed to run.
    #[n(42)]
    KeptRevision(#[n(0)] WorkloadName, #[n(1)] Box<KeptRevision>),
    /// The revision of a workload that this site ran before the deviation of the given generation, and its author.
    #[n(43)]
    BeforeDeviation(
        #[n(0)] WorkloadName,
        #[n(1)] u64,
        #[n(2)] Box<super::workload::Revision>,
        #[n(3)] orbweave_model::PublicKey,
    ),
}

/// What a site keeps running while it holds updates.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct KeptRevision {
    /// The mark of the newest revision, if the site has been allowed to start it.
    #[n(0)]
    pub started_mark: Option<u64>,
    #[n(1)]
    pub revision: super::workload::Revision,
    #[n(2)]
    pub config: std::collections::BTreeMap<String, String>,
}

/// What a node keeps of another zone's summaries after they have expired.
#[doc(hidden)]
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct ZoneContact {
    /// The time of the leader's last summary.
    #[n(0)]
    pub last_seen: Wall,
    /// The gateways, each with its addresses.
    #[n(1)]
    pub gateways: Vec<(NodeId, Vec<String>)>,
}

/// An entry that a voter persists for a workload's shared stores.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum StoreEntry {
    /// The state of one register, that is, one key of a store.
    #[n(0)]
    Register(#[n(0)] RegisterEntry),
    /// An upper limit on the Paxos ballots that this voter has promised for a workload's stores. The limit is
    /// a time in microseconds, because ballots are timestamps.
    #[n(1)]
    Promised(#[n(0)] WorkloadName, #[n(1)] u64),
}
