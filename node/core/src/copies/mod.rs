//! One planner for the copies of everything that the mesh keeps.
//!
//! | Data | Holders | Repair |
//! |---|---|---|
//! | stores, objects, exclusive data | voters | `voters` elects a successor, which copies the data |
//! | secrets | the nodes that need them, and spares | a holder sends the value after a census |
//! | schedules | coordinators | a majority of them signs a handover |
//! | components, finished jobs, the audit log, tickets | [ranked nodes](plan) | a holder offers a [spare](spares) |
//!
//! [`CopyReport`] describes all of them in the same terms, and [`drain`] decides from the same state whether a node
//! can be stopped.

mod blobs;
pub mod drain;
mod jobs;
mod ledgers;
pub(crate) mod plan;
mod spares;
#[cfg(test)]
mod tests;

pub use crate::protocol::spares::{FinishedJob, HeldKey, Ledger, SpareFetch};
pub(crate) use spares::{Duty, SpareSources, Spares};

use orbweave_model::NodeId;
use strum::{IntoStaticStr, VariantArray};

/// A kind of data of which the mesh keeps copies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, IntoStaticStr, VariantArray)]
#[strum(serialize_all = "kebab-case")]
pub enum DataKind {
    /// A workload's stores and containers.
    Store,
    /// The data of exclusive work.
    ExclusiveData,
    /// The value of a secret.
    Secret,
    /// A schedule, with its component and input.
    Schedule,
    /// A component of a workload's current or previous revision.
    Component,
    /// The name and the results of a finished job.
    Job,
    /// The audit log.
    AuditLog,
    /// The join tickets.
    Tickets,
}

impl DataKind {
    /// All kinds.
    pub const ALL: &[Self] = Self::VARIANTS;
}

/// The copies of one piece of data, as this node sees them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CopyReport {
    /// The kind of data.
    pub kind: DataKind,
    /// The name of the workload, secret, schedule or job.
    pub name: String,
    /// The number of copies that are known to exist.
    pub held: usize,
    /// The number of copies that the present nodes can keep.
    pub wanted: usize,
    /// The nodes to which the next copies go, where they are known.
    pub next_holders: Vec<NodeId>,
    /// Whether a spare copy has been missing for longer than a transfer should take.
    pub is_overdue: bool,
}

impl CopyReport {
    /// Returns a phrase that names the data.
    pub fn subject(&self) -> String {
        let name = &self.name;
        match self.kind {
            DataKind::Store | DataKind::ExclusiveData => format!("the data of {name}"),
            DataKind::Secret => format!("the secret {name}"),
            DataKind::Schedule => format!("the schedule {name}"),
            DataKind::Component => format!("a component of {name}"),
            DataKind::Job => format!("the results of the job {name}"),
            DataKind::AuditLog => "the audit log".to_owned(),
            DataKind::Tickets => "the join tickets".to_owned(),
        }
    }
}
