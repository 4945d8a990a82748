//! Stores this node's records: the newest version of each, plus versions that are dated in the future or not
//! yet written to disk. A record that this node signs is first staged, and takes no effect, even on this
//! node, until it is durable. The [authorisation](authorisation) module decides whether an author may publish
//! a record.

mod authorisation;

pub(crate) use authorisation::{AuthorisationError, AuthorisationView};

use crate::context::{AfterCommitAction, Context};
use crate::io::{BatchId, Write};
use crate::protocol::body::NodeRecordBody;
use orbweave_model::plant::{self, Plant};
use orbweave_model::{Branch, Hash, Hlc, MeshId, NodeId, PublicKey, Wall, limit, wire};
use orbweave_state::record::{Opener, Record, RecordId, RecordKind};
use orbweave_state::store::{Merge, Store, is_corrected};
use orbweave_trust::Authority;
use orbweave_trust::access::Document;
use std::collections::BTreeMap;
use std::time::Duration;

/// Maximum number of future-dated records that are held back until their timestamp is reached.
pub(crate) const FUTURE_DATED_RECORDS_MAX: usize = 1_024;
/// Maximum number of expired node records that are retained on disk.
pub(crate) const RETAINED_EXPIRED_RECORDS_MAX: usize = limit::MEMBERS_MAX;
/// Maximum time for which a future-dated record is held until its timestamp is reached. A record dated
/// further ahead is dropped; its author will publish it again.
const FUTURE_DATED_RECORD_HOLD_TIME_MAX: Duration = Duration::from_secs(3_600);

/// The sort key that orders two versions of a record.
type VersionKey = (Hlc, Hash);

pub(crate) struct Records {
    /// The records that are in effect.
    store: Store,
    /// Records that are dated in the future.
    future_dated_records: BTreeMap<RecordId, Record>,
    /// The newest version of each record that is being written to disk.
    versions_being_written: BTreeMap<RecordId, VersionKey>,
    /// Expired node records that are retained on disk.
    retained_expired_node_records: BTreeMap<RecordId, Record>,
    /// Records to write to disk with the next batch of writes.
    staged_for_next_write: Vec<StagedRecord>,
    /// Records that were submitted to the disk but are not durable yet, by write batch.
    unpersisted_by_batch: BTreeMap<BatchId, Vec<StagedRecord>>,
}

/// A record that takes effect once the batch of disk writes that contains it is durable.
#[derive(Debug)]
pub(crate) struct StagedRecord {
    pub record: Record,
    pub post_commit_actions: Vec<AfterCommitAction>,
    /// Whether peers may hold a different version, so that the record must be propagated as an update even if
    /// its body is unchanged.
    overrides_stale_peer_version: bool,
    /// The time after which a timestamp counted as future-dated when the record was staged. `None` if a peer's
    /// version has since been written over the record.
    future_cutoff_when_staged: Option<Wall>,
}

/// Describes how a record that was merged into the store relates to its previous version.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct MergeOutcome {
    /// Whether the record changes the previous version, rather than only refreshing it.
    pub changes_content: bool,
    /// Whether the store had no previous version of the record.
    pub is_first_version: bool,
}

/// Opens the persisted records, applies the trust documents to `authority`, and returns the records with
/// trust documents first. A corrupt record is skipped; reconciliation fetches it again.
pub(crate) fn restore_records(
    envelopes: &[Vec<u8>],
    mesh: MeshId,
    authority: &mut Authority,
    check: &dyn Opener,
) -> Vec<Record> {
    let mut records: Vec<Record> =
        envelopes.iter().filter_map(|bytes| Record::open(bytes, mesh, check).ok()).collect();
    // A displaced change to a secret is loaded first, so that the later one displaces it again.
    records.sort_by_key(|r| {
        (processing_order(r.id().kind), (r.id().kind == RecordKind::SECRET).then(|| version_key(r)))
    });
    for record in records.iter().filter(|r| r.id().kind == RecordKind::TRUST) {
        match Document::open(record.body(), mesh, check) {
            Some(document) => authority.apply_access(document),
            None => drop(authority.apply(record.body(), check)),
        }
    }
    records
}

