//! Statements that a node signs for embedding in records and messages. A statement is a CBOR array and a record's
//! payload is a map, so neither can be mistaken for the other.

use orbweave_model::{MeshId, NodeId, Signature};
use orbweave_state::record::Opener;
use orbweave_trust::{Domain, SecretKey};

pub(crate) fn sign(key: &SecretKey, mesh: MeshId, statement: &[u8]) -> Signature {
    key.sign(Domain::Record, &[mesh.as_bytes(), statement].concat())
}

pub(crate) fn is_signed(
    (mesh, verifier): (MeshId, &(impl Opener + ?Sized)),
    statement: &[u8],
    (node, signature): (NodeId, &Signature),
) -> bool {
    verifier.check(&node.into(), Domain::Record, &[mesh.as_bytes(), statement].concat(), signature)
}
