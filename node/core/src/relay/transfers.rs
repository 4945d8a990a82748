//! Tracks blob transfers and the byte budgets of passes. A blob crosses a radio link in slices, so that a more
//! urgent blob can go next.

use super::RelayView;
use crate::contacts::{Transfer, TransferOutcome};
use crate::context::Context;
use crate::interface::Output;
use crate::job::ticket::Pack;
use orbweave_model::{Hash, NodeId, Wall};
use std::collections::BTreeMap;
use std::time::Duration;

/// Size of the blocks in which blobs are verified. No smaller part of a blob can be transferred.
const BLOCK_BYTES: u64 = 16 * 1024;
/// Approximate duration of one slice, in seconds.
const SLICE_SECONDS: u64 = 4;
/// Time from the first transfer after which a contact that no table of passes lists has a new budget. It is
/// longer than a pass in low orbit, and shorter than the time until the next one.
const UNLISTED_PASS_LENGTH: Duration = Duration::from_secs(1_800);

/// The job data that this node has received from a peer in one pass.
#[derive(Debug, Clone, Copy)]
struct PassUsage {
    /// The time at which the pass is over.
    ends: Wall,
    bytes: u64,
}

#[derive(Debug, Default)]
pub(super) struct Transfers {
    /// The transfers that have not ended, each with whether it crosses a radio link.
    in_flight: BTreeMap<Hash, (Transfer, bool)>,
    /// The usage of each peer's pass. On a node with a table of passes, all peers share the key `None`.
    usage_by_peer: BTreeMap<Option<NodeId>, PassUsage>,
}

impl Transfers {
    pub fn is_in_flight(&self, hash: Hash) -> bool {
        self.in_flight.contains_key(&hash)
    }

    /// Returns the peers from which a slice is being received by radio.
    pub fn radio_peers(&self) -> impl Iterator<Item = NodeId> {
        self.in_flight.values().filter(|(_, is_radio)| *is_radio).map(|(transfer, _)| transfer.from)
    }

    /// Starts a transfer that does not cross a radio link. With `bytes_max` 0, it inspects the local store.
    pub fn start(&mut self, ctx: &mut Context, blob: Pack, from: NodeId, bytes_max: u64) {
        self.request(ctx, Transfer { hash: blob.hash, size: blob.size, from, bytes_max }, false);
    }

    fn request(&mut self, ctx: &mut Context, transfer: Transfer, is_radio: bool) {
        if !self.is_in_flight(transfer.hash) {
            self.in_flight.insert(transfer.hash, (transfer, is_radio));
            ctx.emit(Output::Transfer(transfer));
        }
    }

    fn usage_key(&self, peer: NodeId) -> Option<NodeId> {
        (!self.usage_by_peer.contains_key(&None)).then_some(peer)
    }

    /// Returns the bytes of job data that the current pass with `peer` has brought to this node.
    pub fn bytes_used(&self, now: Wall, peer: NodeId) -> u64 {
        self.usage_by_peer
            .get(&self.usage_key(peer))
            .filter(|usage| now < usage.ends)
            .map_or(0, |usage| usage.bytes)
    }

    /// Starts the next slice of a blob by radio. Returns `false` if the budget of the pass does not allow it.
    pub fn start_slice(
        &mut self,
        ctx: &mut Context,
        view: &RelayView<'_>,
        peer: NodeId,
        blob: Pack,
        missing_bytes: u64,
    ) -> bool {
        let (now, capacity) = (ctx.wall_time(), view.contacts.capacity_between(ctx.me, peer));
        let allowance =
            capacity.pass_bytes_max.unwrap_or(u64::MAX).saturating_sub(self.bytes_used(now, peer));
        if allowance < missing_bytes.clamp(1, BLOCK_BYTES) {
            return false;
        }
        let (scheduled, rate) = if view.jobs.is_on_scheduled_links {
            (ctx.me, capacity.uplink())
        } else {
            (peer, capacity.downlink())
        };
        let table = view.contacts.profile(scheduled).and_then(|profile| profile.plan.passes.as_ref());
        // Outside its table of passes, the node has a budget until the next pass.
        let edge =
            table.into_iter().flatten().flat_map(|pass| [pass.begins, pass.ends]).find(|edge| *edge > now);
        self.usage_by_peer.retain(|_, usage| now < usage.ends);
        self.usage_by_peer
            .entry((scheduled == peer || table.is_none()).then_some(peer))
            .or_insert(PassUsage { ends: edge.unwrap_or(now + UNLISTED_PASS_LENGTH), bytes: 0 });
        let bytes_max = rate.saturating_mul(SLICE_SECONDS).max(4 * BLOCK_BYTES).min(allowance);
        self.request(ctx, Transfer { hash: blob.hash, size: blob.size, from: peer, bytes_max }, true);
        true
    }

    /// Ends a transfer, and returns it.
    pub fn finish(&mut self, hash: Hash, outcome: &TransferOutcome) -> Option<Transfer> {
        let (transfer, is_radio) = self.in_flight.remove(&hash)?;
        let key = self.usage_key(transfer.from);
        if let Some(usage) = self.usage_by_peer.get_mut(&key).filter(|_| is_radio) {
            usage.bytes = usage.bytes.saturating_add(outcome.received_bytes);
        }
        Some(transfer)
    }
}
