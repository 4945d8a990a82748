//! Types for replicated data: its records and messages, and the errors, object transfers and reports that
//! drivers and the simulator use.

mod error;
pub(crate) mod extension;
mod objects;
mod report;
pub(crate) mod roster;

pub use error::StoreError;
pub use objects::{FetchOutcome, ObjectFetch, UploadQuorum};
pub use report::{
    ConcurrentVersion, NodeStopRisk, NodeStopRiskKind, SetAsideReport, StoreUsage, ValueDamageReport,
    VoterChangeObstacle, VoterChangeReport, VoterGroupHealth, VoterGroupKind, VoterGroupReport, VoterProblem,
    VoterReport, VoterState,
};
pub use roster::VoterChangeRequest;

use crate::io::CommandId;
use crate::register::StoreOutcome;
use std::time::Duration;

/// Number of copies that the mesh keeps of each store, given enough nodes.
pub const TARGET_COPY_COUNT: usize = 3;
/// The default time for which a voter may be dead before it is replaced.
pub const DEFAULT_VOTER_REPLACEMENT_DELAY: Duration = Duration::from_secs(5 * 60);
/// Minimum delay before the mesh replaces a voter that is drained for maintenance. Such a voter keeps its
/// copy of the data.
pub const MAINTENANCE_REPLACEMENT_DELAY: Duration = Duration::from_secs(3_600);

/// A result or request that the store subsystem passes to the driver. Returned by
/// [`Node::poll_store_event`](crate::Node::poll_store_event).
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StoreEvent {
    /// A store operation has completed.
    Completed {
        /// The ID of the operation.
        id: CommandId,
        /// The result of the operation.
        result: Result<StoreOutcome, StoreError>,
    },
    /// A request that the driver fetch an object's contents to this node. The driver must report the result
    /// exactly once, with [`Node::on_object_fetched`](crate::Node::on_object_fetched).
    FetchObject(Box<ObjectFetch>),
}
