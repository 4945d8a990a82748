//! Decides which peers are lost, and in which rotation and order they are dialled.

use super::{FAILED_DIALS_BEFORE_PEER_LOST, Peer};
use crate::links::view::LinksView;
use orbweave_model::{Mono, NodeId};
use orbweave_state::membership::MemberState;

/// Visits lost peers one at a time. Each node has its own order: otherwise all would dial the same dead members at
/// the same time, and a healed partition would wait for every one of those.
#[derive(Debug, Default)]
pub(in crate::links) struct Rotation {
    next_dial_at: Mono,
    next_position: u64,
}

impl Rotation {
    pub fn next_dial_at(&self) -> Mono {
        self.next_dial_at
    }

    /// Returns how far ahead a peer is. The nearest peer that is due is dialled next.
    pub fn distance_to(&self, me: NodeId, peer: NodeId) -> u64 {
        position(me, peer).wrapping_sub(self.next_position)
    }

    pub fn on_dial(&mut self, me: NodeId, peer: NodeId, next_dial_at: Mono) {
        *self = Self { next_dial_at, next_position: position(me, peer).wrapping_add(1) };
    }
}

fn position(me: NodeId, peer: NodeId) -> u64 {
    let prefix = |node: NodeId| u64::from_le_bytes(node.0.as_chunks().0[0]);
    prefix(peer).wrapping_mul(prefix(me) | 1)
}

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
