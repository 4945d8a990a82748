//! Tracks the versions of this node's ledgers, and the versions of other nodes that it has merged.

use crate::context::Context;
use crate::interface::Output;
use crate::protocol::spares::{Ledger, SpareFetch};
use orbweave_model::{Mono, NodeId};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Minimum time between two versions of the audit log. Each costs its holders a pass over the whole log.
const AUDIT_VERSION_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug, Default)]
pub(super) struct Ledgers {
    /// The version of each ledger that this node offers, and the time at which it began.
    versions: BTreeMap<Ledger, (u64, Mono)>,
    changed: BTreeSet<Ledger>,
    merged: BTreeMap<(NodeId, Ledger), u64>,
    in_flight: BTreeSet<Ledger>,
}

impl Ledgers {
    pub fn on_changed(&mut self, ledger: Ledger) {
        self.changed.insert(ledger);
    }

    pub fn has_unversioned_change(&self) -> bool {
        !self.changed.is_empty()
    }

    pub fn version(&self, ledger: Ledger) -> Option<u64> {
        self.versions.get(&ledger).map(|(version, _)| *version)
    }

    /// Gives the changed ledgers new versions. Returns whether any got one.
    pub fn advance_versions(&mut self, ctx: &Context, is_urgent: bool) -> bool {
        let now = ctx.now.mono;
        let is_due = |ledger: &Ledger| {
            is_urgent
                || *ledger == Ledger::Tickets
                || self.versions.get(ledger).is_none_or(|(_, since)| now >= *since + AUDIT_VERSION_INTERVAL)
        };
        let due: Vec<Ledger> = self.changed.extract_if(.., is_due).collect();
        for ledger in &due {
            // Based on the time, so that a later process does not repeat a version.
            let next = self.version(*ledger).map_or(0, |version| version.saturating_add(1));
            self.versions.insert(*ledger, (next.max(ctx.wall_time().0), now));
        }
        !due.is_empty()
    }

    /// Returns whether a version is merged. If not, starts to merge it, unless another merge is in progress.
    pub fn merge(&mut self, ctx: &mut Context, source: NodeId, ledger: Ledger, version: u64) -> bool {
        let is_merged = self.merged.get(&(source, ledger)) == Some(&version);
        if !is_merged && self.in_flight.insert(ledger) {
            ctx.emit(Output::FetchSpare(SpareFetch::Ledger { ledger, source, version }));
        }
        is_merged
    }

    pub fn on_fetched(&mut self, source: NodeId, ledger: Ledger, merged_version: Option<u64>) {
        self.in_flight.remove(&ledger);
        self.merged.extend(merged_version.map(|version| ((source, ledger), version)));
    }

    pub fn forget_peer(&mut self, peer: NodeId) {
        self.merged.retain(|(source, _), _| *source != peer);
    }
}
