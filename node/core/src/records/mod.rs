//! The records of this node: of two about the same thing the one it keeps, and those that wait for their time, or
//! for the disk. What it signs itself is staged, invisible to itself too, until that is durable. Whether an author
//! may publish a record at all is for [rights](rights) to say.

mod rights;

pub(crate) use rights::{RightsError, View};

use crate::context::{AfterCommit, Context};
use crate::io::{BatchId, Write};
use crate::protocol::body::NodeBody;
use orbweave_model::plant::{self, Plant};
use orbweave_model::{Hash, Hlc, NodeId, PublicKey, Wall, limit, wire};
use orbweave_state::record::{Record, RecordId, RecordKind};
use orbweave_state::store::{Merge, Store, is_corrected};
use std::collections::BTreeMap;
use std::time::Duration;

/// Records from the future that are kept until their time comes.
pub(crate) const HELD_BACK_MAX: usize = 1_024;
/// Node records that expired and stay on the disk.
pub(crate) const KEPT_MAX: usize = limit::MEMBERS_MAX;
/// A record that is farther ahead is not kept: its author publishes it again.
const HELD_BACK_FOR_MAX: Duration = Duration::from_secs(3_600);

/// What orders two records about the same thing.
type Order = (Hlc, Hash);

pub(crate) struct Records {
    /// Those that hold.
    store: Store,
    /// Those from the future.
    held_back: BTreeMap<RecordId, Record>,
    /// Those on their way to the disk, the newest about each thing.
    pending: BTreeMap<RecordId, Order>,
    /// Node records that expired and stayed on the disk.
    kept: BTreeMap<RecordId, Record>,
    /// Those of the next batch.
    staged: Vec<Staged>,
    /// Those of batches that are not durable yet.
    batches: BTreeMap<BatchId, Vec<Staged>>,
}

/// A record that waits for its batch to be durable.
#[derive(Debug)]
pub(crate) struct Staged {
    pub record: Record,
    pub after: Vec<AfterCommit>,
    /// Whether others may hold something else, so that it is news though this node published it before.
    contradicts: bool,
    /// What was held in its place when it was written, and from when on records were from the future.
    over: (Option<Hash>, Wall),
}

/// A record that holds now.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Merged {
    /// Whether it says more than the one before it.
    pub is_news: bool,
    /// Whether there was none before it.
    pub is_first: bool,
}

