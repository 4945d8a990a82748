//! Messages that nodes exchange about jobs. A message arrives whole or not at all, and may be longer than a
//! datagram.

use crate::job::outcome::{JobReport, LotReport};
use crate::job::ticket::Pack;
use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};
use orbweave_model::{Hash, WorkloadName};

/// The prefix of a coordinator's refusal message when another job has the same name. The text must not
/// change, because nodes of the first Orbweave release send it and nothing else distinguishes this refusal
/// from others.
const NAME_TAKEN_PREFIX: &str = "there is another job of the name ";

/// Returns the refusal for a job whose name is already in use.
pub(crate) fn name_taken_message(name: &WorkloadName) -> String {
    format!("{NAME_TAKEN_PREFIX}{name}, and a job is not run twice: see `orbweave job get {name}`")
}

/// Returns whether a coordinator's refusal means that the job's name is already in use.
pub(crate) fn is_name_taken(why: &str) -> bool {
    why.starts_with(NAME_TAKEN_PREFIX)
}

/// A message between nodes about a job. A node ignores variants from a newer version, because it cannot
/// decode them.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum JobMessage {
    /// Requests that a coordinator accept the job with this ticket.
    #[n(0)]
    Take(#[n(0)] ByteVec),
    /// A coordinator's response to a request to accept a job (`Take`). Contains the job's name, the ticket's
    /// digest, and the reason for a refusal. If the reason is `None`, the coordinator has persisted the job
    /// with all inputs.
    #[n(1)]
    Taken(#[n(0)] WorkloadName, #[n(1)] Hash, #[n(2)] Option<String>),
    /// Requests that a worker run a batch. Contains the job's name, the batch index, and the ticket if the
    /// worker may lack it. If the tasks read another job's output, also contains references to that output.
    #[n(2)]
    Run(#[n(0)] WorkloadName, #[n(1)] u32, #[n(2)] Option<ByteVec>, #[n(3)] Option<Vec<Pack>>),
    /// A worker's response to a request to run a batch. Contains the job's name, the batch index and the
    /// response.
    #[n(3)]
    Ran(#[n(0)] WorkloadName, #[n(1)] u32, #[n(2)] Ran),
    /// Notifies a worker that the given batch of the job has a final result, so the worker can discard the
    /// batch.
    #[n(4)]
    Over(#[n(0)] WorkloadName, #[n(1)] u32),
    /// A message between the coordinators of a job, with the job's name and identity hash. The hash is needed
    /// because two jobs may be submitted concurrently under one name.
    #[n(5)]
    Among(#[n(0)] WorkloadName, #[n(1)] Hash, #[n(2)] StewardMessage),
    /// Notifies a coordinator that the job with this ticket is accepted, because a majority of the
    /// coordinators have stored it. No other job with the same name can then have been accepted.
    #[n(6)]
    Held(#[n(0)] ByteVec),
    /// Requests a coordinator's report on a job, starting at the given batch.
    #[n(7)]
    Tell(#[n(0)] WorkloadName, #[n(1)] u32),
    /// A coordinator's report on a job, sent in response to a report request (`Tell`).
    #[n(8)]
    Told(#[n(0)] WorkloadName, #[n(1)] JobReport),
    /// Reports that the sender lost its database. Requests the tickets of the jobs that the sender and the
    /// receiver both coordinate.
    #[n(9)]
    Forgot,
}

/// A message from one job coordinator to another.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum StewardMessage {
    /// Requests that the receiver record a batch's final result under a ballot (Paxos accept).
    #[n(0)]
    Record(#[n(0)] LotReport),
    /// Confirms that a batch's final result is durable (Paxos accepted). Contains the batch index and the
    /// ballot. Sent in response to `Record`.
    #[n(1)]
    Recorded(#[n(0)] u32, #[n(1)] u64),
    /// Requests a promise that the receiver will record no more results under a ballot lower than the given
    /// one (Paxos prepare).
    #[n(2)]
    Prepare(#[n(0)] u64),
    /// The response to `Prepare`, sent once the promise is durable. Contains the promised ballot and the
    /// batch results recorded so far.
    #[n(3)]
    Promised(#[n(0)] u64, #[n(1)] Vec<LotReport>),
    /// The leader's heartbeat, sent every few seconds. Contains the leader's ballot, and whether all batches
    /// have a final result.
    #[n(4)]
    Leads(#[n(0)] u64, #[n(1)] bool),
    /// Rejects a request whose ballot is too low. Contains the higher ballot that the sender has promised.
    #[n(5)]
    Outdated(#[n(0)] u64),
    /// Reports that the sender lost its persisted state, and requests the receiver's promised ballot and
    /// recorded batch results.
    #[n(6)]
    Recall,
    /// The response to a state recovery request (`Recall`), sent once the reported state is durable. Contains
    /// the highest promised ballot, the recorded batch results, and whether those results are known to be
    /// complete.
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
