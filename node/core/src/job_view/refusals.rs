//! The reasons why a coordinator refuses a job.

use super::TicketError;
use crate::job::JOBS_MAX;
use crate::job::message::name_taken_message;
use orbweave_model::{NodeId, WorkloadName};

/// The reason why this node refuses to coordinate a job.
#[derive(Debug, thiserror::Error)]
pub(crate) enum JobAdmissionError {
    #[error("{}", name_taken_message(.name))]
    NameTaken { name: WorkloadName },
    #[error(
        "a job named {name} has already finished, and is not run again; its output was deleted to free \
         capacity for other jobs"
    )]
    FinishedAndEvicted { name: WorkloadName },
    #[error("node {} already coordinates {JOBS_MAX} unfinished jobs", .node.short())]
    TooManyUnfinishedJobs { node: NodeId },
    #[error(
        "the quota of namespace {namespace} allows {jobs_max} unfinished jobs on each node: wait until one has \
         finished, or cancel one"
    )]
    Quota { namespace: String, jobs_max: u64 },
    #[error("node {} cannot accept another job, because it already keeps the maximum number of finished jobs on \
         record: try again when some have expired", .node.short())]
    TooManyTombstones { node: NodeId },
    #[error(transparent)]
    InvalidTicket(#[from] TicketError),
}
