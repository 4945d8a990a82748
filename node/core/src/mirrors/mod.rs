//! Mirrors: read-only copies of a workload's stores and containers on nodes outside their home.
//!
//! A mirror [follows](following) one source at a time, with one request in flight. The source is a voter, which
//! [serves](serving) only values that a quorum has confirmed, or another mirror of the zone that is at least as new.
//! A page is [applied](applying) once it is on disk, so no key goes back, even after a crash.
//!
//! A source logs its recently changed keys in memory. Each page also has a digest of all other values. If the
//! mirror's differs, as after a restart of the source, the two [compare](comparing) ranges of ballots. Either way,
//! the traffic depends on the changes and not on the size of the store.

mod applying;
mod comparing;
mod following;
mod reading;
mod serving;
pub(crate) mod view;

use crate::context::Context;
use crate::durability::FetchOutcome;
use crate::entry::DatabaseEntry;
use crate::io::{BatchId, Write};
use crate::object::{self, ObjectEntry, Version};
use crate::peer_message::PeerMessage;
use crate::protocol::mirror::{MirrorMessage, MirrorState, STREAM_FLAG};
use crate::protocol::site::MirrorStatus;
use crate::protocol::stored_value::StoredValue;
use crate::register::{Content, RegisterEntry};
use crate::replica::Replica;
use crate::replica::disk::split_store_id;
use following::Follower;
use orbweave_model::{Mono, NodeId, Wall, WorkloadName};
use rand::Rng;
use std::collections::BTreeMap;
use std::time::Duration;
use view::{MirrorPlan, MirrorsView};

/// Age up to which a mirror counts as following its home.
const IN_SYNC_AGE_MAX: Duration = Duration::from_secs(150);

/// A workload, and the creation time of its stores.
type DataId = (WorkloadName, Wall);

#[derive(Debug, Default)]
pub(crate) struct Mirrors {
    copies: BTreeMap<DataId, Mirror>,
    sources: serving::Sources,
    forwarded_reads: BTreeMap<u64, reading::ForwardedRead>,
    durable_batch: BatchId,
}

/// This node's mirror of one workload's stores. All of it is on disk.
#[derive(Debug)]
struct Mirror {
    replica: Replica,
    state: MirrorState,
    /// The state that the database has. An idle mirror writes it rarely.
    saved_state: MirrorState,
    pending_page: Option<applying::PendingPage>,
    /// Set while the mirror is kept up to date.
    follower: Option<Follower>,
}

impl Default for Mirror {
    fn default() -> Self {
        let state = MirrorState::default();
        Self { replica: Replica::new(Wall(0)), state, saved_state: state, pending_page: None, follower: None }
    }
}

fn new_request_id(ctx: &mut Context, uses_streams: bool) -> u64 {
    ctx.rng.next_u64() & !STREAM_FLAG | if uses_streams { STREAM_FLAG } else { 0 }
}

fn send(ctx: &mut Context, to: NodeId, (name, id): (&WorkloadName, u64), message: MirrorMessage) {
    let message = PeerMessage::Mirror(name.clone(), id, message);
    if to == ctx.me || id & STREAM_FLAG != 0 {
        ctx.send(to, message)
    } else {
        ctx.send_unreliably(to, message)
    }
}

impl Mirrors {
    /// Starts, changes or stops the following of a workload's stores.
    pub fn set_plan(&mut self, now: Mono, name: &WorkloadName, plan: Option<MirrorPlan>) {
        for ((_, id), mirror) in self.copies.range_mut(ids_of(name)) {
            mirror.follower.take_if(|_| plan.as_ref().is_none_or(|plan| plan.data_id != *id));
        }
        if let Some(plan) = plan {
            let mirror = self.copies.entry((name.clone(), plan.data_id)).or_default();
            mirror.follower.get_or_insert_with(|| Follower::new(now)).set_plan(now, plan);
        }
    }

