//! The replica of a slot store that each voter of exclusive work keeps. A voter retains its replica when
//! other voters succeed it.

use super::{Leases, SlotKey, SlotStoreSessionId};
use crate::common::agreed_value;
use crate::context::Context;
use crate::entry::DatabaseEntry;
use crate::exclusive::EXCLUSIVE_REPLICAS_MAX;
use crate::io::Write;
use crate::peer_message::PeerMessage;
use crate::vault::message::{Changes, Copy, Version, Words};
use crate::vault::{KEY_BYTES_MAX, KEYS_MAX, VAULT_BYTES_MAX, VaultEntry};
use minicbor::bytes::ByteVec;
use orbweave_model::plant::{self, Plant};
use orbweave_model::{Branch, NodeId, WorkloadName, wire};
use std::collections::BTreeMap;

/// A voter's copy of one slot's data.
#[derive(Debug, Clone, Default)]
pub struct Replica {
    version: Version,
    entries: BTreeMap<String, ByteVec>,
}

/// Returns whether these entries, given as key and value size, are within the limits of a slot store.
pub(super) fn fits_store_limits<'a>(entries: impl Iterator<Item = (&'a String, usize)>) -> bool {
    let (mut keys, mut bytes) = (0_usize, 0_usize);
    for (key, value) in entries {
        keys += 1;
        bytes = bytes.saturating_add(key.len()).saturating_add(value);
        if key.len() > KEY_BYTES_MAX {
            return false;
        }
    }
    keys <= KEYS_MAX && bytes <= VAULT_BYTES_MAX
}

/// Returns the copy with the highest version. If such copies differ, one is damaged, and two must agree.
pub(crate) fn newest_agreed_copy<'a>(copies: impl Iterator<Item = &'a Copy> + Clone) -> Option<&'a Copy> {
    let version = copies.clone().map(|copy| copy.version).max()?;
    agreed_value(copies.filter(move |copy| copy.version == version))
}

impl Replica {
    fn snapshot(&self) -> Copy {
        let entries = self.entries.iter().map(|(key, value)| (key.clone(), value.clone()));
        Copy { version: self.version, entries: entries.collect() }
    }

    fn is_within_limits(&self) -> bool {
        fits_store_limits(self.entries.iter().map(|(key, value)| (key, value.len())))
    }
}

impl Leases {
    /// Handles a slot store request from the slot's holder. The sender may be wrong in assuming that it holds
    /// the slot.
    pub(super) fn on_holder_request(
        &mut self,
        ctx: &mut Context,
        from: NodeId,
        key: &SlotKey,
        session: SlotStoreSessionId,
        body: Words,
    ) {
        if !self
            .exclusive_voters(&key.0)
            .is_some_and(|exclusive| self.is_active_voter(ctx.me, &key.0, exclusive))
        {
            return;
        }
        // Ignore a holder that only other voters have granted the lease. It retries once it has this voter's
        // grant too.
        let Some((holder, ballot)) = self.latest_grant(key).filter(|(_, ballot)| *ballot >= session.0) else {
            return;
        };
        let may_write = (holder, ballot) == (from, session.0) || plant::on(Plant::FenceUnchecked);
        if !may_write {
            Branch::SlotWriteFenced.mark();
            return ctx.send(from, self.build_replica_message(key, session, Words::Fenced));
        }
        if matches!(body, Words::Open) && !self.is_replica_complete(ctx, key) {
            return;
        }
        let is_lost = self.has_lost_slot(key);
        let replica = self.slot_store_replicas.entry(key.clone()).or_default();
        if (replica.version.0, replica.version.1) > session && !plant::on(Plant::FenceUnchecked) {
            // The request belongs to a session that the holder has abandoned.
            return;
        }
        match body {
            // Behave as if unreachable: the replica is brought up to date once the disk is writable.
            Words::Replace(_) | Words::Change(..) if !ctx.disk.is_writable() => {}
            Words::Open => {
                let opened = Words::Opened(replica.snapshot());
                ctx.send(from, self.build_replica_message(key, session, opened));
            }
            Words::Replace(copy) => self.replace_replica(ctx, from, key, session, copy),
            // Entries may be missing, whatever the version says.
            Words::Change(..) if is_lost => {
                ctx.send(from, self.build_replica_message(key, session, Words::Behind))
            }
            Words::Change(number, changes) => {
                self.apply_replica_changes(ctx, from, key, session, number, changes)
            }
            _ => {}
        }
    }

