//! The in-memory record store. The driver persists the records' bytes.
//!
//! Besides the records by identity, every merge and removal maintains the data that reconciliation needs: an
//! index ordered by (wall time, digest) that yields the fingerprint of any range, the arrival order, and the
//! expiry times.

pub mod index;
pub mod view;

use crate::record::{Lifetime, Record, RecordId, RecordKind, Scope};
use index::{Entry, Index, Key};
use minicbor::{Decode, Encode};
use orbweave_model::plant::{self, Plant};
use orbweave_model::{Branch, Hash, Hlc, PublicKey, Wall, limit, wire};
use std::borrow::Borrow;
use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use view::View;

/// Default TTL of a node record, measured from its author's last refresh.
pub const NODE_RECORD_LIFE: Duration = Duration::from_secs(15 * 60);
/// TTL of a zone summary and its zone assignments, measured from the gateway's last refresh. Other zones
/// forget an unreachable zone after this time, even if workloads are configured to tolerate a longer
/// partition.
pub const SUMMARY_LIFE: Duration = Duration::from_secs(45 * 60);
/// Maximum TTL that a node record may specify. Nodes on scheduled links can be unreachable for a long time.
pub const NODE_RECORD_LIFE_MAX: Duration = Duration::from_secs(30 * 24 * 3_600);

/// The outcome of merging a record into a store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Merge {
    /// The record was stored.
    Applied {
        /// Whether the merged record replaced an older record with the same identity.
        replaced: bool,
    },
    /// The record was ignored, because an identical record is already stored.
    Known,
    /// The record was ignored, because a newer record with the same identity is stored.
    Stale,
    /// The record was rejected, because its author is banned or because it renews the certificate of a banned
    /// key.
    Barred,
    /// The record was rejected, because the store is full or the record's author has reached the per-author
    /// limit.
    Full,
}

/// Capacity limits of a store.
#[derive(Debug, Clone, Copy)]
pub struct Bounds {
    /// Maximum total number of records.
    pub records: usize,
    /// Maximum number of records per author.
    pub records_per_author: usize,
    /// Maximum total size of one author's records, in bytes.
    pub bytes_per_author: usize,
}

impl Default for Bounds {
    fn default() -> Self {
        Self {
            records: limit::RECORDS_MAX,
            records_per_author: limit::RECORDS_PER_AUTHOR_MAX,
            bytes_per_author: limit::RECORD_BYTES_PER_AUTHOR_MAX,
        }
    }
}

/// A position in the order in which records were added to a store. Reconciliation uses it as a cursor to find
/// the records added since the previous session.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Encode, Decode)]
#[cbor(array)]
pub struct Mark {
    /// The store's instance ID, which changes with each restart.
    #[n(0)]
    pub store: u64,
    /// Sequence number of the last record that had been added to the store at this position.
    #[n(1)]
    pub upto: u64,
}

/// A set of records, keyed by identity.
#[derive(Debug, Default, Clone)]
pub struct Store {
    /// Random ID of this store, which changes with each restart. It lets the store recognise and ignore a
    /// peer's cursor from before the restart.
    instance_id: u64,
    capacity_limits: Bounds,
    sequence_by_record: BTreeMap<RecordById, u64>,
    state_by_author: BTreeMap<PublicKey, AuthorState>,
    banned_keys: BTreeSet<PublicKey>,
    all_records_index: Index,
    /// Index of the records that are replicated beyond the zone.
    mesh_wide_record_index: Index,
    /// Expiry time and sequence number of each record that expires, earliest expiry first.
    expiry_queue: BTreeSet<(Wall, u64)>,
    records_by_sequence: BTreeMap<u64, Record>,
    last_sequence_number: u64,
}

/// A record that is ordered and looked up by its identity.
#[derive(Debug, Clone)]
struct RecordById(Record);

impl Borrow<RecordId> for RecordById {
    fn borrow(&self) -> &RecordId {
        self.0.id()
    }
}

impl PartialEq for RecordById {
    fn eq(&self, other: &Self) -> bool {
        self.0.id() == other.0.id()
    }
}

impl Eq for RecordById {}

