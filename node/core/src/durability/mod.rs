//! Types for replicated data: its records and messages, and the errors, object transfers and reports that
//! drivers and the simulator use.

mod error;
mod objects;
mod report;
pub(crate) mod roster;

pub use error::StoreError;
pub use objects::{FetchOutcome, ObjectFetch, UploadQuorum};
pub use report::{
    ConcurrentVersion, NodeStopRisk, NodeStopRiskKind, SetAsideReport, StoreUsage, ValueDamageReport,
    VoterChangeObstacle, VoterChangeReport, VoterGroupHealth, VoterGroupKind, VoterGroupReport, VoterHome,
    VoterProblem, VoterReport, VoterState, describe_suitable_nodes,
};
pub use roster::VoterChangeRequest;

use std::time::Duration;

/// Number of copies that the mesh keeps of each store, given enough nodes.
pub const TARGET_COPY_COUNT: usize = 3;
/// The default time for which a voter may be dead before it is replaced.
pub const DEFAULT_VOTER_REPLACEMENT_DELAY: Duration = Duration::from_secs(5 * 60);
/// Minimum delay before the mesh replaces a voter that is drained for maintenance. Such a voter keeps its
/// copy of the data.
pub const MAINTENANCE_REPLACEMENT_DELAY: Duration = Duration::from_secs(3_600);
