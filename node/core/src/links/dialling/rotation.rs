//! Decides which peers are lost, and in which rotation they are dialled.

use super::{FAILED_DIALS_BEFORE_PEER_LOST, Peer};
use crate::links::view::LinksView;
use orbweave_model::NodeId;
use orbweave_state::membership::MemberState;

/// Returns whether a peer is lost, and is therefore dialled only in rotation with the other lost peers.
///
/// A configured peer is exempt while this node has no links: behind NAT it may be the only peer that can be
/// dialled.
pub(super) fn is_peer_lost(view: &LinksView<'_>, node: NodeId, peer: &Peer, is_isolated: bool) -> bool {
    let is_down = || matches!(view.queries.member_state(node), MemberState::Down | MemberState::Left);
    let skips_the_queue = peer.is_likely_alive
        || peer.is_pinned_remote_voter
        || peer.is_uplink
        || (is_isolated && peer.is_bootstrap_peer);
    !skips_the_queue && (peer.dial_attempts >= FAILED_DIALS_BEFORE_PEER_LOST || is_down())
}

/// Returns the index of the rotation in which a lost peer is dialled. Remote peers have their own, and so have members
/// that still respond through others, so that neither waits behind this zone's dead members.
pub(super) fn rotation_of(view: &LinksView<'_>, node: NodeId, peer: &Peer, is_isolated: bool) -> usize {
    match view.queries.member_state(node) {
        _ if peer.is_in_other_zone() => 1,
        MemberState::Alive | MemberState::Suspect if !is_isolated => 2,
        _ => 0,
    }
}
