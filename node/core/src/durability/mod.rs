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
    ChangeReport, GroupKind, GroupReport, Health, Obstacle, Risk, RiskKind, StoreUsage, VoterReport,
    VoterState,
};
pub use roster::VoterOrder;

use crate::io::CommandId;
use crate::register::StoreOutcome;
use std::time::Duration;

/// Number of copies that the mesh keeps of each store, given enough nodes.
pub const COPIES: usize = 3;
/// The default time for which a voter may be dead before it is replaced.
pub const REPLACE_AFTER: Duration = Duration::from_secs(5 * 60);
/// The minimum time before a voter is replaced if it was drained with its data kept in place.
pub const MAINTENANCE_TIME: Duration = Duration::from_secs(3_600);

/// Work for the driver, from [`Node::poll_store_event`](crate::Node::poll_store_event).
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StoreEvent {
    /// An operation has completed.
    Completed {
        /// The ID of the operation.
        id: CommandId,
        /// The result of the operation.
        result: Result<StoreOutcome, StoreError>,
    },
    /// This node needs an object's bytes. Report the result with
    /// [`Node::object_fetched`](crate::Node::object_fetched), exactly once.
    FetchObject(Box<ObjectFetch>),
}
