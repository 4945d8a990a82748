//! Network inputs from the driver: this node's addresses, peers that are alive without a link, and peers
//! found by discovery. These inputs are methods because [`Input`](crate::interface::Input) is a released enum and cannot
//! gain variants.

use crate::node::Node;
use orbweave_model::{Mono, NodeId, limit};
use std::net::SocketAddr;
use std::time::Duration;

/// Maximum length of a node address: the longest DNS name, plus a colon and a port.
const ADDRESS_BYTES_MAX: usize = 253 + 6;
/// Burst size of the rate limit on publishing this node's address changes: the number of changes that may be
/// published without delay.
const ADDRESS_CHANGE_BURST: u32 = 3;
/// Minimum interval between published address changes once the burst is used up. Changes are limited because
/// each sends the node record to the whole zone.
const ADDRESS_CHANGE_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum interval between reconciliations while a live member has no usable link to this node. That
/// member's records arrive only through other members. The interval is short because a missed claim causes a
/// duplicate replica.
const RECONCILE_INTERVAL_WITH_UNLINKED_MEMBER_MAX: Duration = Duration::from_secs(2);

/// Rate limiter for publishing changes of this node's addresses.
#[derive(Debug, Default)]
pub(crate) struct AddressChangeLimiter {
    /// The latest addresses, if they differ from the published ones.
    pending_addresses: Option<Vec<String>>,
    /// Time at which the rate limiter again allows a full burst of address changes.
    burst_refilled_at: Mono,
}

impl AddressChangeLimiter {
    fn set_addresses(&mut self, addresses: Vec<String>, published: &[String]) {
        let mut valid: Vec<String> = Vec::new();
        for address in addresses.into_iter().filter(|address| address.len() <= ADDRESS_BYTES_MAX) {
            if valid.len() < limit::ADDRESSES_MAX && !valid.contains(&address) {
                valid.push(address);
            }
        }
        let is_same = valid.len() == published.len() && valid.iter().all(|a| published.contains(a));
        self.pending_addresses = (!is_same).then_some(valid);
    }

    fn take_publishable_addresses(&mut self, now: Mono) -> Option<Vec<String>> {
        let is_allowed = self.burst_refilled_at <= now + ADDRESS_CHANGE_INTERVAL * (ADDRESS_CHANGE_BURST - 1);
        let addresses = self.pending_addresses.take_if(|_| is_allowed)?;
        self.burst_refilled_at = self.burst_refilled_at.max(now) + ADDRESS_CHANGE_INTERVAL;
        Some(addresses)
    }
}

impl Node {
    /// Returns whether all parts must run.
    pub(super) fn on_peer_seen_indirectly(&mut self, peer: NodeId) -> bool {
        let now = self.ctx.now.mono;
        self.membership.record_relayed_liveness_proof(now, peer);
        self.zones.mark_seen_indirectly(now, peer);
        self.links.prioritize_dial(peer);
        if self.membership.is_seen_indirectly(peer) {
            self.record_sync.reconcile_no_later_than(now + RECONCILE_INTERVAL_WITH_UNLINKED_MEMBER_MAX);
            self.subsystems_idle_until =
                self.subsystems_idle_until.min(self.record_sync.next_reconciliation_at());
        }
        self.zones.is_gateway()
    }

    /// Returns whether a peer without a usable link is known to be alive, because of a recent
    /// [`Input::PeerSeenIndirectly`](crate::interface::Input::PeerSeenIndirectly).
    #[doc(hidden)]
    pub fn is_peer_seen_indirectly(&self, peer: NodeId) -> bool {
        self.membership.is_seen_indirectly(peer) || self.zones.is_peer_seen_indirectly(peer)
    }

    /// Replaces this node's addresses, and returns whether they were published immediately.
    pub(super) fn set_addresses(&mut self, addresses: Vec<String>) -> bool {
        self.address_change_limiter.set_addresses(addresses, &self.own_node_info.addresses);
        self.publish_addresses()
    }

    pub(super) fn on_peer_discovered(&mut self, peer: NodeId, addresses: Vec<SocketAddr>) {
        if self.may_dial(peer) {
            self.with_links(|links, ctx, view| links.on_peer_discovered(ctx, view, peer, addresses));
        }
    }

    /// Publishes pending addresses if the rate limit allows it, and returns whether it did.
    pub(super) fn publish_addresses(&mut self) -> bool {
        let due = self
            .address_change_limiter
            .take_publishable_addresses(self.ctx.now.mono)
            .filter(|_| !self.is_leaving);
        let Some(addresses) = due else { return false };
        self.own_node_info.addresses = addresses;
        self.publish_node_record();
        // A gateway compares its summary with `info` during the review.
        self.zones.request_leader_selection();
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(ports: impl IntoIterator<Item = u64>) -> Vec<String> {
        ports.into_iter().map(|port| format!("node.example:{port}")).collect()
    }

    #[test]
    fn flapping_addresses_are_published_at_a_limited_rate_and_the_last_ones_win() {
        let (mut changes, mut published, mut seconds) =
            (AddressChangeLimiter::default(), list([0]), Vec::new());
        for second in 1..=60 {
            if second <= 25 {
                changes.set_addresses(list([second]), &published);
            }
            if let Some(addresses) = changes.take_publishable_addresses(Mono(0) + Duration::from_secs(second))
            {
                published = addresses;
                seconds.push(second);
            }
        }
        assert_eq!(seconds, [1, 2, 3, 11, 21, 31]);
        assert_eq!(published, list([25]));
    }

    #[test]
    fn the_same_set_of_addresses_is_no_change_and_cancels_a_pending_one() {
        let mut changes = AddressChangeLimiter::default();
        changes.set_addresses(list([3]), &list([1, 2]));
        changes.set_addresses(list([2, 1, 2]), &list([1, 2]));
        assert_eq!(changes.take_publishable_addresses(Mono(0)), None);
    }

    #[test]
    fn addresses_are_limited_in_number_and_length() {
        let mut changes = AddressChangeLimiter::default();
        changes.set_addresses([vec!["a".repeat(ADDRESS_BYTES_MAX + 1)], list(0..40)].concat(), &[]);
        assert_eq!(changes.take_publishable_addresses(Mono(0)), Some(list(0..16)));
    }
}
