//! The source side of a copy. A session lists all keys once, and then the keys written since it started.

use crate::context::Context;
use crate::durability::extension::{CopyMessage, Page, SourceState};
use crate::exclusive::Change;
use crate::io::BatchId;
use crate::registers::Registers;
use crate::registers::view::View;
use crate::registers::voting::register_entry;
use crate::replica::{Key, Replica};
use orbweave_model::{Mono, NodeId, WorkloadName};
use rand::Rng;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Time without a request after which a session expires.
const SESSION_IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Size limit of a page of keys. `ENTRIES_BYTES_MAX` limits the registers in a response, which always
/// includes at least one.
const PAGE_BYTES_MAX: usize = 128 * 1024;
const ENTRIES_BYTES_MAX: u64 = 384 * 1024;
/// Estimated size of a listed key, excluding its store name and key.
const LISTED_KEY_OVERHEAD_BYTES: usize = 32;

/// The copy sessions that this node serves, by workload and receiver.
#[derive(Debug, Default)]
pub(in crate::registers) struct CopySessions(BTreeMap<WorkloadName, BTreeMap<NodeId, CopySession>>);

#[derive(Debug)]
struct CopySession {
    id: u64,
    base: Change,
    /// `false` if this node never voted in the base set, and so has nothing to list.
    has_data: bool,
    /// The last key listed in the initial scan, or `None` once that scan is complete.
    cursor: Option<Option<Key>>,
    dirty_keys: BTreeSet<Key>,
    /// The last page, and the batch that must be durable before it is sent. A repeated request gets the same
    /// page.
    page: (Page, BatchId),
    last_used: Mono,
}

impl CopySessions {
    /// Returns whether a copy of a workload is in progress. Tombstones are retained meanwhile, or the
    /// receiver would miss the deletions.
    pub fn is_serving(&self, workload: &WorkloadName) -> bool {
        self.0.contains_key(workload)
    }

    pub fn record_write(&mut self, workload: &WorkloadName, key: &Key) {
        for session in self.0.get_mut(workload).into_iter().flat_map(BTreeMap::values_mut) {
            let is_listed = session.cursor.as_ref().is_none_or(|cursor| Some(key) <= cursor.as_ref());
            if is_listed && session.has_data {
                session.dirty_keys.insert(key.clone());
            }
        }
    }

    pub fn close_all(&mut self, workload: &WorkloadName) {
        self.0.remove(workload);
    }

    /// Closes one session.
    pub fn close_session(&mut self, (from, workload, id): (NodeId, &WorkloadName, u64)) {
        let Some(sessions) = self.0.get_mut(workload) else { return };
        sessions.retain(|node, session| (*node, session.id) != (from, id));
        if sessions.is_empty() {
            self.0.remove(workload);
        }
    }

    pub fn expire(&mut self, now: Mono) {
        self.0.retain(|_, sessions| {
            sessions.retain(|_, session| now < session.last_used + SESSION_IDLE_TIMEOUT);
            !sessions.is_empty()
        });
    }

    fn get_mut(&mut self, (from, workload, id): &(NodeId, WorkloadName, u64)) -> Option<&mut CopySession> {
        self.0.get_mut(workload)?.get_mut(from).filter(|session| session.id == *id)
    }
}

impl CopySession {
    fn next_page(&mut self, workload: &WorkloadName, replica: &Replica, standing: SourceState) {
        let (mut keys, mut bytes) = (Vec::new(), 0);
        let mut add_key = |key: Key| {
            bytes += key.0.len() + key.1.len() + LISTED_KEY_OVERHEAD_BYTES;
            keys.push(key);
            bytes < PAGE_BYTES_MAX
        };
        let mut has_capacity = true;
        if let Some(cursor) = self.cursor.take() {
            let last = replica.keys_after(cursor.as_ref()).find(|key| !add_key((*key).clone()));
            (self.cursor, has_capacity) = (last.map(|key| Some(key.clone())), last.is_none());
        }
        while has_capacity && let Some(key) = self.dirty_keys.pop_first() {
            has_capacity = add_key(key);
        }
        let is_last = self.cursor.is_none() && self.dirty_keys.is_empty();
        // Writes are paused from the seal until the receiver has these registers, so they are sent inline.
        let is_urgent = is_last && standing.sealed_for.is_some_and(|next| next.number() > self.base.number());
        let mut page = Page {
            number: self.page.0.number,
            nonce: self.page.0.nonce,
            end: is_last.then_some(standing),
            highest_ballot: replica.highest_possible_promise(),
            total_bytes: replica.total_bytes(),
            ..Page::default()
        };
        let (mut durable_in, mut inlined) = (BatchId(0), 0);
        for key in keys {
            let Some(held) = replica.written_register(&key) else { continue };
            durable_in = durable_in.max(held.written_in);
            inlined += held.wire_bytes;
            if is_urgent && inlined <= ENTRIES_BYTES_MAX {
                page.entries.push(register_entry(workload, &key, held.ballot, held.content));
            }
            page.keys.push((key.0, key.1, held.ballot, held.bytes));
        }
        self.page = (page, durable_in);
    }
}

