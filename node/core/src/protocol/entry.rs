//! Local state that a node persists in addition to its records: the jobs that it coordinates, the data that
//! it stores, and queued messages.

use crate::job;
use crate::messaging::custody::CustodyEntry;
use crate::protocol::register::RegisterEntry;
use crate::protocol::vault;
use minicbor::{Decode, Encode};
use orbweave_model::WorkloadName;

/// An entry in a node's local database.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Entry {
    /// State of a job.
    #[n(0)]
    Job(#[n(0)] job::Kept),
    /// An entry of a slot store, which holds the data of one replica of exclusive work.
    #[n(1)]
    Vault(#[n(0)] vault::VaultEntry),
    /// State of a message in this node's custody.
    #[n(2)]
    Message(#[n(0)] CustodyEntry),
    /// An entry of a key-value store that a workload's replicas share.
    #[n(3)]
    Store(#[n(0)] StoreEntry),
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
