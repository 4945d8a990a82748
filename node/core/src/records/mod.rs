//! This node's records: the newest version of each, plus those that are dated in the future or waiting for
//! the disk. A record that this node signs is staged, and invisible even to this node, until it is durable.
//! The [authorisation](authorisation) module decides whether an author may publish a record.

mod authorisation;

pub(crate) use authorisation::{RightsError, View};

use crate::context::{AfterCommit, Context};
use crate::io::{BatchId, Write};
use crate::protocol::body::NodeBody;
use orbweave_model::plant::{self, Plant};
use orbweave_model::{Hash, Hlc, NodeId, PublicKey, Wall, limit, wire};
use orbweave_state::record::{Record, RecordId, RecordKind};
use orbweave_state::store::{Merge, Store, is_corrected};
use std::collections::BTreeMap;
use std::time::Duration;

/// Maximum number of future-dated records that are held back until their timestamp is reached.
pub(crate) const HELD_BACK_MAX: usize = 1_024;
/// Maximum number of expired node records that are retained on disk.
pub(crate) const RETAINED_EXPIRED_MAX: usize = limit::MEMBERS_MAX;
/// Maximum time for which a record is held back. A record dated further ahead is dropped; its author will
/// publish it again.
const HELD_BACK_FOR_MAX: Duration = Duration::from_secs(3_600);

/// The sort key that orders two versions of a record.
type VersionKey = (Hlc, Hash);

pub(crate) struct Records {
    /// The records that are in effect.
    store: Store,
    /// Records that are dated in the future.
    held_back: BTreeMap<RecordId, Record>,
    /// The newest version of each record that is being written to disk.
    pending: BTreeMap<RecordId, VersionKey>,
    /// Expired node records that are retained on disk.
    retained_expired: BTreeMap<RecordId, Record>,
    /// Records to write with the next batch.
    staged: Vec<StagedRecord>,
    /// Records of submitted batches that are not durable yet.
    batches: BTreeMap<BatchId, Vec<StagedRecord>>,
}

/// A record that is waiting for its batch to become durable.
#[derive(Debug)]
pub(crate) struct StagedRecord {
    pub record: Record,
    pub after_commit: Vec<AfterCommit>,
    /// Whether peers may hold a different version, so that the record must be propagated as an update even if
    /// its body is unchanged.
    contradicts: bool,
    /// Digest of the stored version when the record was staged, and the time above which records then counted
    /// as future-dated.
    staged_against: (Option<Hash>, Wall),
}

/// The result of merging a record that took effect.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct MergeOutcome {
    /// Whether the record changes the previous version, rather than only refreshing it.
    pub is_update: bool,
    /// Whether there was no previous version.
    pub is_first: bool,
}

/// Returns the position of a record kind in the order of processing. Later kinds depend on earlier ones.
pub(crate) fn processing_order(kind: RecordKind) -> u8 {
    match kind {
        RecordKind::TRUST => 0,
        RecordKind::NODE => 1,
        RecordKind::SUMMARY => 2,
        RecordKind::WORKLOAD => 3,
        RecordKind::CLAIM => 4,
        RecordKind::ALLOTMENT => 5,
        RecordKind::CORDON | RecordKind::QUOTA => 6,
        _ => 7,
    }
}

impl Records {
    pub fn new(store: Store) -> Self {
        Self {
            store,
            held_back: BTreeMap::new(),
            pending: BTreeMap::new(),
            retained_expired: BTreeMap::new(),
            staged: Vec::new(),
            batches: BTreeMap::new(),
        }
    }

    /// Returns the store of the records that are in effect.
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// Returns the number of future-dated records that are held back.
    pub fn held_back_count(&self) -> usize {
        self.held_back.len()
    }

    /// Returns the number of expired records that are retained on disk.
    pub fn retained_expired_count(&self) -> usize {
        self.retained_expired.len()
    }

    /// Returns whether a record is newer than the stored version, the version being written to disk, and any
    /// retained expired version.
    pub fn is_newer_than_known(&self, ctx: &Context, record: &Record) -> bool {
        let corrects = |held: Hlc| is_corrected(held, record.hlc(), ctx.max_possible_time());
        let is_newer = |than: &VersionKey| version_key(record) > *than || corrects(than.0);
        self.store.get(record.id()).is_none_or(|held| record.supersedes(held) || corrects(held.hlc()))
            && self.pending.get(record.id()).is_none_or(is_newer)
            && self.retained_expired.get(record.id()).map(version_key).is_none_or(|kept| is_newer(&kept))
    }