    fn replace_replica(
        &mut self,
        ctx: &mut Context,
        from: NodeId,
        key: &SlotKey,
        session: SlotStoreSessionId,
        copy: Copy,
    ) {
        let Some(replica) = self.slot_store_replicas.get_mut(key) else { return };
        let (ballot, number, written) = copy.version;
        let new = Replica { version: copy.version, entries: copy.entries.into_iter().collect() };
        if (ballot, number) != session || !new.is_within_limits() {
            return;
        }
        if new.version > replica.version || self.has_lost_slot(key) {
            self.replace_all_entries(ctx, key, new);
        }
        self.on_replica_copied_after_loss(ctx, key);
        self.persist_replica_version(ctx, key);
        ctx.send_after_commit(from, self.build_replica_message(key, session, Words::Durable(written)));
    }

    /// Replaces all entries of a slot store replica. The replica's version is persisted separately, by
    /// `persist_replica_version`.
    fn replace_all_entries(&mut self, ctx: &mut Context, key: &SlotKey, new: Replica) {
        let is_lost = self.has_lost_slot(key);
        let replica = self.slot_store_replicas.entry(key.clone()).or_default();
        let before = std::mem::replace(replica, new);
        debug_assert!(replica.version > before.version || is_lost, "older data replaced a slot's replica");
        debug_assert!(replica.is_within_limits());
        let gone = before.entries.keys().filter(|name| !replica.entries.contains_key(*name));
        let gone: Vec<Write> =
            gone.map(|name| Write::DropEntry { key: value_storage_key(key, name) }).collect();
        let changed = replica.entries.iter().filter(|(name, value)| before.entries.get(*name) != Some(value));
        let changed: Vec<Write> =
            changed.map(|(name, value)| build_value_disk_write(key, name, value)).collect();
        gone.into_iter().chain(changed).for_each(|write| ctx.queue_write(write));
    }

    /// Returns a snapshot of this node's replica of a slot store, to be sent to another node.
    pub(super) fn replica_snapshot(&self, key: &SlotKey) -> Copy {
        self.slot_store_replicas.get(key).map(Replica::snapshot).unwrap_or_default()
    }

    /// Replaces the local replica with `copy` if that is newer. Returns `false` if `copy` exceeds the limits.
    pub(super) fn replace_replica_if_newer(&mut self, ctx: &mut Context, key: &SlotKey, copy: Copy) -> bool {
        let new = Replica { version: copy.version, entries: copy.entries.into_iter().collect() };
        let fits = new.is_within_limits();
        if fits && self.replica_version(key) < new.version {
            if self.has_lost_slot(key) {
                self.slots_inherited_after_loss.insert(key.clone());
            }
            self.replace_all_entries(ctx, key, new);
            self.persist_replica_version(ctx, key);
        }
        fits
    }

    /// Replaces a replica that this node distrusts. Returns `false` if `copy` exceeds the limits.
    pub(super) fn overwrite_replica(&mut self, ctx: &mut Context, key: &SlotKey, copy: Copy) -> bool {
        let new = Replica { version: copy.version, entries: copy.entries.into_iter().collect() };
        let fits = new.is_within_limits();
        if fits {
            self.replace_all_entries(ctx, key, new);
            self.persist_replica_version(ctx, key);
        }
        fits
    }

    pub(super) fn replica_version(&self, key: &SlotKey) -> Version {
        self.slot_store_replicas.get(key).map_or(Version::default(), |replica| replica.version)
    }

    pub(super) fn slots_with_data(&self, name: &WorkloadName) -> Vec<SlotKey> {
        self.slot_store_replicas
            .range((name.clone(), 0)..=(name.clone(), u32::MAX))
            .map(|(key, _)| key.clone())
            .collect()
    }

    /// Removes and returns the data of all of a workload's slots. Their holders can write no more.
    pub fn take_slot_data(&mut self, ctx: &mut Context, name: &WorkloadName) -> Vec<(u32, Copy)> {
        self.granted_leases.retain(|(workload, _), _| workload != name);
        self.repairs.cancel(name);
        let mut slots = Vec::new();
        for (key, replica) in
            self.slot_store_replicas.extract_if((name.clone(), 0)..=(name.clone(), u32::MAX), |_, _| true)
        {
            ctx.queue_write(Write::DropEntry { key: version_storage_key(&key) });
            replica
                .entries
                .keys()
                .for_each(|name| ctx.queue_write(Write::DropEntry { key: value_storage_key(&key, name) }));
            slots.extend((!replica.entries.is_empty()).then(|| (key.1, replica.snapshot())));
        }
        slots
    }

