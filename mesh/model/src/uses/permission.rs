//! Permissions that a workload gives to the workloads of other namespaces.

use minicbor::{Decode, Encode};
use serde::Serialize;

/// Maximum number of permissions that one workload gives.
pub const PERMISSIONS_MAX: usize = 128;

/// One entry of a manifest's `allow` section.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Encode, Decode, Serialize)]
#[cbor(map)]
pub struct Permission {
    /// The field of the section, such as `secrets`. An unknown field allows nothing.
    #[n(0)]
    pub field: String,
    /// The resource within the owner's namespace. Empty for `calls`.
    #[n(1)]
    pub resource: String,
    /// The other workload, as `NAMESPACE--NAME` or `NAMESPACE--*`.
    #[n(2)]
    pub caller: String,
}