    pub fn delete(&mut self, ctx: &mut Context, id: &DataId) {
        if let Some(mirror) = self.copies.remove(id) {
            let pending = mirror.pending_page.iter().flat_map(applying::PendingPage::keys);
            let keys =
                mirror.replica.keys_after(None).chain(pending).map(|key| applying::value_key(&id.0, key));
            keys.chain([applying::state_key(id)])
                .for_each(|key| ctx.queue_uncounted_write(Write::DropEntry { key }));
        }
    }

    pub fn handle_message(
        &mut self,
        ctx: &mut Context,
        view: &mut MirrorsView<'_>,
        (from, name, id): (NodeId, &WorkloadName, u64),
        message: MirrorMessage,
    ) {
        match message {
            MirrorMessage::Fetch(request) => self.on_fetch(ctx, view, (from, name, id), request),
            MirrorMessage::Compare(data_id, lists) => {
                self.on_compare(ctx, view, (from, name, id), (data_id, &lists))
            }
            MirrorMessage::Confirm(data_id, set, keys) => {
                self.on_confirm(ctx, view, (from, name, id), (data_id, set, &keys))
            }
            MirrorMessage::Confirmed(verdicts, digest) => {
                self.sources.on_confirmed(ctx, view, (from, name, id), (verdicts, digest))
            }
            MirrorMessage::Get(..) | MirrorMessage::List(..) => {
                self.on_read(ctx, view, (from, name, id), message)
            }
            _ if self.forwarded_reads.contains_key(&id) => self.on_read_response(ctx, (from, id), message),
            _ => {
                for (data, mirror) in self.copies.range_mut(ids_of(name)) {
                    mirror.on_response(ctx, data, (from, id), &message);
                }
            }
        }
    }

    /// Sends the requests that are due.
    pub fn advance(&mut self, ctx: &mut Context) {
        self.copies.iter_mut().for_each(|(id, mirror)| mirror.send_due_request(ctx, id));
        self.advance_forwarded_reads(ctx);
    }

    pub fn next_due(&self) -> Option<Mono> {
        let idle = self.copies.values().filter(|mirror| mirror.pending_page.is_none());
        let requests = idle.filter_map(|mirror| Some(mirror.follower.as_ref()?.next_due()));
        requests.chain(self.forwarded_reads.values().map(reading::ForwardedRead::next_due)).min()
    }

    /// Handles a durable batch. Returns whether anything waited for it.
    pub fn on_persisted(&mut self, ctx: &mut Context, batch: BatchId) -> bool {
        self.durable_batch = self.durable_batch.max(batch);
        let applied = self.copies.values_mut().map(|mirror| mirror.apply_if_durable(ctx, batch));
        applied.fold(false, |any, is_applied| any | is_applied)
            | self.sources.send_durable_verdicts(ctx, batch)
    }

    /// Handles the outcome of an object's fetch. Returns whether a mirror waited for it.
    pub fn on_object_fetched(&mut self, ctx: &mut Context, fetch: u64, outcome: &FetchOutcome) -> bool {
        self.copies.iter_mut().any(|(id, mirror)| mirror.on_object_fetched(ctx, id, fetch, outcome))
    }

    pub fn restore_value(&mut self, RegisterEntry { workload, store, key, ballot, content }: RegisterEntry) {
        if let Some((_, id)) = split_store_id(&store) {
            let mirror = self.copies.entry((workload, id)).or_default();
            mirror.replica.store_copied_register((store, key), ballot, content, BatchId(0));
        }
    }

    /// Restores the states, after all values. A mirror that has lost values serves nothing until it has them again.
    pub fn restore_states(&mut self, entries: &[DatabaseEntry]) {
        for entry in entries {
            if let DatabaseEntry::Mirror(name, id, state) = entry {
                let mirror = self.copies.entry((name.clone(), *id)).or_default();
                let completion =
                    state.completion.filter(|_| state.digest == mirror.replica.digest().checksum);
                let has_lost_values =
                    (completion != state.completion).then_some(true).or(state.has_lost_values);
                (mirror.state, mirror.saved_state) =
                    (MirrorState { completion, has_lost_values, ..*state }, *state);
            }
        }
    }