/// Returns the position of a record kind in the order of processing. Later kinds depend on earlier ones.
pub(crate) fn processing_order(kind: RecordKind) -> u8 {
    match kind {
        RecordKind::TRUST => 0,
        RecordKind::NODE => 1,
        // A hold must be in effect before the update that it holds.
        RecordKind::SUMMARY | RecordKind::SITE_POLICY | RecordKind::DEVIATION | RecordKind::ZONE_STATUS => 2,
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
            future_dated_records: BTreeMap::new(),
            versions_being_written: BTreeMap::new(),
            retained_expired_node_records: BTreeMap::new(),
            staged_for_next_write: Vec::new(),
            unpersisted_by_batch: BTreeMap::new(),
        }
    }

    /// Returns the store of the records that are in effect.
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// Returns the number of future-dated records that are held back.
    pub fn future_dated_count(&self) -> usize {
        self.future_dated_records.len()
    }

    /// Returns the number of expired records that are retained on disk.
    pub fn retained_expired_count(&self) -> usize {
        self.retained_expired_node_records.len()
    }

    pub fn retained_expired(&self) -> impl Iterator<Item = &Record> {
        self.retained_expired_node_records.values()
    }

    /// Queues writes for all records and for `others`, except those of which a newer version is being written.
    pub fn rewrite<'a>(&'a self, ctx: &mut Context, others: impl Iterator<Item = &'a Record>) {
        for record in others.chain(self.retained_expired()).chain(self.store.iter()) {
            if !self.versions_being_written.contains_key(record.id()) {
                persist_record(ctx, record);
            }
        }
    }

    /// Returns whether a record is newer than the stored version, the version being written to disk, and any
    /// retained expired version.
    pub fn is_newer_than_known(&self, ctx: &Context, record: &Record) -> bool {
        let corrects = |held: Hlc| is_corrected(held, record.hlc(), ctx.latest_possible_peer_timestamp());
        let is_newer = |than: &VersionKey| version_key(record) > *than || corrects(than.0);
        self.store.get(record.id()).is_none_or(|held| record.supersedes(held) || corrects(held.hlc()))
            && self.versions_being_written.get(record.id()).is_none_or(is_newer)
            && self
                .retained_expired_node_records
                .get(record.id())
                .map(version_key)
                .is_none_or(|kept| is_newer(&kept))
    }

    /// Returns whether the stored version, the version being written to disk or a retained expired version is
    /// newer than `record`.
    pub fn is_outdated(&self, ctx: &Context, record: &Record) -> bool {
        let corrects = |held: Hlc| is_corrected(held, record.hlc(), ctx.latest_possible_peer_timestamp());
        let is_older = |than: &VersionKey| version_key(record) < *than && !corrects(than.0);
        self.store.get(record.id()).is_some_and(|held| held.supersedes(record) && !corrects(held.hlc()))
            || self.versions_being_written.get(record.id()).is_some_and(is_older)
            || self
                .retained_expired_node_records
                .get(record.id())
                .map(version_key)
                .is_some_and(|kept| is_older(&kept))
    }

    /// Returns whether a record's content differs from the stored version, rather than only refreshing it. A
    /// mere refresh is not urgent, so it spreads only by reconciliation, which can take minutes.
    fn changes_content(&self, record: &Record) -> bool {
        let Some(held) = self.store.get(record.id()) else { return true };
        // A node's coordinates change constantly, so they do not count as a change.
        let is_alike = || {
            let bodies = (NodeRecordBody::from_record(held), NodeRecordBody::from_record(record));
            matches!(bodies, (Ok(held), Ok(new)) if held.incarnation == new.incarnation && held.info.differs_in_place_alone(&new.info))
        };
        held.body() != record.body() && !(record.id().kind == RecordKind::NODE && is_alike())
    }

    /// Holds back a future-dated record until its timestamp is reached. Returns whether the record is
    /// future-dated.
    pub fn hold_back_if_future_dated(&mut self, ctx: &Context, record: &Record) -> bool {
        let ahead = Duration::from_millis(record.hlc().wall.0.saturating_sub(ctx.wall_time().0));
        if ahead <= limit::CLOCK_AHEAD_MAX || plant::on(Plant::HoldBackOff) {
            return false;
        }
        let has_capacity = self.future_dated_records.len() < FUTURE_DATED_RECORDS_MAX
            || self.future_dated_records.contains_key(record.id());
        let is_newer = self.future_dated_records.get(record.id()).is_none_or(|held| record.supersedes(held));
        if has_capacity && is_newer && ahead <= FUTURE_DATED_RECORD_HOLD_TIME_MAX {
            Branch::RecordHeldBack.mark();
            self.future_dated_records.insert(record.id().clone(), record.clone());
        }
        true
    }

    /// Removes and returns the held-back records whose timestamps are no longer in the future.
    pub fn take_due_future_dated(&mut self, ctx: &Context) -> Vec<Record> {
        let horizon = ctx.latest_plausible_timestamp();
        let due = self.future_dated_records.extract_if(.., |_, record| record.hlc().wall <= horizon);
        due.map(|(_, record)| record).collect()
    }

    /// Merges a record from a peer, unless it has expired or a newer version is stored.
    pub fn accept_from_peer(&mut self, ctx: &mut Context, record: &Record) -> Option<MergeOutcome> {
        // Reconciliation uses one expiry cutoff for both sides, but digest gossip has none. Without this
        // check, an expired record would circulate among nodes whose clocks differ.
        if ctx.may_expire_records() && self.store.expires(record).is_some_and(|end| end <= ctx.wall_time()) {
            return None;
        }
        let merged = self.merge(ctx.latest_possible_peer_timestamp(), record)?;
        self.retained_expired_node_records.remove(record.id());
        ctx.hlc.observe(record.hlc());
        persist_record(ctx, record);
        if self.versions_being_written.contains_key(record.id()) {
            let pending =
                self.unpersisted_by_batch.values_mut().flatten().chain(&mut self.staged_for_next_write);
            for staged in pending.filter(|staged| staged.record.id() == record.id()) {
                staged.future_cutoff_when_staged = None;
            }
        }
        Some(merged)
    }

    fn merge(&mut self, future_cutoff: Wall, record: &Record) -> Option<MergeOutcome> {
        let merged = MergeOutcome {
            changes_content: self.changes_content(record),
            is_first_version: self.store.get(record.id()).is_none(),
        };
        let result = self.store.merge_before(future_cutoff, record.clone());
        matches!(result, Merge::Applied { .. }).then_some(merged)
    }

    /// Merges a record that was loaded from disk. Returns whether it took effect.
    pub fn restore(&mut self, record: &Record) -> bool {
        matches!(self.store.merge(record.clone()), Merge::Applied { .. })
    }

    /// Stages a record, so that it is written to disk with the next batch and takes effect once it is
    /// durable.
    pub fn stage(
        &mut self,
        ctx: &mut Context,
        record: Record,
        after: Vec<AfterCommitAction>,
        is_correction: bool,
    ) {
        persist_record(ctx, &record);
        self.versions_being_written.insert(record.id().clone(), version_key(&record));
        self.staged_for_next_write.push(StagedRecord {
            record,
            post_commit_actions: after,
            overrides_stale_peer_version: is_correction,
            future_cutoff_when_staged: Some(ctx.latest_plausible_timestamp()),
        });
    }

    /// Applies a durable record again once the next batch is durable too.
    pub fn postpone_to_next_batch(&mut self, staged: StagedRecord) {
        self.staged_for_next_write.push(staged);
    }

    pub fn has_staged_records(&self) -> bool {
        !self.staged_for_next_write.is_empty()
    }

    /// Returns whether any record is waiting to become durable.
    pub fn has_unpersisted_records(&self) -> bool {
        self.has_staged_records() || !self.versions_being_written.is_empty()
    }

    /// Returns whether any submitted batch of records is not durable yet.
    pub fn has_unpersisted_batches(&self) -> bool {
        !self.unpersisted_by_batch.is_empty()
    }

    /// Assigns all staged records to `batch`.
    pub fn assign_staged_to_batch(&mut self, batch: BatchId) {
        if self.has_staged_records() {
            debug_assert!(self.unpersisted_by_batch.range(batch..).next().is_none(), "a batch ID was reused");
            self.unpersisted_by_batch.insert(batch, std::mem::take(&mut self.staged_for_next_write));
        }
    }

    /// Removes and returns the records of a batch that has become durable.
    pub fn take_persisted_batch(&mut self, batch: BatchId) -> Option<Vec<StagedRecord>> {
        self.unpersisted_by_batch.remove(&batch)
    }

    /// Merges a staged record that has become durable into the store. The record takes effect unless a newer
    /// version is stored.
    pub fn on_record_durable(&mut self, ctx: &Context, staged: &StagedRecord) -> Option<MergeOutcome> {
        let StagedRecord {
            record, overrides_stale_peer_version: contradicts, future_cutoff_when_staged, ..
        } = staged;
        if self.versions_being_written.get(record.id()) == Some(&version_key(record)) {
            self.versions_being_written.remove(record.id());
        }
        // On disk, the record replaced all earlier writes, according to the clock at the time of staging.
        let now = ctx.latest_plausible_timestamp();
        let horizon = future_cutoff_when_staged.map_or(now, |cutoff| cutoff.min(now));
        let merged = self.merge(horizon, record)?;
        Some(MergeOutcome { changes_content: merged.changes_content || *contradicts, ..merged })
    }

    /// Drops each pending record write that is superseded by a later pending write of the same record. Called
    /// while the disk rejects writes.
    pub fn drop_superseded_writes(&mut self) {
        let pending = &self.versions_being_written;
        for staged in self.unpersisted_by_batch.values_mut() {
            staged.retain(|staged| {
                let last = pending.get(staged.record.id());
                let is_last = last.is_none_or(|last| *last == version_key(&staged.record));
                is_last || staged.overrides_stale_peer_version || !staged.post_commit_actions.is_empty()
            });
        }
        self.unpersisted_by_batch.retain(|_, staged| !staged.is_empty());
    }

    /// Removes and returns the expired records, except those for which `is_exempt` returns `true`.
    pub fn take_expired(&mut self, ctx: &Context, is_exempt: impl Fn(&Record) -> bool) -> Vec<Record> {
        self.store.expire(ctx.wall_time(), &ctx.me.into(), is_exempt)
    }

    /// Deletes an expired record from disk, unless it is a node record. A node record is kept for
    /// `partition_max`, the maximum duration of a partition, because after a restart it is the only source of
    /// that node's addresses.
    pub fn drop_expired(&mut self, ctx: &mut Context, record: &Record, partition_max: Duration) {
        let stays = record.id().kind == RecordKind::NODE
            && record.hlc().wall + partition_max > ctx.wall_time()
            && self.retained_expired_node_records.len() < RETAINED_EXPIRED_RECORDS_MAX;
        if stays {
            self.retained_expired_node_records.insert(record.id().clone(), record.clone());
        } else {
            ctx.drop_record(record.id());
        }
    }

    /// Restores and returns the retained records that expired only because the clock was ahead.
    pub fn restore_prematurely_expired(&mut self, ctx: &Context) -> Vec<Record> {
        let (store, wall) = (&self.store, ctx.wall_time());
        let is_unexpired = |record: &Record| store.expires(record).is_none_or(|end| end > wall);
        let restored: Vec<Record> = self
            .retained_expired_node_records
            .extract_if(.., |_, record| is_unexpired(record))
            .map(|(_, record)| record)
            .collect();
        restored.into_iter().filter(|record| self.restore(record)).collect()
    }

    /// Returns the latest record timestamp that is not after `horizon`. Records that are being written to
    /// disk are included.
    pub fn latest_timestamp_before(&self, horizon: Wall) -> Option<Hlc> {
        let all = self
            .store
            .iter()
            .map(Record::hlc)
            .chain(self.versions_being_written.values().map(|(hlc, _)| *hlc));
        all.filter(|hlc| hlc.wall <= horizon).max()
    }

    /// Returns the timestamp that the next version of a record must exceed: that of the latest version, stored
    /// or being written, that is not future-dated.
    pub fn timestamp_to_exceed(&self, ctx: &Context, id: &RecordId) -> Option<Hlc> {
        let being_written = self.versions_being_written.get(id).map(|(hlc, _)| *hlc);
        let versions = self.store.get(id).map(Record::hlc).into_iter().chain(being_written);
        versions.filter(|hlc| hlc.wall <= ctx.latest_plausible_timestamp()).max()
    }

    /// Removes all records of a revoked key and rejects further ones. Returns the IDs of the removed records
    /// that were in effect.
    pub fn ban_author(&mut self, ctx: &mut Context, key: PublicKey) -> Vec<RecordId> {
        for (id, _) in self.retained_expired_node_records.extract_if(.., |id, _| id.author == key) {
            ctx.drop_record(&id);
        }
        self.store.bar(key)
    }

    /// Removes records from the store without banning their authors, and returns their IDs.
    pub fn remove_where(&mut self, matches: impl Fn(&Record) -> bool) -> Vec<RecordId> {
        let ids: Vec<_> =
            self.store.iter().filter(|record| matches(record)).map(Record::id).cloned().collect();
        ids.iter().for_each(|id| self.store.remove(id));
        ids
    }

    /// Returns this node's published node record.
    pub fn own_node_record(&self, me: NodeId) -> Option<&Record> {
        self.store.get(&RecordId { kind: RecordKind::NODE, key: me.to_string(), author: me.into() })
    }
}

fn version_key(record: &Record) -> VersionKey {
    (record.hlc(), record.digest())
}

fn persist_record(ctx: &mut Context, record: &Record) {
    ctx.queue_write(Write::PutRecord { key: wire::encode(record.id()), value: record.bytes().to_vec() });
}

#[cfg(test)]
mod tests;
