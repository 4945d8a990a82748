//! Decides which refused connections are reported as events. mDNS also finds the nodes of other meshes, and
//! refusing them, or being refused by them, is normal.

use orbweave_net::REFUSED_BY_PEER;

/// The prefix of the reason that a node gives when it refuses a node of another mesh. All releases use this
/// exact text.
pub const OTHER_MESH_REFUSAL_PREFIX: &str = "it is of the mesh ";

/// Returns whether a refused connection should be reported as an event.
///
/// `is_expected` is set if the peer is known: this node has a record of it, it presented a valid certificate,
/// or the operator configured it.
pub fn is_reportable_refusal(reason: &str, is_expected: bool) -> bool {
    // An unknown peer can give any reason, so its refusal proves nothing about this node.
    is_expected || !(reason.starts_with(REFUSED_BY_PEER) || reason.starts_with(OTHER_MESH_REFUSAL_PREFIX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_between_meshes_are_ignored_and_those_within_the_mesh_are_reported() {
        let other_mesh = "it is of the mesh 0102, and this is 0304";
        let revoked = "node 0506 is revoked and barred from this mesh";
        let by_peer = |reason: &str| format!("{REFUSED_BY_PEER}{reason}");
        assert!(!is_reportable_refusal(other_mesh, false));
        assert!(!is_reportable_refusal(&by_peer(other_mesh), false));
        assert!(!is_reportable_refusal(&by_peer(revoked), false));
        assert!(is_reportable_refusal(&by_peer(revoked), true));
        assert!(is_reportable_refusal(revoked, false), "this node refused a former member");
        assert!(is_reportable_refusal(other_mesh, true), "--peer names a node of another mesh");
    }
}