impl PartialOrd for RecordById {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for RecordById {
    fn cmp(&self, other: &Self) -> Ordering {
        self.0.id().cmp(other.0.id())
    }
}

/// One author's usage of the store, and the expiry state of its records.
#[derive(Debug, Default, Clone)]
struct AuthorState {
    record_count: usize,
    total_bytes: usize,
    /// The author's claims and records of unknown kinds, which expire with the author's node record.
    records_expiring_with_node_record: ExpiryGroup,
    /// Zone assignments, which expire with the author's zone summary.
    records_expiring_with_zone_summary: ExpiryGroup,
}

/// A group of records that expire together with another record of the same author, called the anchor: a node
/// record or a zone summary.
#[derive(Debug, Default, Clone)]
struct ExpiryGroup {
    /// Wall time and TTL of the anchor record.
    anchor_time_and_ttl: Option<(Wall, Duration)>,
    /// Sequence number and wall time of each record that expires with the anchor. Every refresh of the anchor
    /// visits all of them, so an author with many records makes its own node record expensive to merge.
    dependent_records: Vec<(u64, Wall)>,
}

impl ExpiryGroup {
    fn record_expiry_time(&self, wall: Wall, default_ttl: Duration) -> Wall {
        let (refreshed, ttl) = self.anchor_time_and_ttl.unwrap_or((wall, default_ttl));
        refreshed.max(wall) + ttl
    }
}

impl AuthorState {
    fn expiry_group(&mut self, anchor: ExpiryAnchor) -> &mut ExpiryGroup {
        match anchor {
            ExpiryAnchor::NodeRecord => &mut self.records_expiring_with_node_record,
            ExpiryAnchor::ZoneSummary => &mut self.records_expiring_with_zone_summary,
        }
    }

    fn record_expiry_time(&self, wall: Wall, anchor: ExpiryAnchor) -> Wall {
        match anchor {
            ExpiryAnchor::NodeRecord => {
                self.records_expiring_with_node_record.record_expiry_time(wall, NODE_RECORD_LIFE)
            }
            ExpiryAnchor::ZoneSummary => {
                self.records_expiring_with_zone_summary.record_expiry_time(wall, SUMMARY_LIFE)
            }
        }
    }
}

/// The kind of record whose refreshes keep other records of the same author from expiring.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ExpiryAnchor {
    NodeRecord,
    ZoneSummary,
}

impl Store {
    /// Creates an empty store. `instance_id` is a random number that distinguishes this store's
    /// reconciliation cursors from those of other stores.
    pub fn new(instance_id: u64) -> Self {
        Self { instance_id, ..Self::default() }
    }

    /// Like [`new`](Self::new), but with custom capacity limits.
    pub fn with_bounds(instance_id: u64, bounds: Bounds) -> Self {
        Self { instance_id, capacity_limits: bounds, ..Self::default() }
    }

    /// Merges a verified and authorised record. Merging is commutative, associative and idempotent.
    pub fn merge(&mut self, record: Record) -> Merge {
        self.merge_before(Wall(u64::MAX), record)
    }

    /// Merges a record like [`merge`](Self::merge), but allows clock errors to be corrected. If the stored
    /// record is dated after `horizon`, its timestamp is considered wrong, and a correctly dated record from
    /// the same author replaces it.
    pub fn merge_before(&mut self, horizon: Wall, record: Record) -> Merge {
        let author = record.id().author;
        // Trust documents are signed by the roots, so they are valid even if the record's author is revoked.
        if self.banned_keys.contains(&author) && record.id().kind != RecordKind::TRUST
            || self.is_certificate_of_banned_key(record.id())
        {
            return Merge::Barred;
        }
        let existing = self.get(record.id());
        if existing.is_some_and(|existing| existing.digest() == record.digest()) {
            return Merge::Known;
        }
        let is_replaceable = |existing: &Record| {
            record.supersedes(existing) || is_corrected(existing.hlc(), record.hlc(), horizon)
        };
        if existing.is_some_and(|existing| !is_replaceable(existing)) {
            return Merge::Stale;
        }
        let replaced = existing.is_some();
        let freed_bytes = existing.map_or(0, |existing| existing.bytes().len());
        let (records, bytes) = self
            .state_by_author
            .get(&author)
            .map_or((0, 0), |author_state| (author_state.record_count, author_state.total_bytes));
        let full = bytes - freed_bytes + record.bytes().len() > self.capacity_limits.bytes_per_author
            || (!replaced
                && (records >= self.capacity_limits.records_per_author
                    || self.sequence_by_record.len() >= self.capacity_limits.records));
        if full {
            Branch::RecordStoreFull.mark();
            return Merge::Full;
        }
        if existing.is_some_and(|existing| existing.hlc() > record.hlc()) {
            Branch::RecordTimestampCorrected.mark();
        }
        let id = record.id().clone();
        if plant::on(Plant::AnotherAuthorSupersedes) {
            let older = self.rivals(id.kind, &id.key).filter(|other| other.hlc() < record.hlc());
            for other in older.map(|other| other.id().clone()).collect::<Vec<_>>() {
                self.remove(&other);
            }
        }
        self.remove(&id);
        self.insert(record);
        Merge::Applied { replaced }
    }

