//! Keeps the [heads](super::versions) of each workload, and derives the lineage of its next version.
//!
//! The record store has one record per author, so a concurrent version by the same author is *displaced* from it.
//! The catalogue keeps such a version itself, on disk too.

use super::Catalogue;
use super::versions::{SpecVersion, deleted_data, select_heads};
use super::view::CatalogueView;
use crate::context::Context;
use crate::io::Write;
use crate::protocol::body::WorkloadRecordBody;
use crate::protocol::lineage::{ChangeIntent, DataOrigin, Lineage, hash_prefix, new_data_id};
use crate::scope::is_author_trusted;
use orbweave_model::{Hash, Wall, WorkloadName, wire};
use orbweave_state::record::{Record, RecordKind};
use orbweave_state::store::Store;

/// The node through which a change is submitted.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Submitter {
    pub incarnation: u64,
    pub reachable_nodes: u32,
    pub now: Wall,
}

fn displaced_record_key(record: &Record) -> Vec<u8> {
    format!("displaced {}", record.digest()).into_bytes()
}

fn displaced_record_write(record: &Record) -> Write {
    Write::PutRecord { key: displaced_record_key(record), value: record.bytes().to_vec() }
}

fn displaced(heads: &[SpecVersion]) -> impl Iterator<Item = &Record> {
    heads.iter().filter(|head| head.is_displaced).map(|head| &head.record)
}

impl Catalogue {
    /// Returns a workload's heads, the one in effect first.
    pub fn heads(&self, name: &WorkloadName) -> &[SpecVersion] {
        self.heads.get(name).map_or(&[], Vec::as_slice)
    }

    /// Returns the workloads that were changed concurrently, with their heads.
    pub fn conflicts(&self) -> impl Iterator<Item = (&WorkloadName, &[SpecVersion])> {
        let is_open =
            |name, heads: &[SpecVersion]| heads.len() > 1 && !self.has_record_of_revoked_author(name);
        self.heads
            .iter()
            .map(|(name, heads)| (name, &heads[..]))
            .filter(move |(name, heads)| is_open(*name, heads))
    }

    /// Returns the heads that reconciliation cannot spread, because the record store lacks them.
    pub fn displaced_records(&self) -> impl Iterator<Item = &Record> {
        self.heads.values().flat_map(|heads| displaced(heads)).chain(self.displaced_secret_records())
    }

    pub fn rewrite_displaced_records(&self, ctx: &mut Context) {
        self.displaced_records().for_each(|record| ctx.queue_write(displaced_record_write(record)));
    }

    /// Queues the writes for a change of displaced records from `before` to `after`.
    pub(super) fn persist_displaced(&mut self, ctx: &mut Context, before: Vec<&Record>, after: Vec<&Record>) {
        let lacks =
            |records: &[&Record], record: &Record| records.iter().all(|of| of.digest() != record.digest());
        for record in before.iter().filter(|record| lacks(&after, record)) {
            ctx.queue_write(Write::DropRecord { key: displaced_record_key(record) });
        }
        for record in after.iter().filter(|record| lacks(&before, record)) {
            ctx.queue_write(displaced_record_write(record));
            self.changes.has_new_displaced_record = true;
        }
    }

    /// Returns whether a record that is older than the stored one of its author is a concurrent change.
    pub fn is_unknown_head(&self, name: &WorkloadName, record: &Record) -> bool {
        SpecVersion::new(record, true).is_some_and(|version| {
            let is_known =
                |head: &SpecVersion| head.record.digest() == record.digest() || head.descends_from(&version);
            !self.heads(name).is_empty() && !self.heads(name).iter().any(is_known)
        })
    }

    /// Adds a version for the next selection of heads. `is_on_disk` specifies whether it was stored as displaced.
    pub fn offer_version(&mut self, name: &WorkloadName, record: &Record, is_on_disk: bool) {
        self.heads.entry(name.clone()).or_default().extend(SpecVersion::new(record, is_on_disk));
    }

    /// Selects a workload's heads among its stored records and its previous heads.
    pub(super) fn update_heads(&mut self, ctx: &mut Context, view: &CatalogueView<'_>, name: &WorkloadName) {
        let before = self.heads.remove(name).unwrap_or_default();
        let stored = view.record_store.rivals(RecordKind::WORKLOAD, name.as_str());
        let is_displaced = |record: &&Record| {
            view.record_store.get(record.id()).is_some_and(|held| held.digest() != record.digest())
        };
        let earlier = before.iter().map(|head| &head.record).filter(is_displaced);
        let versions = stored.map(|record| (record, false)).chain(earlier.map(|record| (record, true)));
        let versions = versions.filter(|(record, _)| is_author_trusted(view.authority, record));
        let mut versions: Vec<_> =
            versions.filter_map(|(record, flag)| SpecVersion::new(record, flag)).collect();
        let orphan =
            self.records_of_revoked_authors.get(name).and_then(|record| SpecVersion::new(record, false));
        let signed: Vec<_> = versions.iter().cloned().chain(orphan).collect();
        versions.extend(self.versions_of_sites(view.record_store, name, &signed));
        let heads = select_heads(versions);
        self.persist_displaced(ctx, displaced(&before).collect(), displaced(&heads).collect());
        if !heads.is_empty() {
            self.heads.insert(name.clone(), heads);
        }
    }

