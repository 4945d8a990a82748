//! Decides which voters in other zones stay linked, and when a lost one is dialled ahead of its turn.

use super::{DIAL_BACKOFF, Peer};
use crate::context::Context;
use crate::links::Links;
use orbweave_model::{Mono, NodeId};
use std::collections::BTreeSet;
use std::net::SocketAddr;

impl Links {
    /// Pins a voter in another zone, so that this node keeps a link to it even if it is not a gateway.
    pub fn pin_remote_voter(&mut self, ctx: &Context, node: NodeId, zone: &str, addresses: Vec<SocketAddr>) {
        let peer = self.peers.entry(node).or_default();
        let is_new =
            !std::mem::replace(&mut peer.is_pinned_remote_voter, true) | peer.add_known_addresses(addresses);
        if is_new && !peer.is_linked {
            peer.schedule_dial_no_later_than(
                peer.last_dialled_at
                    .map_or(ctx.now.mono, |at| ctx.now.mono.max(at + DIAL_BACKOFF.initial_delay)),
            );
            self.next_dial_at = ctx.now.mono;
            self.unlinked_peers.insert(node);
        }
        // A linked peer reports its own zone, and link setup is completed at that point.
        if !peer.is_linked && peer.remote_zone.is_none() {
            self.set_zone(node, Some(zone));
        }
        self.pinned_remote_voters.insert(node);
    }

    /// Unpins all peers except those in `kept`. A pinned peer is a voter in another zone to which this node
    /// keeps a link.
    pub fn retain_pinned_peers(&mut self, kept: &BTreeSet<NodeId>) {
        for node in self.pinned_remote_voters.extract_if(.., |node| !kept.contains(node)) {
            self.peers.get_mut(&node).into_iter().for_each(|peer| peer.is_pinned_remote_voter = false);
        }
    }

    pub fn has_pinned_peers(&self) -> bool {
        !self.pinned_remote_voters.is_empty()
    }

    /// Prioritizes the dial of a fellow voter, unless it is in another zone: those have their own rotation.
    pub fn prioritize_dial_of_voter(&mut self, voter: NodeId) {
        if !self.pinned_remote_voters.contains(&voter) {
            self.prioritize_dial(voter);
        }
    }

    /// Lets a lost voter bypass its rotation, because it has published a record. A voter does so when it
    /// restarts or regains its peers, but it does not dial the users of its stores.
    pub fn on_voter_record(&mut self, author: NodeId) {
        if self.peers.get(&author).is_some_and(Peer::is_lost_voter) {
            self.prioritize_dial(author);
        }
    }

    /// Schedules immediate dials of the lost voters in other zones, including those that were never linked.
    pub(super) fn redial_lost_voters(&mut self, now: Mono) {
        for voter in self.peers.values_mut().filter(|peer| peer.is_lost_voter()) {
            voter.schedule_dial_no_later_than(now);
        }
        self.next_dial_at = now;
    }
}