    /// Bans a key: removes its records and the renewals of its certificate, and rejects any that arrive
    /// later. Returns the identities of the removed records.
    pub fn bar(&mut self, author: PublicKey) -> Vec<RecordId> {
        self.banned_keys.insert(author);
        let removed: Vec<RecordId> = self
            .iter()
            .map(Record::id)
            .filter(|id| {
                id.author == author && id.kind != RecordKind::TRUST || self.is_certificate_of_banned_key(id)
            })
            .cloned()
            .collect();
        for id in &removed {
            self.remove(id);
        }
        removed
    }

    /// Returns whether a record renews the certificate of a banned key. Such records must be dropped: nodes
    /// that join later reject them, so stores would never converge if other nodes kept them.
    fn is_certificate_of_banned_key(&self, id: &RecordId) -> bool {
        id.kind == RecordKind::CERTIFICATE && id.key.parse().is_ok_and(|key| self.banned_keys.contains(&key))
    }

    /// Returns whether records signed by this key are rejected.
    pub fn is_barred(&self, author: &PublicKey) -> bool {
        self.banned_keys.contains(author)
    }

    /// Returns the record with this identity.
    pub fn get(&self, id: &RecordId) -> Option<&Record> {
        self.sequence_by_record.get_key_value(id).map(|(existing, _)| &existing.0)
    }

    /// Returns all records of a kind, ordered by key and author.
    pub fn of_kind(&self, kind: RecordKind) -> impl Iterator<Item = &Record> {
        self.sequence_by_record
            .range::<RecordId, _>(lowest_record_id(kind, "")..)
            .map(|(existing, _)| &existing.0)
            .take_while(move |record| record.id().kind == kind)
    }

    /// Returns all records with this kind and key, at most one per author.
    pub fn rivals<'a>(&'a self, kind: RecordKind, key: &'a str) -> impl Iterator<Item = &'a Record> {
        self.sequence_by_record
            .range::<RecordId, _>(lowest_record_id(kind, key)..)
            .map(|(existing, _)| &existing.0)
            .take_while(move |record| record.id().kind == kind && record.id().key == key)
    }

    /// Returns an iterator over all records.
    pub fn iter(&self) -> impl Iterator<Item = &Record> {
        self.sequence_by_record.keys().map(|existing| &existing.0)
    }

    /// Returns the number of records.
    pub fn len(&self) -> usize {
        self.sequence_by_record.len()
    }

    /// Returns whether the store has no records.
    pub fn is_empty(&self) -> bool {
        self.sequence_by_record.is_empty()
    }

    /// Returns when a stored record expires, or `None` if it never does. A node record expires relative to
    /// its last refresh, and a claim expires with its holder's node record.
    pub fn expires(&self, record: &Record) -> Option<Wall> {
        match expiry_rule(record.id().kind) {
            ExpiryRule::Never => None,
            ExpiryRule::OwnTtl(_) => Some(record.hlc().wall + node_record_or_summary_ttl(record)),
            ExpiryRule::ExpiresWith(anchor) => {
                let author_state = self.state_by_author.get(&record.id().author);
                Some(
                    author_state
                        .unwrap_or(&AuthorState::default())
                        .record_expiry_time(record.hlc().wall, anchor),
                )
            }
        }
    }

