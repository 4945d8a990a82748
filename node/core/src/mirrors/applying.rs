//! Applies a page to a mirror: fetches its objects, writes it to disk, and only then shows it.

use super::{DataId, Mirror};
use crate::context::Context;
use crate::durability::{FetchOutcome, ObjectFetch};
use crate::entry::DatabaseEntry;
use crate::interface::Output;
use crate::io::{BatchId, Write};
use crate::object::{self, CONTAINER_BYTES_MAX, ObjectEntry, Version};
use crate::protocol::mirror::{Completion, Key, MirrorState, Page, Value};
use crate::protocol::stored_value::{CopyRole, StoredValue};
use crate::register::{Ballot, Content, KEY_BYTES_MAX, STORE_BYTES_MAX, VALUE_BYTES_MAX};
use crate::replica::Replica;
use crate::replica::disk::{build_register_entry, split_store_id};
use orbweave_model::plant::DataDefect;
use orbweave_model::{NodeId, Wall, WorkloadName, wire};
use rand::Rng;
use std::collections::BTreeMap;
use std::time::Duration;

/// Time by which the persisted age of an unchanged mirror may be too high.
const SAVED_AGE_PRECISION: Duration = Duration::from_secs(600);

#[derive(Debug, Default)]
pub(super) struct PendingPage {
    values: BTreeMap<Key, Option<Value>>,
    /// The keys that must be fetched again.
    retries: Vec<Key>,
    state: MirrorState,
    /// The completion that holds if an object cannot be fetched.
    earlier_completion: Option<Completion>,
    key_by_object_fetch: BTreeMap<u64, Key>,
    write_batch: Option<BatchId>,
}

pub(super) fn value_key(name: &WorkloadName, key: &Key) -> Vec<u8> {
    CopyRole::Mirror.disk_key(name, key)
}

pub(super) fn state_key((name, id): &DataId) -> Vec<u8> {
    format!("mirror {name}@{}", id.0).into_bytes()
}

fn value_write(name: &WorkloadName, key: &Key, ballot: Ballot, content: &Content) -> Write {
    let entry = DatabaseEntry::MirrorValue(build_register_entry(name, key, ballot, content));
    Write::PutEntry { key: value_key(name, key), value: wire::encode(&entry) }
}

fn state_write(id: &DataId, state: MirrorState) -> Write {
    Write::PutEntry {
        key: state_key(id),
        value: wire::encode(&DatabaseEntry::Mirror(id.0.clone(), id.1, state)),
    }
}

fn content_of(value: &Value) -> Content {
    Content { value: Some(value.bytes.clone()), expires: value.expires, ..Content::default() }
}

fn current_version(value: &[u8]) -> Option<Version> {
    ObjectEntry::decode(Some(value)).ok()?.current
}

impl PendingPage {
    /// Returns `None` if the page exceeds the limits of stores, which no honest source's does.
    pub fn new(replica: &Replica, data_id: Wall, page: &Page) -> Option<Self> {
        let mut values = BTreeMap::new();
        for (store, entries) in &page.stores {
            let bytes_max =
                if object::container_of(store).is_some() { CONTAINER_BYTES_MAX } else { STORE_BYTES_MAX };
            let is_valid = |(key, value): &(String, Option<Value>)| {
                let fits = |value: &Value| {
                    value.bytes.len() <= VALUE_BYTES_MAX
                        && value.ballot != Ballot::default()
                        && replica.store_size_bytes(store) <= 2 * bytes_max
                };
                key.len() <= KEY_BYTES_MAX && value.iter().all(fits)
            };
            let is_store_valid = store.len() <= KEY_BYTES_MAX
                && split_store_id(store).is_some_and(|(_, id)| id == data_id)
                && replica.usage_by_store().count() + page.stores.len() <= STORES_PER_MIRROR_MAX;
            if !is_store_valid || !entries.iter().all(is_valid) {
                return None;
            }
            values.extend(entries.iter().map(|(key, value)| ((store.clone(), key.clone()), value.clone())));
        }
        Some(Self {
            values,
            retries: [&page.deferred_keys[..], &page.later_keys].concat(),
            ..Self::default()
        })
    }

    pub fn keys(&self) -> impl Iterator<Item = &Key> {
        self.values.keys()
    }

    pub fn set_state(&mut self, state: MirrorState, earlier_completion: Option<Completion>) {
        (self.state, self.earlier_completion) = (state, earlier_completion);
    }

    /// Starts to fetch the objects that the page adds.
    pub fn fetch_objects(
        &mut self,
        ctx: &mut Context,
        (name, data_id): &DataId,
        own: &Replica,
        sources: &[NodeId],
    ) {
        for (key, value) in &self.values {
            let container =
                object::container_of(&key.0).and_then(split_store_id).map(|(container, _)| container);
            let Some((container, value)) = container.zip(value.as_ref()) else { continue };
            let held = own.index_entry(key).and_then(current_version);
            let Some(version) = current_version(&value.bytes).filter(|version| Some(*version) != held) else {
                continue;
            };
            let id = ctx.rng.next_u64();
            self.key_by_object_fetch.insert(id, key.clone());
            ctx.emit(Output::FetchObject(Box::new(ObjectFetch {
                id,
                workload: name.clone(),
                container: container.to_owned(),
                stores_created_at: *data_id,
                name: key.1.clone(),
                version,
                source_nodes: sources.to_vec(),
            })));
        }
    }

