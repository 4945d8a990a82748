//! The configuration and persisted state from which a node is created.

use crate::leases::VoterStateLoss;
use crate::link_plan::LinkPlan;
use minicbor::bytes::ByteVec;
use minicbor::{Decode, Encode};
use orbweave_model::wire::WireError;
use orbweave_model::{Hlc, Labels, NodeId, Resources};
use orbweave_state::membership::Timing;
use orbweave_state::record::Opener;
use orbweave_state::sync::WireVersion;
use orbweave_trust::{CertificateError, GenesisError, SecretKey};
use std::net::SocketAddr;
use std::sync::Arc;

/// The configuration of a node.
pub struct NodeConfig {
    /// The node's secret key.
    pub key: SecretKey,
    /// The signed genesis document.
    pub genesis: Vec<u8>,
    /// The node's signed certificate.
    pub certificate: Vec<u8>,
    /// The admission key, if this node admits other nodes and renews their certificates.
    pub admission: Option<SecretKey>,
    /// The seed for all of the node's randomness.
    pub seed: [u8; 32],
    /// The node's zone, which is its failure domain.
    pub zone: String,
    /// The node's labels.
    pub labels: Labels,
    /// The node's total resources.
    pub capacity: Resources,
    /// The addresses at which the node can be reached.
    pub addresses: Vec<SocketAddr>,
    /// The interfaces or interface packages that the node denies to all guests.
    pub denies: Vec<String>,
    /// The node's link plan: its orbit, its table of passes, or its location on the ground.
    pub plan: Option<LinkPlan>,
    /// The Orbweave version that the node runs.
    pub version: String,
    /// The wire protocol version that the node uses.
    pub speaks: WireVersion,
    /// Whether new records are spread by gossip. If not, they spread only by reconciliation.
    pub gossip: bool,
    /// The timing parameters of the membership protocol.
    pub timing: Timing,
    /// The verifier that checks signatures and decodes signed records. A simulator may supply one that caches
    /// its results.
    pub check: Arc<dyn Opener + Send + Sync>,
}

/// The persisted state of a node, as read from disk.
#[derive(Debug, Clone, Default)]
pub struct Restored {
    /// All signed records that the node has stored.
    pub records: Vec<Vec<u8>>,
    /// The node's own persisted state: the value of the last [`Write::PutSelf`](crate::io::Write::PutSelf).
    pub own: Option<Vec<u8>>,
    /// The persisted entries of accepted releases. For each key, this is the value of the last
    /// [`Write::PutRelease`](crate::io::Write::PutRelease).
    pub releases: Vec<Vec<u8>>,
    /// The persisted entries of jobs, stores and messages: the value of the last
    /// [`Write::PutEntry`](crate::io::Write::PutEntry) for each key.
    pub entries: Vec<Vec<u8>>,
}

/// The reason a node could not be created. Nothing was modified.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The genesis document is invalid.
    #[error("the genesis document cannot be used: {0}")]
    Genesis(#[from] GenesisError),
    /// The certificate is invalid.
    #[error("this node's certificate cannot be used: {0}")]
    Certificate(#[from] CertificateError),
    /// The certificate was issued for a different key.
    #[error(
        "the certificate is for node {0}, but the key in this state directory belongs to another node: \
         restore the matching node.key, or join the mesh again"
    )]
    OtherNode(NodeId),
    /// The node's link plan (its orbit, passes or location) is invalid.
    #[error("this node's orbit or location cannot be used: {0}")]
    Plan(String),
    /// The node's own entry in its database cannot be decoded.
    #[error(
        "cannot read this node's own entry in its database: {0}; the database was written by another \
         program or is damaged"
    )]
    Own(WireError),
}

/// The node's own state that must survive a restart.
#[derive(Debug, Clone, Default, Encode, Decode)]
#[cbor(map)]
pub(crate) struct PersistedNodeState {
    #[n(0)]
    pub node_generation: u64,
    #[n(1)]
    pub hlc: Hlc,
    #[n(2)]
    pub started_instance_count: u64,
    /// The encoded rollback guard, which rejects releases older than those already accepted. Present only in
    /// older databases; newer ones store the guard as separate entries.
    #[n(3)]
    pub legacy_rollback_guard: Option<ByteVec>,
    /// The details of the loss of this node's voter state, if such a loss was detected.
    #[n(4)]
    pub state_loss: Option<VoterStateLoss>,
    /// The numbers of the node's most recent incarnations.
    #[n(5)]
    pub recent_incarnation_numbers: Option<Vec<u64>>,
    /// Workloads whose stores this node must copy again, because they had been set aside.
    #[n(6)]
    pub returned_stores: Option<std::collections::BTreeSet<orbweave_model::WorkloadName>>,
}