    /// Queues writes for all entries that this part restores.
    pub fn rewrite(&self, ctx: &mut Context) {
        self.copies.iter().for_each(|(id, mirror)| mirror.rewrite(ctx, id));
    }

    /// Returns the state of each mirror on this node.
    pub fn statuses(&self, now: Wall) -> impl Iterator<Item = (&WorkloadName, MirrorStatus)> {
        self.copies.iter().map(move |((name, data_id), mirror)| {
            let as_of = mirror.state.completion.map(|completion| completion.as_of);
            let is_in_sync = mirror.follower.is_some() && as_of.is_some_and(|at| now < at + IN_SYNC_AGE_MAX);
            let (key_count, size_bytes) =
                (mirror.replica.digest().key_count as u64, mirror.replica.total_bytes());
            (name, MirrorStatus { data_id: *data_id, as_of, is_in_sync, key_count, size_bytes })
        })
    }

    /// Returns whether this node needs links to the voters of a workload, because no mirror nearby keeps it current.
    pub fn needs_home(&self, name: &WorkloadName) -> bool {
        self.copies
            .range(ids_of(name))
            .any(|(_, mirror)| mirror.follower.as_ref().is_some_and(Follower::needs_home))
    }

    /// Returns the number of recoveries of its home that a mirror has followed.
    pub fn recovery_count(&self, id: &DataId) -> u64 {
        self.copies.get(id).and_then(|mirror| mirror.state.newest).map_or(0, |stamp| stamp.epoch)
    }

    pub fn has_copy(&self, id: &DataId) -> bool {
        self.copies.contains_key(id)
    }

    /// Returns the objects of a mirrored container, and whether more are being added.
    pub fn objects(&self, id: &DataId, container: &str) -> Option<(Vec<(String, Version)>, bool)> {
        let (mirror, index) = (self.copies.get(id)?, format!("{}@{}", object::index_of(container), id.1.0));
        let version = |key| {
            let value = mirror.replica.index_entry(key)?;
            Some((key.1.clone(), ObjectEntry::decode(Some(value)).ok()?.current?))
        };
        let objects = mirror.replica.container_index_keys().filter(|key| key.0 == index).filter_map(version);
        Some((objects.collect(), mirror.pending_page.is_some()))
    }

    pub fn replicas(&self) -> impl Iterator<Item = (&WorkloadName, &Replica)> {
        self.copies.iter().map(|((name, _), mirror)| (name, &mirror.replica))
    }

    pub fn replicas_mut(&mut self) -> impl Iterator<Item = &mut Replica> {
        self.copies.values_mut().map(|mirror| &mut mirror.replica)
    }

    /// Handles the contents that were read for a value, or its loss.
    pub fn on_value_read(&mut self, ctx: &mut Context, value: &StoredValue, content: Option<Content>) {
        let Some(id) = split_store_id(&value.key.0).map(|(_, id)| (value.workload.clone(), id)) else {
            return;
        };
        match (self.copies.get_mut(&id), content) {
            (Some(mirror), Some(content)) => mirror.replica.cache_value(value, content),
            (Some(mirror), None) => mirror.on_value_lost(ctx, &id, value),
            (None, _) => {}
        }
    }

    pub fn memory_bytes(&self) -> u64 {
        self.copies.values().map(|mirror| mirror.replica.memory_bytes()).sum()
    }

    pub fn is_idle(&self) -> bool {
        self.copies.is_empty() && self.sources.is_idle()
    }
}

fn ids_of(name: &WorkloadName) -> std::ops::RangeInclusive<DataId> {
    (name.clone(), Wall(0))..=(name.clone(), Wall(u64::MAX))
}

#[cfg(test)]
mod tests;