    /// Returns whether the stored version, the version being written to disk or a retained expired version is
    /// newer than `record`.
    pub fn is_outdated(&self, ctx: &Context, record: &Record) -> bool {
        let corrects = |held: Hlc| is_corrected(held, record.hlc(), ctx.max_possible_time());
        let is_older = |than: &VersionKey| version_key(record) < *than && !corrects(than.0);
        self.store.get(record.id()).is_some_and(|held| held.supersedes(record) && !corrects(held.hlc()))
            || self.pending.get(record.id()).is_some_and(is_older)
            || self.retained_expired.get(record.id()).map(version_key).is_some_and(|kept| is_older(&kept))
    }

    /// Returns whether a record changes the stored version, rather than only refreshing it. A refresh can
    /// take minutes to propagate, so it spreads only by reconciliation.
    fn changes_content(&self, record: &Record) -> bool {
        let Some(held) = self.store.get(record.id()) else { return true };
        // A node's coordinates change constantly, so they do not count as a change.
        let is_alike = || {
            let bodies = (NodeBody::from_record(held), NodeBody::from_record(record));
            matches!(bodies, (Ok(held), Ok(new)) if held.incarnation == new.incarnation && held.info.differs_in_place_alone(&new.info))
        };
        held.body() != record.body() && !(record.id().kind == RecordKind::NODE && is_alike())
    }

    /// Holds back a future-dated record until its timestamp is reached. Returns whether the record is
    /// future-dated.
    pub fn hold_back(&mut self, ctx: &Context, record: &Record) -> bool {
        let ahead = Duration::from_millis(record.hlc().wall.0.saturating_sub(ctx.wall().0));
        if ahead <= limit::CLOCK_AHEAD_MAX || plant::on(Plant::HoldBackOff) {
            return false;
        }
        let has_capacity = self.held_back.len() < HELD_BACK_MAX || self.held_back.contains_key(record.id());
        let is_newer = self.held_back.get(record.id()).is_none_or(|held| record.supersedes(held));
        if has_capacity && is_newer && ahead <= HELD_BACK_FOR_MAX {
            self.held_back.insert(record.id().clone(), record.clone());
        }
        true
    }

    /// Removes and returns the held-back records that are due.
    pub fn take_due(&mut self, ctx: &Context) -> Vec<Record> {
        let horizon = ctx.max_plausible_time();
        let due = self.held_back.extract_if(.., |_, record| record.hlc().wall <= horizon);
        due.map(|(_, record)| record).collect()
    }

    /// Merges a record from a peer, unless it has expired or a newer version is stored.
    pub fn accept(&mut self, ctx: &mut Context, record: &Record) -> Option<MergeOutcome> {
        // Reconciliation uses one expiry cutoff for both sides, but digest gossip has none. Without this
        // check, an expired record would circulate among nodes whose clocks differ.
        if ctx.may_expire() && self.store.expires(record).is_some_and(|end| end <= ctx.wall()) {
            return None;
        }
        let merged = self.merge(ctx.max_possible_time(), record)?;
        self.retained_expired.remove(record.id());
        ctx.hlc.observe(record.hlc());
        write(ctx, record);
        Some(merged)
    }

    fn merge(&mut self, horizon: Wall, record: &Record) -> Option<MergeOutcome> {
        let merged = MergeOutcome {
            is_update: self.changes_content(record),
            is_first: self.store.get(record.id()).is_none(),
        };
        let result = self.store.merge_before(horizon, record.clone());
        matches!(result, Merge::Applied { .. }).then_some(merged)
    }

    /// Merges a record that was loaded from disk. Returns whether it took effect.
    pub fn restore(&mut self, record: &Record) -> bool {
        matches!(self.store.merge(record.clone()), Merge::Applied { .. })
    }

    /// Stages a record to be written with the next batch.
    pub fn stage(&mut self, ctx: &mut Context, record: Record, after: Vec<AfterCommit>, contradicts: bool) {
        write(ctx, &record);
        self.pending.insert(record.id().clone(), version_key(&record));
        let over = (self.store.get(record.id()).map(Record::digest), ctx.max_plausible_time());
        self.staged.push(StagedRecord { record, after_commit: after, contradicts, staged_against: over });
    }

    pub fn has_staged(&self) -> bool {
        !self.staged.is_empty()
    }

    /// Returns whether any record is waiting to become durable.
    pub fn is_writing(&self) -> bool {
        self.has_staged() || !self.pending.is_empty()
    }

    /// Returns whether any submitted batch of records is not durable yet.
    pub fn has_uncommitted(&self) -> bool {
        !self.batches.is_empty()
    }

