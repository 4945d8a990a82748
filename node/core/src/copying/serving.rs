//! Serves copies of a workload's stores to other nodes. A copy session lists all keys once, and then the keys
//! written since the session started.

use super::{Copier, SourceStatus};
use crate::context::Context;
use crate::exclusive::Change;
use crate::io::BatchId;
use crate::peer_message::PeerMessage;
use crate::protocol::store_copy::{CopyMessage, CopySourceVoterState, KeyListingPage};
use crate::protocol::stored_value::CopyRole;
use crate::replica::disk::build_register_entry;
use crate::replica::{RegisterKey, Replica};
use orbweave_model::{Mono, NodeId, Wall, WorkloadName};
use rand::Rng;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Time without a request after which a session that serves a store copy expires.
const SESSION_IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Maximum size in bytes of one page of listed keys in a copy session. The separate `COPY_ENTRIES_BYTES_MAX`
/// limits the size of the registers in one response, which always includes at least one register.
const KEY_PAGE_BYTES_MAX: usize = 128 * 1024;
const COPY_ENTRIES_BYTES_MAX: u64 = 384 * 1024;
/// Estimated size of one entry in a page of listed keys, excluding the bytes of the store name and the key.
const LISTED_KEY_OVERHEAD_BYTES: usize = 37;

/// The copy sessions that this node serves, by workload and receiver.
#[derive(Debug, Default)]
pub(super) struct CopySessions(BTreeMap<WorkloadName, BTreeMap<NodeId, CopySession>>);

#[derive(Debug)]
struct CopySession {
    id: u64,
    source_voter_set_id: Change,
    /// Whether this node has data to serve. `false` if it was never a voter in the voter set whose data is
    /// requested.
    has_data_to_serve: bool,
    /// Position of the initial scan over all keys: `Some(None)` at the start, then the last key listed, and
    /// `None` once the scan is complete.
    scan_cursor: Option<Option<RegisterKey>>,
    keys_written_during_copy: BTreeSet<RegisterKey>,
    /// The most recent page of keys, and the batch of disk writes that must be durable before the page is
    /// sent. A repeated request gets the same page.
    current_page: (KeyListingPage, BatchId),
    last_used_at: Mono,
}

impl CopySessions {
    /// Returns whether another node is copying a workload's stores from this node. Tombstones are retained
    /// during a copy, because the receiver would otherwise miss the deletions.
    pub fn is_serving_copy(&self, workload: &WorkloadName) -> bool {
        self.0.contains_key(workload)
    }

    pub fn mark_key_written(&mut self, workload: &WorkloadName, key: &RegisterKey) {
        for session in self.0.get_mut(workload).into_iter().flat_map(BTreeMap::values_mut) {
            let is_listed = session.scan_cursor.as_ref().is_none_or(|cursor| Some(key) <= cursor.as_ref());
            if is_listed && session.has_data_to_serve {
                session.keys_written_during_copy.insert(key.clone());
            }
        }
    }

    pub fn close_workload_sessions(&mut self, workload: &WorkloadName) {
        self.0.remove(workload);
    }

    /// Closes the copy session that has the given receiver, workload and session ID.
    pub fn close_session(&mut self, (from, workload, id): (NodeId, &WorkloadName, u64)) {
        let Some(sessions) = self.0.get_mut(workload) else { return };
        sessions.retain(|node, session| (*node, session.id) != (from, id));
        if sessions.is_empty() {
            self.0.remove(workload);
        }
    }

    pub fn close_idle_sessions(&mut self, now: Mono) {
        self.0.retain(|_, sessions| {
            sessions.retain(|_, session| now < session.last_used_at + SESSION_IDLE_TIMEOUT);
            !sessions.is_empty()
        });
    }

    fn get_mut(&mut self, (from, workload, id): &(NodeId, WorkloadName, u64)) -> Option<&mut CopySession> {
        self.0.get_mut(workload)?.get_mut(from).filter(|session| session.id == *id)
    }
}

impl CopySession {
    fn build_next_page(
        &mut self,
        workload: &WorkloadName,
        replica: &Replica,
        source_state: CopySourceVoterState,
        wall: Wall,
    ) {
        let (mut keys, mut bytes) = (Vec::new(), 0);
        let mut add_key = |key: RegisterKey| {
            bytes += key.0.len() + key.1.len() + LISTED_KEY_OVERHEAD_BYTES;
            keys.push(key);
            bytes < KEY_PAGE_BYTES_MAX
        };
        let mut has_capacity = true;
        if let Some(cursor) = self.scan_cursor.take() {
            let last = replica.keys_after(cursor.as_ref()).find(|key| !add_key((*key).clone()));
            (self.scan_cursor, has_capacity) = (last.map(|key| Some(key.clone())), last.is_none());
        }
        while has_capacity && let Some(key) = self.keys_written_during_copy.pop_first() {
            has_capacity = add_key(key);
        }
        let is_last = self.scan_cursor.is_none() && self.keys_written_during_copy.is_empty();
        // Writes are paused from the seal until the receiver has these registers, so they are sent inline.
        let is_urgent = is_last
            && source_state
                .sealed_for_voter_set
                .is_some_and(|next| next.number() > self.source_voter_set_id.number());
        let mut page = KeyListingPage {
            page_number: self.current_page.0.page_number,
            nonce: self.current_page.0.nonce,
            data_id: self.current_page.0.data_id,
            source_state_if_last_page: is_last.then_some(source_state),
            highest_ballot: replica.highest_possible_promise(wall),
            total_bytes: replica.total_bytes(),
            ..KeyListingPage::default()
        };
        let (mut durable_in, mut inlined) = (BatchId(0), 0);
        for key in keys {
            let Some(held) = replica.get_register_if_written(&key) else { continue };
            durable_in = durable_in.max(held.disk_write_batch);
            inlined += held.encoded_bytes_max(&key);
            if let Some(content) =
                held.content().ok().filter(|_| is_urgent && inlined <= COPY_ENTRIES_BYTES_MAX)
            {
                page.entries.push(build_register_entry(workload, &key, held.accepted_ballot, content));
            }
            let size_bytes = held.size_bytes(&key);
            page.keys.push((key.0, key.1, held.accepted_ballot, size_bytes));
            page.checksums.get_or_insert_default().push(held.content_checksum);
        }
        self.current_page = (page, durable_in);
    }
}

