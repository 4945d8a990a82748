//! The Paxos acceptor: handles the register requests that this node receives as a voter.

use super::Registers;
use super::is_current_store;
use super::transfers::is_large;
use super::view::{RegistersView, StoreCreation};
use crate::context::Context;
use crate::entry::StoreEntry;
use crate::io::{BatchId, Write};
use crate::object::{self, CONTAINER_BYTES_MAX};
use crate::peer_message::PeerMessage;
use crate::protocol::stored_value::{CopyRole, StoredValue};
use crate::register::{Ballot, KEY_BYTES_MAX, Place, RegisterBody, RegisterMessage};
use crate::replica::disk::{promise_limit_disk_write, register_disk_key, register_disk_write};
use crate::replica::{OnlyOnDisk, RegisterKey, Replica, is_valid_content};
use orbweave_model::{NodeId, WorkloadName};

/// Number of bytes by which a store may exceed its size limit, to allow for concurrent writes.
const STORE_OVERSHOOT_BYTES_MAX: u64 = 64 << 20;
/// Number of bytes by which a container may exceed its size limit, to allow for concurrent uploads.
const CONTAINER_OVERSHOOT_BYTES_MAX: u64 = CONTAINER_BYTES_MAX;
/// The share of its memory from which a voter ignores new keys. Only a proposer that is no voter sends them then.
const KEY_MEMORY_OVERSHOOT_PERCENT: u64 = super::draft::KEY_MEMORY_PERCENT_MAX + 10;

impl Registers {
    /// Handles a request to the local replica from a proposer, which may be this node.
    pub(super) fn on_proposer_request(
        &mut self,
        ctx: &mut Context,
        view: &RegistersView<'_>,
        from: NodeId,
        round: u64,
        body: RegisterBody,
    ) {
        let to = (from != ctx.me).then_some(from);
        if let Some((replica, workload, key)) =
            self.set_aside.find_requested(&body).filter(|_| view.store_lookup.may_access_stores(from))
        {
            let is_read = matches!(body, RegisterBody::Read(_));
            return match if is_read {
                replica.read(&key).map(|(held, _)| held)
            } else {
                Ok(replica.list_keys(&key))
            } {
                Ok(response) => self.outbox.send(to, round, response),
                Err(OnlyOnDisk) => defer(ctx, (&workload, replica), [&key], (from, round, body)),
            };
        }
        let place = match body {
            RegisterBody::Copy(workload, after) => {
                return self.serve_legacy_copy(ctx, view, (from, round), (workload, after));
            }
            RegisterBody::Read(ref place)
            | RegisterBody::Prepare(ref place, _)
            | RegisterBody::Accept(ref place, ..)
            | RegisterBody::Forget(ref place, _)
            | RegisterBody::List(ref place) => place.clone(),
            _ => return,
        };
        let Place { workload, change, store, key } = place;
        let is_known = is_current_store(&store, view.store_lookup.store_creation_time(&workload));
        if !is_known
            || view.store_lookup.own_voter_set_id(&workload) != Some(change)
            || !view.store_lookup.may_access_stores(from)
        {
            let is_outdated = view.store_lookup.voters(&workload).is_some_and(|voters| voters.id > change);
            if is_outdated && to.is_some() && view.store_lookup.may_access_stores(from) {
                self.peers_with_outdated_voter_set.insert((from, workload));
            }
            // Refuse explicitly so that the proposer need not wait. This node may not have learned of the
            // store or the proposer yet.
            return self.outbox.send(to, round, RegisterBody::Refused(Ballot::default()));
        }
        let (wall, batch, key) = (ctx.wall_time(), ctx.next_batch_id(), (store, key));
        let is_disk_writable = ctx.disk.is_writable();
        let started = self.process_started_at;
        let replica = self.replicas.entry(workload.clone()).or_insert_with(|| Replica::new(started));
        let terms = view.store_lookup.store_limits(&workload, &key.0);
        let is_index = object::container_of(&key.0).is_some();
        let overshoot = if is_index { CONTAINER_OVERSHOOT_BYTES_MAX } else { STORE_OVERSHOOT_BYTES_MAX };
        let bytes_max = terms.map_or(0, |terms| terms.total_bytes_max).saturating_add(overshoot);
        // A store whose limit was lowered must still be able to shrink.
        let adds_no_bytes = || {
            replica.get_register_if_written(&key).is_some_and(|held| match &body {
                RegisterBody::Accept(_, _, content, _) => content
                    .value
                    .as_ref()
                    .is_none_or(|value| held.has_value() && value.len() <= held.value_bytes()),
                _ => true,
            })
        };
        let is_within_limits = key.1.len() <= KEY_BYTES_MAX
            && (replica.store_size_bytes(&key.0) <= bytes_max || adds_no_bytes())
            && (ctx.value_reads.key_memory_percent < KEY_MEMORY_OVERSHOOT_PERCENT
                || replica.get_register_if_written(&key).is_some())
            && (terms.is_some() || replica.accepts_undeclared_store(&key.0));
        let response = match body {
            RegisterBody::Read(_) => replica.read(&key),
            RegisterBody::List(_) => Ok((replica.list_keys(&key), BatchId(0))),
            // Nothing can be persisted, so behave as if this node were unreachable.
            _ if !is_disk_writable => return,
            // No honest node sends such a request.
            RegisterBody::Prepare(..) | RegisterBody::Accept(..) if !is_within_limits => return,
            RegisterBody::Accept(_, _, ref content, _) if !is_valid_content(content) => return,
            RegisterBody::Prepare(_, ballot) => match replica.prepare(&key, ballot, wall) {
                Ok((body @ RegisterBody::Promised(..), held_in)) => {
                    if let Some(reserved) = replica.raise_persisted_promise_limit(ballot, (wall, batch)) {
                        ctx.queue_write(promise_limit_disk_write(&workload, reserved));
                    }
                    Ok((body, held_in.max(replica.batch_required_for_promise(ballot, wall))))
                }
                other => other,
            },
            RegisterBody::Accept(_, ballot, content, next) => {
                let response = match replica.accept(&key, (ballot, next), &content, (wall, batch)) {
                    Ok(()) => {
                        ctx.queue_write(register_disk_write(&workload, &key, ballot, content));
                        self.copies.mark_key_written(&workload, &key);
                        (RegisterBody::Accepted, batch)
                    }
                    Err(promised) => (RegisterBody::Refused(promised), BatchId(0)),
                };
                return self.outbox.send_when_durable(to, round, response);
            }
            RegisterBody::Forget(_, ballot) => {
                // A copy in progress could miss the deletion, or bring the value back.
                let is_copying = self.copies.is_in_progress(&workload);
                if !is_copying && replica.remove_tombstone(&key, ballot) {
                    replica.queue_tombstone_removal(ctx, &workload, &key);
                }
                return;
            }
            _ => return,
        };
        if let (Ok((RegisterBody::Held(_, content), _)), Some(peer)) = (&response, to)
            && is_large(content)
            && !self.large_responses.record(&self.slow_transfers, ctx.now.mono, (peer, round))
        {
            return;
        }
        match response {
            Ok(response) => self.outbox.send_when_durable(to, round, response),
            Err(OnlyOnDisk) => defer(ctx, (&workload, replica), [&key], (from, round, body)),
        }
    }

