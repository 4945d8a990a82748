//! Containers of objects.

use minicbor::{Decode, Encode};

/// A container of objects. It has one place: the mesh, a folder, or a bucket on a server.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default, Encode, Decode)]
#[cbor(map)]
#[non_exhaustive]
pub struct ContainerUse {
    /// The name that a node's operator gave a folder of the node.
    #[n(0)]
    pub folder: Option<String>,
    /// A bucket that speaks S3, such as `https://s3.example.com/photos`.
    #[n(1)]
    pub s3: Option<String>,
    /// The region of the bucket, where its host does not say it.
    #[n(2)]
    pub region: Option<String>,
    /// The file in the node's state directory that has the login.
    #[n(3)]
    pub secret: Option<String>,
    /// Of one that nodes of the mesh keep, and the workload's replicas share: the bytes that it may hold.
    #[n(4)]
    pub mesh: Option<u64>,
}

/// A provider to try.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(map)]
pub struct Trial {
    /// Identifies the nodes' reports on it.
    #[n(0)]
    pub id: u64,
    /// The provider.
    #[n(1)]
    pub container: ContainerUse,
}