impl Copier<'_> {
    pub(super) fn on_key_page_request(
        &mut self,
        ctx: &mut Context,
        source_status: &SourceStatus<'_>,
        id: (NodeId, WorkloadName, u64),
        (base, nonce, number): (Change, u64, u64),
    ) {
        let (from, workload, _) = &id;
        let Some((standing, has_data, data_id)) = source_status(workload, *from, base) else {
            return;
        };
        let started = self.process_started_at;
        let replica = self.replicas.entry(workload.clone()).or_insert_with(|| Replica::new(started));
        if number == 0 && self.copies.served_copy_sessions.get_mut(&id).is_none() {
            let page = (
                KeyListingPage { nonce: ctx.rng.next_u64(), data_id, ..KeyListingPage::default() },
                BatchId(0),
            );
            let (cursor, written, used) = (has_data.then_some(None), BTreeSet::new(), ctx.now.mono);
            let mut session = CopySession {
                id: id.2,
                source_voter_set_id: base,
                has_data_to_serve: has_data,
                scan_cursor: cursor,
                keys_written_during_copy: written,
                current_page: page,
                last_used_at: used,
            };
            session.build_next_page(workload, replica, standing, ctx.wall_time());
            self.copies.served_copy_sessions.0.entry(workload.clone()).or_default().insert(*from, session);
        }
        let is_same = |session: &&mut CopySession| {
            (session.source_voter_set_id, session.has_data_to_serve) == (base, has_data)
                && session.current_page.0.data_id == data_id
                && (number == 0 || session.current_page.0.nonce == nonce)
        };
        let Some(session) = self.copies.served_copy_sessions.get_mut(&id).filter(is_same) else {
            return self.outbox.send_copy_message(id, CopyMessage::RestartSession, None);
        };
        session.last_used_at = ctx.now.mono;
        if number == session.current_page.0.page_number + 1 {
            session.current_page.0.page_number = number;
            session.build_next_page(workload, replica, standing, ctx.wall_time());
        }
        let (page, durable_in) = &session.current_page;
        if number == page.page_number {
            self.outbox.send_copy_message(
                id,
                CopyMessage::KeyPage(Box::new(page.clone())),
                Some(*durable_in),
            );
        }
    }

    pub(super) fn on_register_fetch_request(
        &mut self,
        ctx: &mut Context,
        source_status: &SourceStatus<'_>,
        id: (NodeId, WorkloadName, u64),
        keys: &[RegisterKey],
    ) {
        let (from, workload, _) = &id;
        let Some((session, replica)) =
            self.copies.served_copy_sessions.get_mut(&id).zip(self.replicas.get(workload))
        else {
            return self.outbox.send_copy_message(id, CopyMessage::RestartSession, None);
        };
        if !source_status(workload, *from, session.source_voter_set_id)
            .is_some_and(|(_, has_data, _)| has_data)
        {
            return;
        }
        session.last_used_at = ctx.now.mono;
        let (mut selected, mut bytes, mut durable_in) = (Vec::new(), 0, BatchId(0));
        for (key, held) in keys.iter().filter_map(|key| Some((key, replica.get_register_if_written(key)?))) {
            bytes += held.encoded_bytes_max(key);
            if bytes > COPY_ENTRIES_BYTES_MAX && !selected.is_empty() {
                break;
            }
            durable_in = durable_in.max(held.disk_write_batch);
            selected.push((key, held));
        }
        let entries = selected.iter().map(|(key, held)| {
            held.content().map(|content| build_register_entry(workload, key, held.accepted_ballot, content))
        });
        let Ok(entries) = entries.collect() else {
            let keys: Vec<RegisterKey> = selected.into_iter().map(|(key, _)| key.clone()).collect();
            let request =
                PeerMessage::Copy(workload.clone(), id.2, CopyMessage::FetchRegisters(keys.clone()));
            return replica.read_from_disk(ctx, (workload, CopyRole::Voter), &keys, Some((*from, request)));
        };
        self.outbox.send_copy_message(id, CopyMessage::Registers(entries), Some(durable_in));
    }
}
