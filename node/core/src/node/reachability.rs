//! Inputs from the driver about the network: this node's addresses, peers that are alive without a link, and
//! peers found by discovery. They are methods because [`Input`](crate::Input) is a released enum.

use crate::node::Node;
use orbweave_model::{Mono, NodeId, Now, limit};
use std::net::SocketAddr;
use std::time::Duration;

/// The longest DNS name, a colon and a port.
const ADDRESS_BYTES_MAX: usize = 253 + 6;
/// Number of address changes that are published immediately after a quiet period.
const CHANGES_BURST: u32 = 3;
/// The interval between further changes. Each one sends the node record to the whole zone.
const CHANGE_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum interval between reconciliations while a member is seen only indirectly. Its records arrive only
/// through other members, and a missed claim causes a duplicate replica.
const RECONCILE_WITHIN: Duration = Duration::from_secs(2);

/// Limits the rate at which new addresses are published.
#[derive(Debug, Default)]
pub(crate) struct AddressChanges {
    /// The latest addresses, if they differ from the published ones.
    pending: Option<Vec<String>>,
    /// When the whole burst is available again.
    refilled_at: Mono,
}

impl AddressChanges {
    fn set(&mut self, addresses: Vec<String>, published: &[String]) {
        let mut valid: Vec<String> = Vec::new();
        for address in addresses.into_iter().filter(|address| address.len() <= ADDRESS_BYTES_MAX) {
            if valid.len() < limit::ADDRESSES_MAX && !valid.contains(&address) {
                valid.push(address);
            }
        }
        let is_same = valid.len() == published.len() && valid.iter().all(|a| published.contains(a));
        self.pending = (!is_same).then_some(valid);
    }

    fn take_due(&mut self, now: Mono) -> Option<Vec<String>> {
        let is_allowed = self.refilled_at <= now + CHANGE_INTERVAL * (CHANGES_BURST - 1);
        let addresses = self.pending.take_if(|_| is_allowed)?;
        self.refilled_at = self.refilled_at.max(now) + CHANGE_INTERVAL;
        Some(addresses)
    }
}

impl Node {
    /// Reports proof that a peer is alive although there is no usable link to it. For five seconds the peer
    /// is suspect but is not declared down: its claims count, and no work is routed to it. Drain
    /// [`Node::poll_output`] afterwards.
    #[doc(hidden)]
    pub fn heard_indirectly(&mut self, now: Now, peer: NodeId) {
        self.advance_clock(now);
        let now = self.ctx.now.mono;
        self.membership.mark_seen_indirectly(now, peer);
        self.zones.mark_seen_indirectly(now, peer);
        self.links.prioritize_dial(peer);
        if self.membership.is_seen_indirectly(peer) {
            self.sync.reconcile_no_later_than(now + RECONCILE_WITHIN);
            self.idle_until = self.idle_until.min(self.sync.next_reconciliation());
        }
        self.run_pending_work(self.zones.is_gateway());
    }

    /// Returns whether a proof from [`Node::heard_indirectly`] is still valid for a peer.
    #[doc(hidden)]
    pub fn is_heard_indirectly(&self, peer: NodeId) -> bool {
        self.membership.is_seen_indirectly(peer) || self.zones.is_seen_indirectly(peer)
    }

    /// Replaces this node's addresses, each `ip:port` or `dns-name:port`, and publishes them if the set
    /// changed: three changes immediately, then one in ten seconds. Drain [`Node::poll_output`] afterwards.
    #[doc(hidden)]
    pub fn set_addresses(&mut self, now: Now, addresses: Vec<String>) {
        self.advance_clock(now);
        self.address_changes.set(addresses, &self.info.addresses);
        let is_published = self.publish_addresses();
        self.run_pending_work(is_published);
    }

    /// Like [`Input::Found`](crate::Input::Found), for a peer that discovery found and that may belong to
    /// another mesh. Unless it links or has a record, it is dialled only a few times for each new address.
    /// Drain [`Node::poll_output`] afterwards.
    #[doc(hidden)]
    pub fn discovered(&mut self, now: Now, peer: NodeId, addresses: Vec<SocketAddr>) {
        self.advance_clock(now);
        if self.may_dial(peer) {
            self.with_links(|links, ctx, view| links.on_discovered(ctx, view, peer, addresses));
        }
        self.run_pending_work(true);
    }

    /// Publishes pending addresses if the rate limit allows it, and returns whether it did.
    pub(super) fn publish_addresses(&mut self) -> bool {
        let due = self.address_changes.take_due(self.ctx.now.mono).filter(|_| !self.leaving);
        let Some(addresses) = due else { return false };
        self.info.addresses = addresses;
        self.publish_node_record();
        // A gateway compares its summary with `info` during the review.
        self.zones.request_review();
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
        let (mut changes, mut published, mut seconds) = (AddressChanges::default(), list([0]), Vec::new());
        for second in 1..=60 {
            if second <= 25 {
                changes.set(list([second]), &published);
            }
            if let Some(addresses) = changes.take_due(Mono(0) + Duration::from_secs(second)) {
                published = addresses;
                seconds.push(second);
            }
        }
        assert_eq!(seconds, [1, 2, 3, 11, 21, 31]);
        assert_eq!(published, list([25]));
    }

    #[test]
    fn the_same_set_of_addresses_is_no_change_and_cancels_a_pending_one() {
        let mut changes = AddressChanges::default();
        changes.set(list([3]), &list([1, 2]));
        changes.set(list([2, 1, 2]), &list([1, 2]));
        assert_eq!(changes.take_due(Mono(0)), None);
    }

    #[test]
    fn addresses_are_limited_in_number_and_length() {
        let mut changes = AddressChanges::default();
        changes.set([vec!["a".repeat(ADDRESS_BYTES_MAX + 1)], list(0..40)].concat(), &[]);
        assert_eq!(changes.take_due(Mono(0)), Some(list(0..16)));
    }
}