    /// Assigns all staged records to `batch`.
    pub fn on_commit(&mut self, batch: BatchId) {
        if self.has_staged() {
            self.batches.insert(batch, std::mem::take(&mut self.staged));
        }
    }

    /// Removes and returns the records of a batch that has become durable.
    pub fn take_committed(&mut self, batch: BatchId) -> Option<Vec<StagedRecord>> {
        self.batches.remove(&batch)
    }

    /// Merges a staged record that has become durable. It takes effect unless a newer version is stored.
    pub fn on_durable(&mut self, ctx: &Context, staged: &StagedRecord) -> Option<MergeOutcome> {
        let StagedRecord { record, contradicts, staged_against: (over, horizon), .. } = staged;
        if self.pending.get(record.id()) == Some(&version_key(record)) {
            self.pending.remove(record.id());
        }
        // On disk, the record replaced the version that was stored when it was staged, according to the clock
        // at that time.
        let is_unchanged = self.store.get(record.id()).map(Record::digest) == *over;
        let horizon =
            if is_unchanged { ctx.max_plausible_time().min(*horizon) } else { ctx.max_plausible_time() };
        let merged = self.merge(horizon, record)?;
        Some(MergeOutcome { is_update: merged.is_update || *contradicts, ..merged })
    }

    /// Drops pending records that a later pending version supersedes, while the disk rejects writes. They
    /// would be outdated as soon as they became durable.
    pub fn forget_superseded(&mut self) {
        let pending = &self.pending;
        for staged in self.batches.values_mut() {
            staged.retain(|staged| {
                let last = pending.get(staged.record.id());
                let is_last = last.is_none_or(|last| *last == version_key(&staged.record));
                is_last || staged.contradicts || !staged.after_commit.is_empty()
            });
        }
        self.batches.retain(|_, staged| !staged.is_empty());
    }

    /// Removes and returns the expired records, except those for which `is_exempt` returns `true`.
    pub fn take_expired(&mut self, ctx: &Context, is_exempt: impl Fn(&Record) -> bool) -> Vec<Record> {
        self.store.expire(ctx.wall(), &ctx.me.into(), is_exempt)
    }

    /// Deletes an expired record from disk. A node record is retained for the maximum duration of a
    /// partition, because after a restart it is the only source of that node's addresses.
    pub fn drop_expired(&mut self, ctx: &mut Context, record: &Record, partition_max: Duration) {
        let stays = record.id().kind == RecordKind::NODE
            && record.hlc().wall + partition_max > ctx.wall()
            && self.retained_expired.len() < RETAINED_EXPIRED_MAX;
        if stays {
            self.retained_expired.insert(record.id().clone(), record.clone());
        } else {
            ctx.drop_record(record.id());
        }
    }

    /// Restores and returns the retained records that expired only because the clock was ahead.
    pub fn restore_prematurely_expired(&mut self, ctx: &Context) -> Vec<Record> {
        let (store, wall) = (&self.store, ctx.wall());
        let is_unexpired = |record: &Record| store.expires(record).is_none_or(|end| end > wall);
        let restored: Vec<Record> = self
            .retained_expired
            .extract_if(.., |_, record| is_unexpired(record))
            .map(|(_, record)| record)
            .collect();
        restored.into_iter().filter(|record| self.restore(record)).collect()
    }

    /// Returns the latest timestamp of any record up to `horizon`, including records that are being written
    /// to disk.
    pub fn latest_timestamp_before(&self, horizon: Wall) -> Option<Hlc> {
        let all = self.store.iter().map(Record::hlc).chain(self.pending.values().map(|(hlc, _)| *hlc));
        all.filter(|hlc| hlc.wall <= horizon).max()
    }

    /// Removes all records of a revoked key and rejects further ones. Returns the IDs of the removed records
    /// that were in effect.
    pub fn ban_author(&mut self, ctx: &mut Context, key: PublicKey) -> Vec<RecordId> {
        for (id, _) in self.retained_expired.extract_if(.., |id, _| id.author == key) {
            ctx.drop_record(&id);
        }
        self.store.bar(key)
    }

    /// Returns this node's published node record.
    pub fn own_node_record(&self, me: NodeId) -> Option<&Record> {
        self.store.get(&RecordId { kind: RecordKind::NODE, key: me.to_string(), author: me.into() })
    }
}

fn version_key(record: &Record) -> VersionKey {
    (record.hlc(), record.digest())
}

fn write(ctx: &mut Context, record: &Record) {
    ctx.write(Write::PutRecord { key: wire::encode(record.id()), value: record.bytes().to_vec() });
}

#[cfg(test)]
mod tests;
