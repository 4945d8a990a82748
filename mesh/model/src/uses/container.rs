//! Configuration of object containers.

use minicbor::{Decode, Encode};

/// The configuration of a workload's object container. It has exactly one provider: the mesh, a directory on
/// the node, or an S3 bucket.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default, Encode, Decode)]
#[cbor(map)]
#[non_exhaustive]
pub struct ContainerUse {
    /// The name of a directory on the node that stores the container's objects. The node's operator assigns
    /// this name.
    #[n(0)]
    pub folder: Option<String>,
    /// The URL of an S3-compatible bucket, such as `https://s3.example.com/photos`.
    #[n(1)]
    pub s3: Option<String>,
    /// The bucket's region, if its host name does not specify one.
    #[n(2)]
    pub region: Option<String>,
    /// The name of the file in the node's state directory that holds the credentials.
    #[n(3)]
    pub secret: Option<String>,
    /// Maximum size in bytes, for a container that is replicated in the mesh and shared by the workload's
    /// replicas.
    #[n(4)]
    pub mesh: Option<u64>,
}

/// A test of a new storage provider for an object container. The nodes run the test before an operator
/// switches to that provider.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(map)]
pub struct ProviderTrial {
    /// The id of this provider test, which nodes include when they report their results.
    #[n(0)]
    pub id: u64,
    /// The provider under test.
    #[n(1)]
    pub container: ContainerUse,
}
