//! This node as the source of a copy. A session lists all keys once, and then those written since it started.

use crate::context::Context;
use crate::durability::extension::{CopyMessage, Page, Standing};
use crate::exclusive::Change;
use crate::io::BatchId;
use crate::registers::Registers;
use crate::registers::view::View;
use crate::registers::voting::entry;
use crate::replica::{Key, Replica};
use orbweave_model::{Mono, NodeId, WorkloadName};
use rand::Rng;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A session without a request for so long ends.
const IDLE_MAX: Duration = Duration::from_secs(60);
/// The keys of one page, and the registers of one response beyond the first.
const PAGE_BYTES_MAX: usize = 128 * 1024;
const ENTRIES_BYTES_MAX: u64 = 384 * 1024;
/// What a listed key takes beside its names.
const LISTED_BYTES: usize = 32;

/// The sessions of each workload, one for each receiver.
#[derive(Debug, Default)]
pub(in crate::registers) struct Sessions(BTreeMap<WorkloadName, BTreeMap<NodeId, Session>>);

#[derive(Debug)]
struct Session {
    id: u64,
    base: Change,
    /// False if this node never voted in the base set, so that it has nothing to list.
    has_data: bool,
    /// The last key of the first pass so far. None after that pass.
    cursor: Option<Option<Key>>,
    written: BTreeSet<Key>,
    /// The last page and the batch that makes it true. A repeated request gets exactly the same.
    page: (Page, BatchId),
    used: Mono,
}

impl Sessions {
    /// Whether a copy is in progress. Deletions are not forgotten meanwhile, or its receiver would miss them.
    pub fn is_serving(&self, workload: &WorkloadName) -> bool {
        self.0.contains_key(workload)
    }

    pub fn note_write(&mut self, workload: &WorkloadName, key: &Key) {
        for session in self.0.get_mut(workload).into_iter().flat_map(BTreeMap::values_mut) {
            let is_listed = session.cursor.as_ref().is_none_or(|cursor| Some(key) <= cursor.as_ref());
            if is_listed && session.has_data {
                session.written.insert(key.clone());
            }
        }
    }

    pub fn close(&mut self, workload: &WorkloadName) {
        self.0.remove(workload);
    }

    /// Ends one session.
    pub fn end(&mut self, (from, workload, id): (NodeId, &WorkloadName, u64)) {
        let Some(sessions) = self.0.get_mut(workload) else { return };
        sessions.retain(|node, session| (*node, session.id) != (from, id));
        if sessions.is_empty() {
            self.0.remove(workload);
        }
    }

    pub fn expire(&mut self, now: Mono) {
        self.0.retain(|_, sessions| {
            sessions.retain(|_, session| now < session.used + IDLE_MAX);
            !sessions.is_empty()
        });
    }

    fn get(&mut self, (from, workload, id): &(NodeId, WorkloadName, u64)) -> Option<&mut Session> {
        self.0.get_mut(workload)?.get_mut(from).filter(|session| session.id == *id)
    }
}

impl Session {
    fn next_page(&mut self, workload: &WorkloadName, replica: &Replica, standing: Standing) {
        let (mut keys, mut bytes) = (Vec::new(), 0);
        let mut take = |key: Key| {
            bytes += key.0.len() + key.1.len() + LISTED_BYTES;
            keys.push(key);
            bytes < PAGE_BYTES_MAX
        };
        let mut has_room = true;
        if let Some(cursor) = self.cursor.take() {
            let last = replica.keys_after(cursor.as_ref()).find(|key| !take((*key).clone()));
            (self.cursor, has_room) = (last.map(|key| Some(key.clone())), last.is_none());
        }
        while has_room && let Some(key) = self.written.pop_first() {
            has_room = take(key);
        }
        let is_last = self.cursor.is_none() && self.written.is_empty();
        // Writes are paused from the seal until the receiver has these.
        let is_urgent = is_last && standing.sealed_for.is_some_and(|next| next.number() > self.base.number());
        let mut page = Page {
            number: self.page.0.number,
            nonce: self.page.0.nonce,
            end: is_last.then_some(standing),
            highest: replica.highest(),
            total_bytes: replica.total_bytes(),
            ..Page::default()
        };
        let (mut durable_in, mut inlined) = (BatchId(0), 0);
        for key in keys {
            let Some(held) = replica.held(&key) else { continue };
            durable_in = durable_in.max(held.written_in);
            inlined += held.wire_bytes;
            if is_urgent && inlined <= ENTRIES_BYTES_MAX {
                page.entries.push(entry(workload, &key, held.ballot, held.content));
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
        let Some((standing, has_data)) = view.others.as_source(workload, *from, base) else { return };
        let started = self.started;
        let replica = self.replicas.entry(workload.clone()).or_insert_with(|| Replica::new(started));
        if number == 0 && self.sessions.get(&id).is_none() {
            let page = (Page { nonce: ctx.rng.next_u64(), ..Page::default() }, BatchId(0));
            let (cursor, written, used) = (has_data.then_some(None), BTreeSet::new(), ctx.now.mono);
            let mut session = Session { id: id.2, base, has_data, cursor, written, page, used };
            session.next_page(workload, replica, standing);
            self.sessions.0.entry(workload.clone()).or_default().insert(*from, session);
        }
        let is_same = |session: &&mut Session| {
            (session.base, session.has_data) == (base, has_data)
                && (number == 0 || session.page.0.nonce == nonce)
        };
        let Some(session) = self.sessions.get(&id).filter(is_same) else {
            return self.post.send_copy(id, CopyMessage::Restart, None);
        };
        session.used = ctx.now.mono;
        if number == session.page.0.number + 1 {
            session.page.0.number = number;
            session.next_page(workload, replica, standing);
        }
        let (page, durable_in) = &session.page;
        if number == page.number {
            self.post.send_copy(id, CopyMessage::Page(Box::new(page.clone())), Some(*durable_in));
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
        let Some((session, replica)) = self.sessions.get(&id).zip(self.replicas.get(workload)) else {
            return self.post.send_copy(id, CopyMessage::Restart, None);
        };
        if !view.others.as_source(workload, *from, session.base).is_some_and(|(_, has_data)| has_data) {
            return;
        }
        session.used = ctx.now.mono;
        let (mut entries, mut bytes, mut durable_in) = (Vec::new(), 0, BatchId(0));
        for (key, held) in keys.iter().filter_map(|key| Some((key, replica.held(key)?))) {
            bytes += held.wire_bytes;
            if bytes > ENTRIES_BYTES_MAX && !entries.is_empty() {
                break;
            }
            durable_in = durable_in.max(held.written_in);
            entries.push(entry(workload, key, held.ballot, held.content));
        }
        self.post.send_copy(id, CopyMessage::Entries(entries), Some(durable_in));
    }

    /// A released node requests whole registers, once this one has sealed or while both vote.
    pub(in crate::registers) fn give_copy(
        &mut self,
        view: &View<'_>,
        (to, round): (NodeId, u64),
        (workload, after): (WorkloadName, Option<Key>),
    ) {
        if !view.others.may_copy(&workload, to) {
            return;
        }
        let started = self.started;
        let replica = self.replicas.entry(workload.clone()).or_insert_with(|| Replica::new(started));
        let page = replica.copy(after.as_ref(), |key, ballot, held| entry(&workload, key, ballot, held));
        self.post.answer(Some(to), round, page);
    }
}
