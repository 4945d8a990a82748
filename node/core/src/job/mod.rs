//! Jobs: a component runs to completion once for each of many tasks, and leaves signed receipts.
//!
//! A job is not a replicated record: only the nodes involved in it receive it. Its ticket, signed by an
//! operator, names up to three *coordinators* (`stewards` in the API). The job is accepted once a majority of
//! them have persisted it with all inputs. The leading coordinator dispatches the tasks in batches (`lots` in
//! the API) to *workers*. A worker runs a batch and signs a receipt for its output, and the coordinators
//! persist the receipt.
//!
//! The coordinators keep one register per batch, decided by Paxos (Lamport, 1998). The leader has a ballot,
//! and dispatches nothing until a majority of the coordinators have promised to follow it. The value that a
//! majority recorded under one ballot is the batch's conclusion, under all later leaders. A batch may run
//! more than once, but has only one conclusion.

pub(crate) mod assignment;
pub mod message;
pub mod outcome;
pub mod pack;
pub mod source;
pub mod ticket;

use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};
use orbweave_model::{Wall, WorkloadName};
use outcome::{Conclusion, LotReport};

/// Maximum number of unfinished jobs that one node coordinates at a time.
pub const JOBS_MAX: usize = 1_024;
/// Maximum number of jobs that one node keeps, and of their batches in total.
pub(crate) const KEPT_JOBS_MAX: usize = 16_384;
pub(crate) const KEPT_BATCHES_MAX: usize = JOBS_MAX * ticket::LOTS_MAX as usize;
/// Maximum number of jobs that a node lists, newest first. Older jobs can still be looked up by name.
pub const LISTED_MAX: usize = 64;

/// The Paxos register of one batch: the accepted final result and its ballot.
#[derive(Debug, Clone)]
pub(crate) struct BatchRegister {
    pub ballot: u64,
    pub conclusion: Conclusion,
    /// Whether the register is persisted. A register is omitted from job reports until it is persisted.
    pub is_durable: bool,
}

/// A piece of job state that a job coordinator persists on disk.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Kept {
    /// The job's signed ticket.
    #[n(0)]
    Ticket(#[n(0)] ByteVec),
    /// The highest ballot that the coordinator has promised for the job.
    #[n(1)]
    Promised(#[n(0)] WorkloadName, #[n(1)] u64),
    /// The final result that the coordinator has recorded for one batch of the job.
    #[n(2)]
    Lot(#[n(0)] WorkloadName, #[n(1)] LotReport),
    /// A marker that the job has finished: all its batches have a final result.
    #[n(3)]
    Over(#[n(0)] WorkloadName),
    /// A tombstone for a finished job that was evicted to free capacity. Its name stays reserved until the
    /// given time.
    #[n(4)]
    Gone(#[n(0)] WorkloadName, #[n(1)] Wall),
}

impl Kept {
    /// Returns the storage key of a job's entry. A later entry with the same key replaces the earlier one.
    pub(crate) fn key(name: &WorkloadName, suffix: &str) -> Vec<u8> {
        format!("{name} {suffix}").into_bytes()
    }
}
