//! The source job: a job whose output is the input of another job.

use crate::job::ticket::{OUTPUTS_BYTES_MAX, Pack};
use minicbor::{Decode, Encode};
use orbweave_model::{Hash, NodeId, WorkloadName};

/// A reference to a job whose output another job reads as its input.
#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Source {
    /// The name of the source job.
    #[n(0)]
    pub job: WorkloadName,
    /// The hash that distinguishes the source job from other jobs with the same name: see
    /// [`JobSpec::identity`](crate::job::ticket::JobSpec::identity).
    #[n(1)]
    pub identity: Hash,
    /// The coordinators of the source job.
    #[n(2)]
    pub stewards: Vec<NodeId>,
}

/// Returns whether the total size of the packs exceeds the maximum input size of a batch. The sizes come from
/// other nodes and are not trusted.
pub(crate) fn exceeds_input_limit(packs: &[Pack]) -> bool {
    packs.iter().map(|pack| pack.size).fold(0, u64::saturating_add) > OUTPUTS_BYTES_MAX
}