    /// Returns the time of the highest known promise, if a wrong clock has put it far ahead.
    pub fn promise_far_ahead(&self, ctx: &Context, workload: &WorkloadName) -> Option<u64> {
        self.replicas.get(workload)?.promise_far_ahead(ctx.wall_time())
    }

    /// Handles another voter's promise that is far ahead. Returns whether it is new.
    pub fn on_reported_promise(&mut self, ctx: &Context, name: &WorkloadName, report: (NodeId, u64)) -> bool {
        let started = self.process_started_at;
        let replica = self.replicas.entry(name.clone()).or_insert_with(|| Replica::new(started));
        replica.on_reported_promise(report, ctx.wall_time())
    }

    /// Restores a register or a persisted promise that was loaded from disk.
    pub fn restore(&mut self, entry: StoreEntry) {
        let workload = match &entry {
            StoreEntry::Register(register) => register.workload.clone(),
            StoreEntry::Promised(workload, _) => workload.clone(),
        };
        let started = self.process_started_at;
        let replica = self.replicas.entry(workload).or_insert_with(|| Replica::new(started));
        match entry {
            StoreEntry::Register(register) => replica.restore(register),
            StoreEntry::Promised(_, reserved) => replica.restore_promise_limit(reserved),
        }
    }

    /// Returns all replicas on this node, including those of stores that were set aside.
    pub fn all_replicas(&self) -> impl Iterator<Item = (&WorkloadName, &Replica)> {
        self.replicas.iter().chain(self.set_aside.replicas())
    }

