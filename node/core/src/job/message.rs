//! Messages that nodes exchange about jobs. A message arrives whole or not at all, and may be longer than a
//! datagram.

use crate::job::outcome::{JobReport, LotReport};
use crate::job::ticket::Pack;
use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};
use orbweave_model::{Hash, WorkloadName};

/// The prefix of a coordinator's refusal when another job has the same name. It must not change: nodes of the
/// first release send this text, and nothing else distinguishes this refusal from others.
const NAME_TAKEN: &str = "there is another job of the name ";

/// Returns the refusal for a job whose name is already in use.
pub(crate) fn name_taken(name: &WorkloadName) -> String {
    format!("{NAME_TAKEN}{name}, and a job is not run twice: see `orbweave job get {name}`")
}

/// Returns whether a coordinator's refusal means that the job's name is already in use.
pub(crate) fn is_name_taken(why: &str) -> bool {
    why.starts_with(NAME_TAKEN)
}

/// A message about a job. Variants from a newer version are rejected harmlessly.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum JobMessage {
    /// Requests that a coordinator accept the job with this ticket.
    #[n(0)]
    Take(#[n(0)] ByteVec),
    /// The response to `Take`: the job's name, the ticket's digest, and the reason for a refusal. `None`
    /// means that the coordinator has persisted the job with all inputs.
    #[n(1)]
    Taken(#[n(0)] WorkloadName, #[n(1)] Hash, #[n(2)] Option<String>),
    /// Requests that a worker run a batch. Includes the ticket if the worker may lack it, and the output
    /// packs of the source job if the tasks read one.
    #[n(2)]
    Run(#[n(0)] WorkloadName, #[n(1)] u32, #[n(2)] Option<ByteVec>, #[n(3)] Option<Vec<Pack>>),
    /// A worker's response for a batch.
    #[n(3)]
    Ran(#[n(0)] WorkloadName, #[n(1)] u32, #[n(2)] Ran),
    /// Notifies a worker that the batch is concluded and can be discarded.
    #[n(4)]
    Over(#[n(0)] WorkloadName, #[n(1)] u32),
    /// A message between the coordinators of the job with this name and identity. The identity is needed
    /// because two jobs may be submitted concurrently under one name.
    #[n(5)]
    Among(#[n(0)] WorkloadName, #[n(1)] Hash, #[n(2)] StewardMessage),
    /// Notifies a coordinator that a majority has the job with this ticket, so no other job of that name was
    /// accepted.
    #[n(6)]
    Held(#[n(0)] ByteVec),
    /// Requests a coordinator's report on a job, starting at the given batch.
    #[n(7)]
    Tell(#[n(0)] WorkloadName, #[n(1)] u32),
    /// The response to `Tell`: the coordinator's report on the job.
    #[n(8)]
    Told(#[n(0)] WorkloadName, #[n(1)] JobReport),
    /// Reports that the sender lost its store, and requests the jobs that it coordinated together with the
    /// receiver.
    #[n(9)]
    Forgot,
}

/// A message from one job coordinator to another.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum StewardMessage {
    /// Requests that the receiver record a batch's conclusion under a ballot (Paxos accept).
    #[n(0)]
    Record(#[n(0)] LotReport),
    /// The response to `Record`: the conclusion of this batch is durable under this ballot.
    #[n(1)]
    Recorded(#[n(0)] u32, #[n(1)] u64),
    /// Requests a promise to record nothing more under a lower ballot (Paxos prepare).
    #[n(2)]
    Prepare(#[n(0)] u64),
    /// The response to `Prepare`: the promise is durable. Includes the conclusions recorded so far.
    #[n(3)]
    Promised(#[n(0)] u64, #[n(1)] Vec<LotReport>),
    /// The leader's heartbeat, sent every few seconds: its ballot, and whether all batches are concluded.
    #[n(4)]
    Leads(#[n(0)] u64, #[n(1)] bool),
    /// Rejects a request with a lower ballot, and reports the ballot that the sender has promised.
    #[n(5)]
    Outdated(#[n(0)] u64),
    /// Reports that the sender lost its persisted state, and requests the receiver's promise and recorded
    /// conclusions.
    #[n(6)]
    Recall,
    /// The response to `Recall`, sent once durable: the highest promised ballot, the recorded conclusions,
    /// and whether they are certainly complete.
    #[n(7)]
    Recalled(#[n(0)] u64, #[n(1)] Vec<LotReport>, #[n(2)] bool),
}

/// A worker's response to a request to run a batch.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Ran {
    /// The batch has run. Contains the worker's signed receipt.
    #[n(0)]
    Receipt(#[n(0)] ByteVec),
    /// The worker has no free capacity at the moment.
    #[n(1)]
    Busy,
    /// The worker cannot run the job, for the given reason.
    #[n(2)]
    Unable(#[n(0)] String),
    /// The job is unknown to the worker, which needs the ticket.
    #[n(3)]
    Unknown,
    /// The batch is running.
    #[n(4)]
    Working,
}