    /// Returns a view of the records that are unexpired at `cutoff`. Reconciliation between two nodes in the
    /// same zone compares this view.
    pub fn live(&self, cutoff: Wall) -> View<'_> {
        self.live_in(Scope::Zone, cutoff)
    }

    /// Returns the records that are unexpired at `cutoff` and that a reconciliation with this scope compares.
    pub fn live_in(&self, scope: Scope, cutoff: Wall) -> View<'_> {
        View::new(self, scope, cutoff)
    }

    fn index_for(&self, scope: Scope) -> &Index {
        match scope {
            Scope::Zone => &self.all_records_index,
            Scope::Mesh => &self.mesh_wide_record_index,
        }
    }

    /// Returns the position of the most recently added record. A peer that has received all of this store's
    /// records keeps the position as its reconciliation cursor.
    pub fn mark(&self) -> Mark {
        Mark { store: self.instance_id, upto: self.last_sequence_number }
    }

    /// Returns the index entry with this key.
    pub fn entry(&self, key: &Key) -> Option<&Entry> {
        self.all_records_index.at_or_after(key).filter(|entry| entry.key() == *key)
    }

    /// Returns the entry with this wall time whose digest starts with `prefix`.
    pub fn find(&self, wall: Wall, prefix: &[u8]) -> Option<&Entry> {
        self.find_in(Scope::Zone, wall, prefix)
    }

    /// Like [`find`](Self::find), but searches only the records that a reconciliation with this scope
    /// compares.
    pub fn find_in(&self, scope: Scope, wall: Wall, prefix: &[u8]) -> Option<&Entry> {
        let mut digest = [0; 32];
        for (to, from) in digest.iter_mut().zip(prefix) {
            *to = *from;
        }
        let entry = self.index_for(scope).at_or_after(&Key { wall, digest: Hash(digest) })?;
        let key = entry.key();
        (key.wall == wall && key.digest.0.starts_with(prefix)).then_some(entry)
    }

    /// Removes and returns the records that expired by `cutoff`. Records authored by `me` are kept, so that a
    /// node that was suspended does not lose its own records. Records for which `spared` returns true are
    /// also kept.
    pub fn expire(&mut self, cutoff: Wall, me: &PublicKey, spared: impl Fn(&Record) -> bool) -> Vec<Record> {
        let removed =
            self.expired_records(cutoff).filter(|record| record.id().author != *me && !spared(record));
        let removed: Vec<Record> = removed.cloned().collect();
        for record in &removed {
            self.remove(record.id());
        }
        removed
    }

    /// Returns the records that expired by `cutoff` but are still stored.
    fn expired_records(&self, cutoff: Wall) -> impl Iterator<Item = &Record> {
        let expired = self.expiry_queue.range(..=(cutoff, u64::MAX));
        expired.filter_map(|(_, arrival)| self.records_by_sequence.get(arrival))
    }

    fn insert(&mut self, record: Record) {
        let key = index_key(&record);
        self.last_sequence_number += 1;
        let arrival = self.last_sequence_number;
        self.records_by_sequence.insert(arrival, record.clone());
        let entry = Entry::of(record.clone());
        if record.id().kind.scope() == Scope::Mesh {
            self.mesh_wide_record_index.insert(entry.clone());
        }
        self.all_records_index.insert(entry);
        let author_state = self.state_by_author.entry(record.id().author).or_default();
        author_state.record_count += 1;
        author_state.total_bytes += record.bytes().len();
        debug_assert!(author_state.total_bytes <= self.capacity_limits.bytes_per_author);
        match expiry_rule(record.id().kind) {
            ExpiryRule::Never => {}
            ExpiryRule::OwnTtl(anchor) => {
                let ttl = node_record_or_summary_ttl(&record);
                self.expiry_queue.insert((key.wall + ttl, arrival));
                self.update_dependent_expiry(record.id(), anchor, Some((key.wall, ttl)));
            }
            ExpiryRule::ExpiresWith(anchor) => {
                author_state.expiry_group(anchor).dependent_records.push((arrival, key.wall));
                self.expiry_queue.insert((author_state.record_expiry_time(key.wall, anchor), arrival));
            }
        }
        self.sequence_by_record.insert(RecordById(record), arrival);
        self.assert_indexes_agree();
    }

    fn assert_indexes_agree(&self) {
        debug_assert!(self.len() <= self.capacity_limits.records, "the store exceeds its limit");
        debug_assert_eq!(self.records_by_sequence.len(), self.len(), "a record has two versions");
        debug_assert_eq!(self.all_records_index.total().count, self.len() as u64, "the index is stale");
        debug_assert!(self.mesh_wide_record_index.total().count <= self.len() as u64);
        debug_assert!(self.expiry_queue.len() <= self.len(), "an expiry time outlived its record");
    }

    /// Removes a record whose author is no longer authorised.
    #[doc(hidden)]
    pub fn remove(&mut self, id: &RecordId) {
        let Some((RecordById(record), arrival)) = self.sequence_by_record.remove_entry(id) else { return };
        let key = index_key(&record);
        self.records_by_sequence.remove(&arrival);
        self.all_records_index.remove(&key);
        if id.kind.scope() == Scope::Mesh {
            self.mesh_wide_record_index.remove(&key);
        }
        let Some(author_state) = self.state_by_author.get_mut(&id.author) else { return };
        author_state.record_count -= 1;
        author_state.total_bytes -= record.bytes().len();
        debug_assert_eq!(author_state.record_count == 0, author_state.total_bytes == 0);
        match expiry_rule(id.kind) {
            ExpiryRule::Never => {}
            ExpiryRule::OwnTtl(anchor) => {
                let was_queued =
                    self.expiry_queue.remove(&(key.wall + node_record_or_summary_ttl(&record), arrival));
                debug_assert!(was_queued, "the expiry queue lacks a record");
                self.update_dependent_expiry(id, anchor, None);
            }
            ExpiryRule::ExpiresWith(anchor) => {
                let dependents = &mut author_state.expiry_group(anchor).dependent_records;
                if let Ok(at) = dependents.binary_search(&(arrival, key.wall)) {
                    dependents.remove(at);
                }
                let was_queued =
                    self.expiry_queue.remove(&(author_state.record_expiry_time(key.wall, anchor), arrival));
                debug_assert!(was_queued, "the expiry queue lacks a record");
            }
        }
        if self.state_by_author.get(&id.author).is_some_and(|author_state| author_state.record_count == 0) {
            self.state_by_author.remove(&id.author);
        }
        self.assert_indexes_agree();
    }

    /// Recomputes the expiry times of an author's dependent records after their anchor record was inserted or
    /// removed.
    fn update_dependent_expiry(
        &mut self,
        id: &RecordId,
        anchor: ExpiryAnchor,
        refreshed: Option<(Wall, Duration)>,
    ) {
        // Only the record that describes its own author is an anchor.
        if id.key != id.author.to_string() {
            return;
        }
        let Some(author_state) = self.state_by_author.get_mut(&id.author) else { return };
        let dependents = std::mem::take(&mut author_state.expiry_group(anchor).dependent_records);
        for (arrival, wall) in &dependents {
            let was_queued =
                self.expiry_queue.remove(&(author_state.record_expiry_time(*wall, anchor), *arrival));
            debug_assert!(was_queued, "the expiry queue lacks a record");
        }
        author_state.expiry_group(anchor).anchor_time_and_ttl = refreshed;
        for (arrival, wall) in &dependents {
            self.expiry_queue.insert((author_state.record_expiry_time(*wall, anchor), *arrival));
        }
        author_state.expiry_group(anchor).dependent_records = dependents;
    }
}