/// Records are taken in this order, since the later kinds depend on the earlier.
pub(crate) fn order(kind: RecordKind) -> u8 {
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
            kept: BTreeMap::new(),
            staged: Vec::new(),
            batches: BTreeMap::new(),
        }
    }

    /// The records that hold.
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// How many records wait for their time.
    pub fn held_back(&self) -> usize {
        self.held_back.len()
    }

    /// How many expired records are on the disk.
    pub fn kept(&self) -> usize {
        self.kept.len()
    }

    /// Whether a record is newer than the one that holds, than the one on its way to the disk, and than the one
    /// that expired.
    pub fn is_news(&self, ctx: &Context, record: &Record) -> bool {
        let corrects = |held: Hlc| is_corrected(held, record.hlc(), ctx.stray());
        let is_newer = |than: &Order| order_of(record) > *than || corrects(than.0);
        self.store.get(record.id()).is_none_or(|held| record.supersedes(held) || corrects(held.hlc()))
            && self.pending.get(record.id()).is_none_or(is_newer)
            && self.kept.get(record.id()).map(order_of).is_none_or(|kept| is_newer(&kept))
    }

    /// Whether any of these is newer than a record.
    pub fn is_outdated(&self, ctx: &Context, record: &Record) -> bool {
        let corrects = |held: Hlc| is_corrected(held, record.hlc(), ctx.stray());
        let is_older = |than: &Order| order_of(record) < *than && !corrects(than.0);
        self.store.get(record.id()).is_some_and(|held| held.supersedes(record) && !corrects(held.hlc()))
            || self.pending.get(record.id()).is_some_and(is_older)
            || self.kept.get(record.id()).map(order_of).is_some_and(|kept| is_older(&kept))
    }

    /// Whether a record says more than that its author still says the same. A mere refresh has minutes to travel,
    /// and travels by reconciliation alone.
    fn says_more(&self, record: &Record) -> bool {
        let Some(held) = self.store.get(record.id()) else { return true };
        // The coordinates of a node change all the time.
        let is_alike = || {
            let bodies = (NodeBody::of(held), NodeBody::of(record));
            matches!(bodies, (Ok(held), Ok(new)) if held.life == new.life && held.info.differs_in_place_alone(&new.info))
        };
        held.body() != record.body() && !(record.id().kind == RecordKind::NODE && is_alike())
    }

    /// Keeps a record from the future until its time comes. Whether it is from the future.
    pub fn hold_back(&mut self, ctx: &Context, record: &Record) -> bool {
        let ahead = Duration::from_millis(record.hlc().wall.0.saturating_sub(ctx.wall().0));
        if ahead <= limit::CLOCK_AHEAD_MAX || plant::on(Plant::HoldBackOff) {
            return false;
        }
        let has_room = self.held_back.len() < HELD_BACK_MAX || self.held_back.contains_key(record.id());
        let is_newer = self.held_back.get(record.id()).is_none_or(|held| record.supersedes(held));
        if has_room && is_newer && ahead <= HELD_BACK_FOR_MAX {
            self.held_back.insert(record.id().clone(), record.clone());
        }
        true
    }

    /// Takes the records whose time has come.
    pub fn take_due(&mut self, ctx: &Context) -> Vec<Record> {
        let horizon = ctx.horizon();
        let due = self.held_back.extract_if(.., |_, record| record.hlc().wall <= horizon);
        due.map(|(_, record)| record).collect()
    }

    /// Takes a peer's record in, unless it has expired or something newer holds.
    pub fn accept(&mut self, ctx: &mut Context, record: &Record) -> Option<Merged> {
        // Reconciliation has one cutoff for both sides. Rumours have none: an expired record would circulate among
        // nodes whose clocks differ.
        if ctx.may_expire() && self.store.expires(record).is_some_and(|end| end <= ctx.wall()) {
            return None;
        }
        let merged = self.merge(ctx.stray(), record)?;
        self.kept.remove(record.id());
        ctx.hlc.observe(record.hlc());
        write(ctx, record);
        Some(merged)
    }

    fn merge(&mut self, horizon: Wall, record: &Record) -> Option<Merged> {
        let merged =
            Merged { is_news: self.says_more(record), is_first: self.store.get(record.id()).is_none() };
        let result = self.store.merge_before(horizon, record.clone());
        matches!(result, Merge::Applied { .. }).then_some(merged)
    }

    /// Takes a record of the disk in. Whether it holds.
    pub fn restore(&mut self, record: &Record) -> bool {
        matches!(self.store.merge(record.clone()), Merge::Applied { .. })
    }

    /// Writes a record with the next batch.
    pub fn stage(&mut self, ctx: &mut Context, record: Record, after: Vec<AfterCommit>, contradicts: bool) {
        write(ctx, &record);
        self.pending.insert(record.id().clone(), order_of(&record));
        let over = (self.store.get(record.id()).map(Record::digest), ctx.horizon());
        self.staged.push(Staged { record, after, contradicts, over });
    }

    pub fn has_staged(&self) -> bool {
        !self.staged.is_empty()
    }

    /// Whether any record is on its way to the disk.
    pub fn is_writing(&self) -> bool {
        self.has_staged() || !self.pending.is_empty()
    }

    /// Whether a batch with records is not durable yet.
    pub fn has_uncommitted(&self) -> bool {
        !self.batches.is_empty()
    }

    /// All that is staged is written with this batch.
    pub fn on_commit(&mut self, batch: BatchId) {
        if self.has_staged() {
            self.batches.insert(batch, std::mem::take(&mut self.staged));
        }
    }

    /// The records of a batch that is durable now.
    pub fn take_committed(&mut self, batch: BatchId) -> Option<Vec<Staged>> {
        self.batches.remove(&batch)
    }

    /// A record is durable, and holds unless something newer does.
    pub fn on_durable(&mut self, ctx: &Context, staged: &Staged) -> Option<Merged> {
        let Staged { record, contradicts, over: (over, horizon), .. } = staged;
        if self.pending.get(record.id()) == Some(&order_of(record)) {
            self.pending.remove(record.id());
        }
        // On the disk it took the place of what was held when it was written, by the time of then.
        let is_as_then = self.store.get(record.id()).map(Record::digest) == *over;
        let horizon = if is_as_then { ctx.horizon().min(*horizon) } else { ctx.horizon() };
        let merged = self.merge(horizon, record)?;
        Some(Merged { is_news: merged.is_news || *contradicts, ..merged })
    }

    /// Of the records about one thing that wait for a disk which takes no writes, only the last is kept: the
    /// others would be outdated as soon as they are durable.
    pub fn forget_superseded(&mut self) {
        let pending = &self.pending;
        for staged in self.batches.values_mut() {
            staged.retain(|staged| {
                let last = pending.get(staged.record.id());
                let is_last = last.is_none_or(|last| *last == order_of(&staged.record));
                is_last || staged.contradicts || !staged.after.is_empty()
            });
        }
        self.batches.retain(|_, staged| !staged.is_empty());
    }

    /// Takes the records that expired by now, but for those that are spared.
    pub fn take_expired(&mut self, ctx: &Context, spared: impl Fn(&Record) -> bool) -> Vec<Record> {
        self.store.expire(ctx.wall(), &ctx.me.into(), spared)
    }

    /// Removes an expired record from the disk. A node record stays there as long as a partition may last: after a
    /// restart nothing else says where that node was.
    pub fn drop_expired(&mut self, ctx: &mut Context, record: &Record, partition_max: Duration) {
        let stays = record.id().kind == RecordKind::NODE
            && record.hlc().wall + partition_max > ctx.wall()
            && self.kept.len() < KEPT_MAX;
        if stays {
            self.kept.insert(record.id().clone(), record.clone());
        } else {
            ctx.drop_record(record.id());
        }
    }

    /// The clock was ahead: those of the records kept on the disk that have not expired by now hold again.
    pub fn take_back_expired(&mut self, ctx: &Context) -> Vec<Record> {
        let (store, wall) = (&self.store, ctx.wall());
        let holds = |record: &Record| store.expires(record).is_none_or(|end| end > wall);
        let again: Vec<Record> =
            self.kept.extract_if(.., |_, record| holds(record)).map(|(_, record)| record).collect();
        again.into_iter().filter(|record| self.restore(record)).collect()
    }

    /// The time of the last record up to `horizon`, those on their way to the disk included.
    pub fn last_before(&self, horizon: Wall) -> Option<Hlc> {
        let all = self.store.iter().map(Record::hlc).chain(self.pending.values().map(|(hlc, _)| *hlc));
        all.filter(|hlc| hlc.wall <= horizon).max()
    }

    /// A key was revoked: none of its records is taken any more. Those that held are returned.
    pub fn bar(&mut self, ctx: &mut Context, key: PublicKey) -> Vec<RecordId> {
        for (id, _) in self.kept.extract_if(.., |id, _| id.author == key) {
            ctx.drop_record(&id);
        }
        self.store.bar(key)
    }

    /// This node's own record, as others know it.
    pub fn own(&self, me: NodeId) -> Option<&Record> {
        self.store.get(&RecordId { kind: RecordKind::NODE, key: me.to_string(), author: me.into() })
    }
}

fn order_of(record: &Record) -> Order {
    (record.hlc(), record.digest())
}

fn write(ctx: &mut Context, record: &Record) {
    ctx.write(Write::PutRecord { key: wire::encode(record.id()), value: record.bytes().to_vec() });
}

#[cfg(test)]
mod tests;