    fn queue_writes(&self, ctx: &mut Context, id: &DataId) {
        for (key, value) in &self.values {
            ctx.queue_uncounted_write(match value {
                Some(value) => value_write(&id.0, key, value.ballot, &content_of(value)),
                None => Write::DropEntry { key: value_key(&id.0, key) },
            });
        }
        ctx.queue_uncounted_write(state_write(id, self.state));
    }
}

/// Upper limit on the stores and containers of one workload, including those that its manifest no longer names.
const STORES_PER_MIRROR_MAX: usize = 256;

impl Mirror {
    pub(super) fn on_object_fetched(
        &mut self,
        ctx: &mut Context,
        id: &DataId,
        fetch: u64,
        outcome: &FetchOutcome,
    ) -> bool {
        let Some(page) = &mut self.pending_page else { return false };
        let Some(key) = page.key_by_object_fetch.remove(&fetch) else { return false };
        // An object that the home has lost is unreadable here too, and must not hold up the other keys.
        let is_lost = |nodes: &[NodeId]| self.follower.as_ref().is_some_and(|of| of.is_object_lost(nodes));
        if matches!(outcome, FetchOutcome::Failed { nodes_without_object } if !is_lost(nodes_without_object))
        {
            page.values.remove(&key);
            page.retries.push(key);
            page.state.completion = page.earlier_completion;
            self.on_objects_missing();
        }
        self.write_page_if_ready(ctx, id);
        true
    }

    /// Writes the pending page once it has its objects.
    pub(super) fn write_page_if_ready(&mut self, ctx: &mut Context, id: &DataId) {
        let Some(page) = self.pending_page.as_mut().filter(|page| page.key_by_object_fetch.is_empty()) else {
            return;
        };
        let held_ballot =
            |key: &Key| self.replica.get_register_if_written(key).map(|held| held.accepted_ballot);
        page.values.retain(|key, value| value.as_ref().map(|value| value.ballot) != held_ballot(key));
        let added = page.values.values().flatten().map(|value| value.ballot.0 ^ value.ballot.1);
        page.state.digest = added.fold(self.replica.digest_without(page.values.keys()), u64::wrapping_add);
        let is_saved_age_close = match (self.saved_state.completion, page.state.completion) {
            (Some(saved), Some(new)) => new.as_of < saved.as_of + SAVED_AGE_PRECISION,
            (saved, new) => saved.is_none() && new.is_none(),
        };
        if page.values.is_empty() && is_saved_age_close {
            return self.apply_page(ctx);
        }
        page.queue_writes(ctx, id);
        (page.write_batch, self.saved_state) = (Some(ctx.next_batch_id()), page.state);
        if DataDefect::MirrorAppliesBeforeDisk.is_on() {
            self.apply_page(ctx);
        }
    }

    pub(super) fn apply_if_durable(&mut self, ctx: &Context, durable: BatchId) -> bool {
        let is_durable =
            self.pending_page.as_ref().and_then(|page| page.write_batch).is_some_and(|of| of <= durable);
        if is_durable {
            self.apply_page(ctx);
        }
        is_durable
    }

    fn apply_page(&mut self, ctx: &Context) {
        let Some(PendingPage { values, retries, state, .. }) = self.pending_page.take() else { return };
        let has_entries = !values.is_empty();
        for (key, value) in values {
            match value {
                Some(value) => {
                    self.replica.store_copied_register(key, value.ballot, content_of(&value), BatchId(0))
                }
                None => self.replica.remove_mirrored_register(&key),
            }
        }
        self.state = state;
        if let Some(follower) = &mut self.follower {
            follower.on_page_applied(ctx.now.mono, retries, has_entries);
        }
    }

    /// Removes a value that the disk has lost. The mirror serves nothing until it has fetched the value again.
    pub(super) fn on_value_lost(&mut self, ctx: &mut Context, id: &DataId, value: &StoredValue) {
        let is_overwritten =
            |page: &PendingPage| page.write_batch.is_some() && page.values.contains_key(&value.key);
        if self.pending_page.as_ref().is_some_and(is_overwritten) || !self.replica.remove_lost_value(value) {
            return;
        }
        let mark_incomplete =
            |state: &mut MirrorState| (state.completion, state.has_lost_values) = (None, Some(true));
        mark_incomplete(&mut self.state);
        if let Some(page) = &mut self.pending_page {
            mark_incomplete(&mut page.state);
            page.earlier_completion = None;
        }
        // The state on disk keeps its digest, by which a restarted node notices the loss.
        self.saved_state.completion = None;
        ctx.queue_uncounted_write(Write::DropEntry { key: value_key(&id.0, &value.key) });
        self.follower.iter_mut().for_each(|follower| follower.leave_source(ctx.now.mono));
    }

    pub(super) fn rewrite(&self, ctx: &mut Context, id: &DataId) {
        for (key, held) in self.replica.written_registers() {
            if let Ok(content) = held.content() {
                ctx.queue_uncounted_write(value_write(&id.0, key, held.accepted_ballot, content));
            }
        }
        ctx.queue_uncounted_write(state_write(id, self.state));
        self.pending_page
            .iter()
            .filter(|page| page.write_batch.is_some())
            .for_each(|page| page.queue_writes(ctx, id));
    }
}