/// Returns whether the timestamp `by` should replace `existing` to correct a clock error. This is the case if
/// `existing` is later than `horizon` and `by` is not.
pub fn is_corrected(existing: Hlc, by: Hlc, horizon: Wall) -> bool {
    existing.wall > horizon && by.wall <= horizon
}

/// The rule that determines when a record expires.
enum ExpiryRule {
    Never,
    /// The record has its own TTL, and its refreshes also keep the author's dependent records from expiring.
    OwnTtl(ExpiryAnchor),
    ExpiresWith(ExpiryAnchor),
}

fn expiry_rule(kind: RecordKind) -> ExpiryRule {
    match (kind, kind.replication().1) {
        (RecordKind::NODE, _) => ExpiryRule::OwnTtl(ExpiryAnchor::NodeRecord),
        (RecordKind::SUMMARY, _) => ExpiryRule::OwnTtl(ExpiryAnchor::ZoneSummary),
        (_, Lifetime::WithNodeRecord) => ExpiryRule::ExpiresWith(ExpiryAnchor::NodeRecord),
        (_, Lifetime::WithZoneSummary) => ExpiryRule::ExpiresWith(ExpiryAnchor::ZoneSummary),
        (_, Lifetime::Permanent) => ExpiryRule::Never,
    }
}

/// Returns the TTL of a node record or zone summary. A node record may specify its own TTL, within limits;
/// this is the only body field that the store decodes. All summaries have the same TTL.
fn node_record_or_summary_ttl(record: &Record) -> Duration {
    #[derive(Decode)]
    #[cbor(map)]
    struct TtlField {
        #[n(8)]
        ttl_ms: Option<u64>,
    }
    if record.id().kind == RecordKind::SUMMARY {
        return SUMMARY_LIFE;
    }
    let body = wire::decode_open::<TtlField>("a node record", record.body(), limit::RECORD_BYTES_MAX);
    match body.ok().and_then(|body| body.ttl_ms) {
        Some(ms) => Duration::from_millis(ms).clamp(NODE_RECORD_LIFE, NODE_RECORD_LIFE_MAX),
        None => NODE_RECORD_LIFE,
    }
}

fn index_key(record: &Record) -> Key {
    Key { wall: record.hlc().wall, digest: record.digest() }
}

fn lowest_record_id(kind: RecordKind, key: &str) -> RecordId {
    RecordId { kind, key: key.to_owned(), author: PublicKey([0; 32]) }
}
