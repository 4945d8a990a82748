//! Support code for injected defects; see `orbweave_model::plant`.

use orbweave_model::plant::{self, Plant};
use orbweave_model::{NodeId, PublicKey, Signature};
use orbweave_state::record::Opener;
use orbweave_trust::{Domain, SignatureCheck};
use std::sync::Arc;

type SharedVerifier = Arc<dyn Opener + Send + Sync>;

/// A signature verifier that accepts every signature.
struct AcceptAllVerifier;

impl SignatureCheck for AcceptAllVerifier {
    fn check(&self, _: &PublicKey, _: Domain, _: &[u8], _: &Signature) -> bool {
        true
    }
}

impl Opener for AcceptAllVerifier {}

/// Replaces `check` with a verifier that accepts every signature if the `SignatureUnchecked` defect is
/// injected. Returns the original verifier, for the caller to restore.
pub(crate) fn disable_verification_if_defect_injected(check: &mut SharedVerifier) -> SharedVerifier {
    let original = check.clone();
    if plant::on(Plant::SignatureUnchecked) {
        *check = Arc::new(AcceptAllVerifier);
    }
    original
}

/// Reorders `nodes` nondeterministically if the `HashOrder` defect is injected.
#[expect(clippy::disallowed_types, reason = "the nondeterministic order is the injected defect")]
pub(crate) fn shuffle_if_defect_injected(nodes: Vec<NodeId>) -> Vec<NodeId> {
    if !plant::on(Plant::HashOrder) {
        return nodes;
    }
    nodes.into_iter().collect::<std::collections::HashSet<_>>().into_iter().collect()
}