    /// Returns whether `record`, which has no lineage, would put another version with other data into effect.
    pub fn would_switch_data(&self, record_store: &Store, name: &WorkloadName, record: &Record) -> bool {
        let (Some(next), Some(current)) = (SpecVersion::new(record, false), self.heads(name).first()) else {
            return false;
        };
        let stored = record_store.rivals(RecordKind::WORKLOAD, name.as_str());
        let stored = stored.filter(|rival| rival.id() != record.id()).map(|rival| (rival, false));
        let versions = stored.chain(displaced(self.heads(name)).map(|record| (record, true)));
        let versions = versions.filter_map(|(record, is_displaced)| SpecVersion::new(record, is_displaced));
        select_heads(versions.chain([next]).collect()).first().is_some_and(|winner| {
            winner.record.digest() != record.digest()
                && winner.body.stated_data_id().is_some_and(|id| Some(id) != current.body.stated_data_id())
        })
    }

    /// Returns whether an operator has deleted the data of a workload that has the ID `created_at`.
    pub fn is_data_deleted(&self, name: &WorkloadName, created_at: Wall) -> bool {
        deleted_data(&self.parents(name)).contains(&created_at)
    }

    /// Returns the versions that the next change replaces, the one in effect first.
    fn parents(&self, name: &WorkloadName) -> Vec<SpecVersion> {
        let orphan =
            self.records_of_revoked_authors.get(name).and_then(|record| SpecVersion::new(record, false));
        orphan.into_iter().chain(self.heads(name).iter().cloned()).collect()
    }

    /// Returns the lineage for `next`, a workload's next version. It replaces all heads.
    pub fn lineage_for(
        &self,
        name: &WorkloadName,
        next: &WorkloadRecordBody,
        intent: ChangeIntent,
        Submitter { incarnation, reachable_nodes, now }: Submitter,
    ) -> Lineage {
        let parents = self.parents(name);
        let current = parents.first().map(|parent| &*parent.body);
        let inherited = current.and_then(|current| current.lineage.as_ref());
        let mut lineage = Lineage::default();
        let has_same_stores =
            current.is_some_and(|current| current.stated_data_id() == next.stated_data_id());
        lineage.restore =
            intent.restore.or(inherited.and_then(|parent| parent.restore).filter(|_| has_same_stores));
        (lineage.incarnation, lineage.reachable_nodes) = (incarnation, reachable_nodes);
        lineage.skips_quorum_check = intent.skips_quorum_check;
        lineage.branch = match inherited.filter(|parent| parent.incarnation == incarnation) {
            Some(parent) => parent.branch,
            None => {
                let start = Hash::of(&wire::encode(&(
                    incarnation,
                    parents.first().map(|parent| parent.record.digest()),
                )));
                hash_prefix(&start)
            }
        };
        parents.iter().for_each(|parent| lineage.add_parent(parent.id(), parent.body.lineage.as_ref()));
        lineage.last_merged_at =
            if parents.len() > 1 { Some(now) } else { inherited.and_then(|parent| parent.last_merged_at) };
        let earlier = inherited.iter().flat_map(|parent| &parent.deleted_data).copied();
        earlier.chain(deleted_data(&parents)).chain(intent.discards).for_each(|id| lineage.add_deletion(id));
        let has_same_data = |current: &&WorkloadRecordBody| match &next.store_voters {
            _ if current.deletes_data() && !next.deletes_data() => false,
            Some(stores) => current.data_id() == Some(stores.since),
            None => current.spec.exclusive.is_some() && next.spec.exclusive.is_some(),
        };
        match current.filter(has_same_data) {
            Some(current) => {
                lineage.data = inherited.and_then(|parent| parent.data);
                let forced =
                    |body: &WorkloadRecordBody| body.voters().map(|voters| voters.forced_change_count());
                let survivor = next.voters().and_then(|voters| voters.lenders().first());
                lineage.recovery = match survivor.filter(|_| forced(next) > forced(current)) {
                    Some(survivor) => Some((*survivor, now)),
                    None => inherited.and_then(|parent| parent.recovery),
                };
            }
            None => {
                lineage.data = next.voters().map(|voters| {
                    let replaced = current.and_then(WorkloadRecordBody::stated_data_id);
                    let stated = next.store_voters.as_ref().map(|stores| stores.since);
                    let id = stated.unwrap_or_else(|| new_data_id(now, replaced, voters));
                    // The data of a concurrent version is older than this change.
                    let known = parents.iter().find(|parent| parent.body.stated_data_id() == Some(id));
                    let created_at = known.and_then(|parent| parent.body.data_created_at());
                    DataOrigin::new(id, created_at.unwrap_or(now), reachable_nodes)
                });
            }
        }
        lineage
    }
}