impl Registers {
    pub(super) fn on_scan(
        &mut self,
        ctx: &mut Context,
        view: &View<'_>,
        id: (NodeId, WorkloadName, u64),
        (base, nonce, number): (Change, u64, u64),
    ) {
        let (from, workload, _) = &id;
        let Some((standing, has_data)) = view.lookup.source_status(workload, *from, base) else { return };
        let started = self.started_at;
        let replica = self.replicas.entry(workload.clone()).or_insert_with(|| Replica::new(started));
        if number == 0 && self.copy_sessions.get_mut(&id).is_none() {
            let page = (Page { nonce: ctx.rng.next_u64(), ..Page::default() }, BatchId(0));
            let (cursor, written, used) = (has_data.then_some(None), BTreeSet::new(), ctx.now.mono);
            let mut session =
                CopySession { id: id.2, base, has_data, cursor, dirty_keys: written, page, last_used: used };
            session.next_page(workload, replica, standing);
            self.copy_sessions.0.entry(workload.clone()).or_default().insert(*from, session);
        }
        let is_same = |session: &&mut CopySession| {
            (session.base, session.has_data) == (base, has_data)
                && (number == 0 || session.page.0.nonce == nonce)
        };
        let Some(session) = self.copy_sessions.get_mut(&id).filter(is_same) else {
            return self.outbox.send_copy(id, CopyMessage::Restart, None);
        };
        session.last_used = ctx.now.mono;
        if number == session.page.0.number + 1 {
            session.page.0.number = number;
            session.next_page(workload, replica, standing);
        }
        let (page, durable_in) = &session.page;
        if number == page.number {
            self.outbox.send_copy(id, CopyMessage::Page(Box::new(page.clone())), Some(*durable_in));
        }
    }

    pub(super) fn on_fetch(
        &mut self,
        ctx: &Context,
        view: &View<'_>,
        id: (NodeId, WorkloadName, u64),
        keys: &[Key],
    ) {
        let (from, workload, _) = &id;
        let Some((session, replica)) = self.copy_sessions.get_mut(&id).zip(self.replicas.get(workload))
        else {
            return self.outbox.send_copy(id, CopyMessage::Restart, None);
        };
        if !view.lookup.source_status(workload, *from, session.base).is_some_and(|(_, has_data)| has_data) {
            return;
        }
        session.last_used = ctx.now.mono;
        let (mut entries, mut bytes, mut durable_in) = (Vec::new(), 0, BatchId(0));
        for (key, held) in keys.iter().filter_map(|key| Some((key, replica.written_register(key)?))) {
            bytes += held.wire_bytes;
            if bytes > ENTRIES_BYTES_MAX && !entries.is_empty() {
                break;
            }
            durable_in = durable_in.max(held.written_in);
            entries.push(register_entry(workload, key, held.ballot, held.content));
        }
        self.outbox.send_copy(id, CopyMessage::Entries(entries), Some(durable_in));
    }

    /// Handles a copy request from a legacy node, which fetches whole registers. It is served once this node
    /// has sealed, or while both nodes vote.
    pub(in crate::registers) fn serve_legacy_copy(
        &mut self,
        view: &View<'_>,
        (to, round): (NodeId, u64),
        (workload, after): (WorkloadName, Option<Key>),
    ) {
        if !view.lookup.may_copy(&workload, to) {
            return;
        }
        let started = self.started_at;
        let replica = self.replicas.entry(workload.clone()).or_insert_with(|| Replica::new(started));
        let page = replica
            .copy_page(after.as_ref(), |key, ballot, held| register_entry(&workload, key, ballot, held));
        self.outbox.send_when_durable(Some(to), round, page);
    }
}