    pub fn all_replicas_mut(&mut self) -> impl Iterator<Item = &mut Replica> {
        self.replicas.values_mut().chain(self.set_aside.replicas_mut())
    }

    /// Returns the replica that has a value only on disk.
    pub fn replica_that_depends_on(&mut self, value: &StoredValue) -> Option<&mut Replica> {
        let current = self.replicas.get_mut(&value.workload);
        let set_aside = self.set_aside.replica_of_store(&value.workload, &value.key.0);
        current.into_iter().chain(set_aside).find(|replica| replica.depends_on(value))
    }

    /// Writes a value to the disk again, if it is in memory.
    pub fn rewrite_if_cached(&mut self, ctx: &mut Context, value: &StoredValue) {
        let (current, batch) = (self.replicas.get_mut(&value.workload), ctx.next_batch_id());
        let mut replicas =
            current.into_iter().chain(self.set_aside.replica_of_store(&value.workload, &value.key.0));
        if let Some(content) = replicas.find_map(|replica| replica.take_for_rewrite(value, batch)) {
            ctx.queue_write(register_disk_write(&value.workload, &value.key, value.ballot, content));
        }
    }

    /// Removes a value that the disk has lost. Returns whether it was in use.
    pub fn on_value_lost(&mut self, ctx: &mut Context, value: &StoredValue) -> bool {
        let is_lost = self.replica_that_depends_on(value).is_some_and(|of| of.remove_lost_value(value));
        if is_lost {
            ctx.queue_write(Write::DropEntry { key: value.disk_key() });
            // Copies in progress may have listed or fetched the key.
            self.copies.on_replica_removed(&value.workload);
            self.copier().set_copy_plan(ctx, &value.workload, None);
        }
        is_lost
    }

    /// Queues writes for all entries that [`Registers::restore`] reads, as far as they are in memory.
    pub fn rewrite(&self, ctx: &mut Context) {
        for (workload, replica) in self.all_replicas() {
            replica.rewrite_cached_registers(ctx, workload);
        }
        for (workload, replica) in &self.replicas {
            ctx.queue_write(promise_limit_disk_write(workload, replica.promise_limit()));
        }
    }

    /// Removes the stores that were permanently deleted or have moved to other voters.
    pub(super) fn drop_obsolete_stores(&mut self, ctx: &mut Context, view: &RegistersView<'_>) {
        for (workload, replica) in &mut self.replicas {
            let (since, is_replaced) = (
                view.store_lookup.store_creation_time(workload),
                view.store_lookup.is_replaced_as_voter(workload),
            );
            let removed = replica.take_stores(|_| is_replaced || since == StoreCreation::Deleted);
            if !removed.is_empty() {
                // Copies in progress may have listed these keys.
                self.copies.on_replica_removed(workload);
            }
            for (key, ..) in removed {
                ctx.queue_write(Write::DropEntry { key: register_disk_key(workload, &key) });
            }
        }
    }

    /// Handles a copy request from a node of an older release, which fetches whole registers. The request is
    /// served only after this node has sealed (stopped accepting writes), or while both nodes are voters.
    fn serve_legacy_copy(
        &mut self,
        ctx: &mut Context,
        view: &RegistersView<'_>,
        (to, round): (NodeId, u64),
        (workload, after): (WorkloadName, Option<RegisterKey>),
    ) {
        if !view.store_lookup.may_serve_copy_to_older_release(&workload, to) {
            return;
        }
        let started = self.process_started_at;
        let replica = self.replicas.entry(workload.clone()).or_insert_with(|| Replica::new(started));
        let keys = replica.keys_of_copy_page(after.as_ref());
        match replica.copy_page(&workload, &keys, ctx.wall_time()) {
            Ok(page) => self.outbox.send_when_durable(Some(to), round, page),
            Err(OnlyOnDisk) => {
                defer(
                    ctx,
                    (&workload, replica),
                    keys,
                    (to, round, RegisterBody::Copy(workload.clone(), after)),
                );
            }
        }
    }
}

/// Handles a request again once the values of `keys` have been read from the disk.
fn defer<'a>(
    ctx: &mut Context,
    (workload, replica): (&WorkloadName, &Replica),
    keys: impl IntoIterator<Item = &'a RegisterKey>,
    (from, round, body): (NodeId, u64, RegisterBody),
) {
    let request = PeerMessage::Registers(vec![RegisterMessage { round, body }], None);
    replica.read_from_disk(ctx, (workload, CopyRole::Voter), keys, Some((from, request)));
}
