//! Brings a voter that missed writes up to date, without waiting for the next write.

use crate::context::Context;
use crate::exclusive::Voter;
use crate::leases::view::LeasesView;
use crate::leases::{Leases, SlotKey};
use crate::vault::message::Words;
use std::time::Duration;

/// Time without a write after which the voters that have not confirmed the last one are probed.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// The sequence number of a probe. No write reaches it, so a voter of any release that can write responds with
/// [`Words::Behind`]. Only then is it sent the data.
const PROBE_SEQUENCE_NUMBER: u64 = u64::MAX;

impl Leases {
    /// Opens the stores of the slots that had an earlier lease, whose holder may have left a voter behind.
    pub(super) fn open_stores_of_earlier_leases(&mut self, ctx: &mut Context, view: &LeasesView<'_>) {
        let closed = self.held_leases.keys().filter(|key| !self.slot_stores.contains_key(*key));
        for key in closed.cloned().collect::<Vec<_>>() {
            if let Some(ballot) = self.take_new_ballot(ctx, &key).filter(|ballot| *ballot > 1) {
                self.open_store(ctx, view, &key, ballot);
            }
        }
    }

    /// Probes the voters that grant the lease of an idle store, but have not confirmed its last write.
    pub(super) fn probe_lagging_replicas(&mut self, ctx: &mut Context, key: &SlotKey) {
        let now = ctx.now.mono;
        let Some(store) = self.slot_stores.get(key) else { return };
        if store.is_awaiting_replicas() || now < store.last_request_at + PROBE_INTERVAL {
            return;
        }
        let is_lagging =
            |voter: &Voter| store.confirmed_sequences.get(voter) < Some(&store.committed_sequence);
        for (_, node) in self.newest_voters_granting(ctx, key, store.session.0).filter(is_lagging) {
            let probe = Words::Change(PROBE_SEQUENCE_NUMBER, Vec::new());
            ctx.send(node, self.build_message(key, store.session, probe));
        }
        self.slot_stores.get_mut(key).into_iter().for_each(|store| store.last_request_at = now);
    }
}