    /// Returns this voter's copy of every slot of a workload, or `None` if it cannot vouch for them.
    pub fn export_slot_data(&self, ctx: &Context, name: &WorkloadName) -> Option<BTreeMap<u32, Copy>> {
        let is_complete =
            (0..EXCLUSIVE_REPLICAS_MAX).all(|slot| self.is_replica_complete(ctx, &(name.clone(), slot)));
        let slots = self.slots_with_data(name).into_iter().map(|key| (key.1, self.replica_snapshot(&key)));
        (is_complete && self.is_active_voter(ctx.me, name, self.exclusive_voters(name)?))
            .then(|| slots.collect())
    }

    /// Queues writes for the data of all slots.
    pub fn rewrite_slot_data(&self, ctx: &mut Context) {
        for (key, replica) in &self.slot_store_replicas {
            replica
                .entries
                .iter()
                .for_each(|(name, value)| ctx.queue_write(build_value_disk_write(key, name, value)));
            self.persist_replica_version(ctx, key);
        }
    }

    fn apply_replica_changes(
        &mut self,
        ctx: &mut Context,
        from: NodeId,
        key: &SlotKey,
        session: SlotStoreSessionId,
        number: u64,
        changes: Changes,
    ) {
        let Some(replica) = self.slot_store_replicas.get_mut(key) else { return };
        if plant::on(Plant::FenceUnchecked) && (replica.version.0, replica.version.1) != session {
            // Injected defect: accept the write regardless of its sender.
            replica.version = (session.0, session.1, number.saturating_sub(1));
        }
        let next = replica.version.2.saturating_add(1);
        if (replica.version.0, replica.version.1) != session || number > next {
            Branch::SlotReplicaBehind.mark();
            return ctx.send(from, self.build_replica_message(key, session, Words::Behind));
        }
        if number == next {
            let mut new =
                Replica { version: (session.0, session.1, number), entries: replica.entries.clone() };
            let mut writes = Vec::new();
            for (name, value) in changes {
                match value {
                    Some(value) => {
                        writes.push(build_value_disk_write(key, &name, &value));
                        new.entries.insert(name, value);
                    }
                    None => {
                        writes.push(Write::DropEntry { key: value_storage_key(key, &name) });
                        new.entries.remove(&name);
                    }
                }
            }
            if !new.is_within_limits() {
                return;
            }
            *replica = new;
            writes.into_iter().for_each(|write| ctx.queue_write(write));
        }
        self.persist_replica_version(ctx, key);
        ctx.send_after_commit(from, self.build_replica_message(key, session, Words::Durable(number)));
    }

    /// Builds a message from this node as a voter, tagged with its voter set.
    fn build_replica_message(&self, key: &SlotKey, session: SlotStoreSessionId, body: Words) -> PeerMessage {
        self.build_message_of_voter_set(Some(self.joined_voter_set(&key.0)), key, session, body)
    }

    fn persist_replica_version(&self, ctx: &mut Context, key: &SlotKey) {
        let Some(replica) = self.slot_store_replicas.get(key) else { return };
        ctx.queue_write(version_disk_write(key, replica.version));
    }

    /// Restores one persisted entry of a replica.
    pub fn restore_replica(&mut self, entry: VaultEntry) {
        match entry {
            VaultEntry::Head(name, slot, version) => {
                self.slot_store_replicas.entry((name, slot)).or_default().version = version;
            }
            VaultEntry::Value(name, slot, key, value) => {
                self.slot_store_replicas.entry((name, slot)).or_default().entries.insert(key, value);
            }
        }
    }
}

/// Returns the writes that put a slot's data on the disk of a voter that is not running.
pub(crate) fn slot_data_writes(slot: &SlotKey, copy: &Copy) -> Vec<Write> {
    let values = copy.entries.iter().map(|(name, value)| build_value_disk_write(slot, name, value));
    values.chain([version_disk_write(slot, copy.version)]).collect()
}

fn version_disk_write(slot: &SlotKey, version: Version) -> Write {
    let head = DatabaseEntry::SlotStore(VaultEntry::Head(slot.0.clone(), slot.1, version));
    Write::PutEntry { key: version_storage_key(slot), value: wire::encode(&head) }
}

fn version_storage_key(slot: &SlotKey) -> Vec<u8> {
    format!("vault {}/{}", slot.0, slot.1).into_bytes()
}

fn value_storage_key(slot: &SlotKey, name: &str) -> Vec<u8> {
    format!("vault {}/{} {name}", slot.0, slot.1).into_bytes()
}

fn build_value_disk_write(slot: &SlotKey, name: &str, value: &ByteVec) -> Write {
    let entry = VaultEntry::Value(slot.0.clone(), slot.1, name.to_owned(), value.clone());
    Write::PutEntry {
        key: value_storage_key(slot, name),
        value: wire::encode(&DatabaseEntry::SlotStore(entry)),
    }
}
